"""Writes the Services of Kubernetes to the catalog, and repairs what others change there.

The node's listing is large, so a change does not wait for one: writes are planned against a
mirror, which watches correct in the background.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from lictor import phrases
from lictor.client import Client, HealthCheck, InvalidRequest, NodeService, Op, Refused, Watch
from lictor.client.core.kv import failed_operations
from lictor.client.core.records import NodeServices
from lictor.client.core.requests import convert
from lictor.client.errors import PermissionDenied, parsing_response
from lictor.error_classifier import code_of_operation
from lictor.error_codes import DENIALS, ErrorCode
from lictor.registry.compat.catalog_txn import Operation
from lictor.registry.model.sync_status import CLUSTER_KEY

from . import catalog_plan
from .api import Kubernetes
from .catalog_plan import Change
from .errors import Problem, SyncError
from .informer import Informer
from .instances import SOURCE, Desired, Translator, source_of
from .mirror import Mirror
from .objects import EndpointSlice, Node, Service
from .options import Options
from .owners import Owners
from .probes import may_write_any
from .term import REFUSAL_RETRY, Ended, Reporter, Term, log

BATCH_WINDOW: Final = 0.05
"""Seconds between two passes, in which changes gather."""
MIN_AUDIT_PAUSE: Final = 0.5
ROWS_PER_SECOND: Final = 1000
"""A listing is followed by a pause in proportion to its rows, which bounds the servers' load."""
CONFLICTS: Final = (ErrorCode.STALE_INDEX, ErrorCode.UNKNOWN_NODE, ErrorCode.UNKNOWN_SERVICE)
"""The codes of an operation that failed because someone else wrote first."""


class ToCatalog:
    """The direction from Kubernetes to the catalog, for one term."""

    def __init__(self, client: Client, api: Kubernetes, options: Options, term: Term) -> None:
        self._client = client
        self._options = options
        self._node = options.consul_node_name
        self._term = term
        self._changed = changed = threading.Event()
        namespace = options.k8s_source_namespace
        self._sources = Informer(api, Service, namespace, term, changed)
        self._slices = Informer(api, EndpointSlice, namespace, term, changed)
        self._nodes = Informer(api, Node, "", term, changed)
        self.informers: list[Informer[Any]] = [self._sources, self._slices, self._nodes]
        self._translator = Translator(options)
        self._reporter = Reporter("catalog", term.health.metrics)
        self._owners = Owners(client, options, term.now)
        self._mutex = threading.Lock()
        """Held during a pass, so that no listing is merged between a write and its record."""
        self._services: Mirror[NodeService] = Mirror()
        self._checks: Mirror[HealthCheck] = Mirror()
        self._is_current = False
        """Whether the mirrors are known to have the outcome of every write."""
        self._refused: dict[str, tuple[Change, float, str]] = {}
        """By instance: the change, when to send it again, and the reason."""
        self.has_synced = False
        self.refusals: list[Problem] = []
        """The problems that only the operator can solve."""

    def start(self) -> None:
        """Work until the term ends."""
        catalog, health = self._client.catalog, self._client.health
        services = partial(self._audit, catalog.watch_node, _services_by_id, self._services)
        checks = partial(self._audit, health.watch_node, _checks_by_id, self._checks)
        self._term.repeat("watch the node's instances", services)
        self._term.repeat("watch the node's checks", checks)
        self._term.repeat("write to the catalog", self._step, is_vital=True)

    def _audit[T, Row](
        self,
        open_watch: Callable[[str], Watch[T]],
        by_id: Callable[[T], dict[str, Row]],
        mirror: Mirror[Row],
    ) -> None:
        """Merge listings until we write. A watch would miss that someone undid that write."""
        since = mirror.version
        with self._term.watching(open_watch(self._node)) as watch:
            for listing in watch:
                rows = by_id(listing)
                with self._mutex:
                    mirror.merge(rows, since=since)
                self._changed.set()
                self._term.pause(max(MIN_AUDIT_PAUSE, len(rows) / ROWS_PER_SECOND))
                if mirror.version != since:
                    return
        raise Ended

    def _step(self) -> None:
        is_due = any(due <= self._term.now() for _, due, _ in self._refused.values())
        if self._is_current and not (is_due or self._owners.is_due) and not self._changed.wait(1):
            return
        self._term.pause(BATCH_WINDOW)
        self._changed.clear()
        sources, slices = self._sources.objects(), self._slices.objects()
        if sources is None or slices is None:
            return
        desired = self._translator.translate(sources, slices, self._nodes.objects())
        with self._mutex:
            is_current, self._is_current = self._is_current, False  # until the pass succeeds
            if not is_current:
                self._read()
            desired, contested = self._owners.admit(desired, self._services.rows.values())
            self._owners.store(self._term)
            planned = catalog_plan.plan(
                desired, self._services.rows, self._checks.rows, self._options
            )
            changes = self._without_refused(planned)
            for batch in catalog_plan.batches(changes):
                self._send(batch)
            if removed := sum(
                change.is_delete for change in changes if change.service.id not in self._refused
            ):
                log.info("removed instances from the catalog", count=removed)
            self.refusals = [*contested, *self._refused_writes()]
            self._reporter.update([*desired.problems, *self.refusals, *self._other_clusters()])
            self._require_permission(desired)
            self._is_current = True
        self._term.health.metrics.instances.set(len(desired.instances))
        if not self.has_synced:
            self.has_synced = True
            log.info("synced to the catalog", instances=len(desired.instances))

    def _require_permission(self, desired: Desired) -> None:
        """Raise PermissionDenied if there are instances, and the token can keep none current."""
        if not any(code_of_operation(reason) in DENIALS for _, _, reason in self._refused.values()):
            return
        rows = self._services.rows.values()
        present = {each.name for each in rows if catalog_plan.is_ours(each, self._options)}
        wanted = {each.service.name for each in desired.instances.values()}
        if may_write_any(self._client, present | wanted):
            return
        if present or self._client.http.get(f"/v1/health/node/{self._node}").is_filtered:
            raise PermissionDenied(
                403, f"{phrases.PERMISSION_DENIED}: the token may write no synced service"
            )

    def _read(self) -> None:
        """Fill the mirrors, and create the node if it is missing."""
        listing, creation = read_node(self._client, self._node), catalog_plan.node_creation
        if listing.node is None and (errors := self._transact([creation(self._options)])[1]):
            raise SyncError(f"cannot create the node {self._node}: {errors[0]}")
        self._services.replace(_services_by_id(listing))
        self._checks.replace(_checks_by_id(self._client.health.node(self._node)))

    def _without_refused(self, planned: list[Change]) -> list[Change]:
        old, now = self._refused, self._term.now()
        ids = {change.service.id: change for change in planned}
        self._refused = {id_: entry for id_, entry in old.items() if ids.get(id_) == entry[0]}
        waiting = {id_ for id_, (_, due, _) in self._refused.items() if due > now}
        return [change for change in planned if change.service.id not in waiting]

    def _send(self, batch: list[Change]) -> None:
        """Apply ``batch``, less the changes that the catalog refuses."""
        owners = [change for change in batch for _ in change.operations]
        try:
            results, errors = self._transact([op for each in batch for op in each.operations])
        except InvalidRequest as error:  # of the whole request, so the culprit must be found
            if len(batch) == 1:
                self._refuse(batch[0], error.body)
            else:
                self._send(batch[: len(batch) // 2])
                self._send(batch[len(batch) // 2 :])
            return
        if not errors:
            self._record(batch, results)
            return
        refused: set[str] = set()
        for at, reason in sorted(errors.items()):
            if owners[at].service.id in refused:
                continue  # the check of a refused instance
            if code_of_operation(reason) in CONFLICTS:
                raise SyncError(f"the catalog changed meanwhile: {reason}")
            refused.add(owners[at].service.id)
            self._refuse(owners[at], reason)
        if rest := [change for change in batch if change.service.id not in refused]:
            self._send(rest)

    def _refuse(self, change: Change, reason: str) -> None:
        id_ = change.service.id
        reason = reason.replace(id_, change.service.name)  # one report for all its instances
        self._refused[id_] = change, self._term.now() + REFUSAL_RETRY, reason

    def _record(self, batch: list[Change], results: list[dict[str, Any]]) -> None:
        for result in results:
            if "Service" in result:
                service = convert(result["Service"], NodeService)
                self._services.write(service.id, service)
            elif "Check" in result:
                check = convert(result["Check"], HealthCheck)
                self._checks.write(check.id, check)
        for change in batch:
            self._refused.pop(change.service.id, None)
            if change.is_delete:
                self._services.write(change.service.id, None)
                self._checks.write(catalog_plan.check_id(change.service), None)
        self._term.health.metrics.writes.labels("catalog").inc(len(batch))
        deleted = sum(change.is_delete for change in batch)
        log.debug("wrote instances", written=len(batch) - deleted, deleted=deleted)

    def _transact(self, operations: list[Operation]) -> tuple[list[dict[str, Any]], dict[int, str]]:
        """The results, or the errors by position. The servers refuse it once the lock is lost."""
        self._term.require()
        fence = {"KV": Op.check_session(self._term.lock.key, self._term.lock.session)}
        try:
            response = self._client.http.request(
                "PUT", "/v1/txn", body=[*operations, fence], timeout=30
            )
        except Refused as error:
            if error.status != 409:
                raise
            errors = failed_operations(error)
            if len(operations) in errors:
                raise Ended from error
            return [], errors
        with parsing_response():
            return response.value()["Results"], {}

    def _refused_writes(self) -> Iterator[Problem]:
        for change, _, reason in self._refused.values():
            yield Problem(source_of(change.service), f"the catalog refused it: {reason}")

    def _other_clusters(self) -> Iterator[Problem]:
        clusters = {service.meta.get(CLUSTER_KEY) for service in self._services.rows.values()}
        for other in clusters - {self._options.cluster_id, None}:
            yield Problem(self._node, f"it also has instances of the cluster {other}, which stay")
        unowned = (each for each in self._services.rows.values() if CLUSTER_KEY not in each.meta)
        if any(SOURCE.items() <= each.meta.items() for each in unowned):
            yield Problem(self._node, "it also has instances of consul-k8s, which stay")


def read_node(client: Client, node: str) -> NodeServices:
    """The sync's node. Raises SyncError for an agent's, which would remove the instances."""
    listing = client.catalog.node(node)
    if listing.node is not None and listing.node.id:
        raise SyncError(f"the node {node} is an agent's: set another -consul-node-name")
    return listing


def _services_by_id(listing: NodeServices) -> dict[str, NodeService]:
    return {service.id: service for service in listing.services}


def _checks_by_id(checks: list[HealthCheck]) -> dict[str, HealthCheck]:
    return {check.id: check for check in checks}

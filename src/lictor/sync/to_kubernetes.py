"""Writes the services of the catalog to Kubernetes, as ExternalName Services."""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from lictor.client import Client, Refused
from lictor.client.errors import parsing_response

from . import external_names
from .api import UNAUTHORIZED, Kubernetes
from .errors import KubernetesError, Problem, SyncError
from .external_names import Write
from .informer import Informer
from .objects import Service
from .options import Options
from .permissions import allowed
from .term import REFUSAL_RETRY, Ended, Reporter, Term, log

BATCH_WINDOW: Final = 0.1
ECHO_TIMEOUT: Final = 5.0
"""Seconds for the watch to show a write, before it is sent again."""
CONFLICT: Final = 409
NOT_FOUND: Final = 404
SIDECAR: Final = "connect-proxy"
"""The kind that gets no Service: only other proxies dial it. Gateways have ordinary callers."""
HIDDEN: Final = "ACLs may hide it from this token, so its Service stays"


class ToKubernetes:
    """The direction from the catalog to Kubernetes, for one term."""

    def __init__(self, client: Client, api: Kubernetes, options: Options, term: Term) -> None:
        self._client = client
        self._api = api
        self._options = options
        self._term = term
        self._changed = threading.Event()
        self._services = Informer(api, Service, options.k8s_write_namespace, term, self._changed)
        self.informers: list[Informer[Any]] = [self._services]
        self._catalog: Mapping[str, Sequence[str]] | None = None
        self._reporter = Reporter("kubernetes", term.health.metrics)
        self._datacenter = ""
        self._sent: dict[str, tuple[Write, float, str]] = {}
        """By name: a write that the watch has not shown, when to repeat it, and why it failed."""
        self.has_synced = False

    def start(self) -> None:
        """Work until the term ends."""
        self._term.repeat("watch the catalog", self._follow)
        self._term.repeat("write to Kubernetes", self._step, is_vital=not self._options.to_consul)

    def _follow(self) -> None:
        self._datacenter = datacenter_of(self._client)
        where = not_synced(self._options)
        with self._term.watching(self._client.catalog.watch_services(where=where)) as watch:
            for catalog in watch:
                self._catalog = catalog
                self._changed.set()
                self._term.pause(BATCH_WINDOW)
        raise Ended

    def _step(self) -> None:
        is_due = any(due <= self._term.now() for _, due, _ in self._sent.values())
        if not is_due and not self._changed.wait(1):
            return
        self._term.pause(BATCH_WINDOW)
        self._changed.clear()
        catalog, services = self._catalog, self._services.objects()
        if catalog is None or services is None:
            return
        writes, problems = external_names.plan(catalog, services, self._options, self._datacenter)
        planned = {write.name: write for write in writes}
        self._sent = {name: old for name, old in self._sent.items() if planned.get(name) == old[0]}
        try:
            for write in writes:
                if write.name not in self._sent or self._sent[write.name][1] <= self._term.now():
                    reason = self._send(write, is_listed=write.catalog_name in catalog)
                    delay = REFUSAL_RETRY if reason else ECHO_TIMEOUT
                    self._sent[write.name] = write, self._term.now() + delay, reason
        except Exception:
            self._changed.set()  # the rest is still to do
            raise
        failed = [Problem(write.catalog_name, why) for write, _, why in self._sent.values() if why]
        self._reporter.update([*problems, *failed])
        if not self.has_synced:
            self.has_synced = True
            log.info("synced to Kubernetes", namespace=self._options.k8s_write_namespace)

    def _send(self, write: Write, *, is_listed: bool) -> str:
        """Send ``write``; return why it cannot be done, if so."""
        is_missing = write.verb == "delete" and not is_listed
        if is_missing and not is_gone(self._client, write.catalog_name, self._options):
            return HIDDEN
        self._term.require()
        try:
            self._api.write(self._options.k8s_write_namespace, write)
        except KubernetesError as error:
            if error.is_transient or error.status == UNAUTHORIZED:
                raise
            # After a race with another writer, the watch brings what to plan from.
            lost_race = error.status == CONFLICT or (
                error.status == NOT_FOUND and write.verb != "create"
            )
            return "" if lost_race else f"Kubernetes refused to {write.verb} it: {error}"
        self._term.health.metrics.writes.labels("kubernetes").inc()
        log.debug("wrote a Service", verb=write.verb, name=write.name)
        return ""


def not_synced(options: Options) -> str:
    """A filter by instance: a pod that joins a catalog service must not take its name away."""
    not_sidecar = f'ServiceKind != "{SIDECAR}"'
    return f"{json.dumps(options.consul_k8s_tag)} not in ServiceTags and {not_sidecar}"


def datacenter_of(client: Client) -> str:
    """The datacenter of ``client``. Its token need not read the agent, so it goes by the leader."""
    own = client.http.request("GET", "/v1/status/leader").value()
    for name in client.catalog.datacenters():  # nearest first
        with suppress(Refused):  # another datacenter may be down
            if own and client.http.request("GET", "/v1/status/leader", {"dc": name}).value() == own:
                return name
    raise SyncError("the catalog has no leader")


def is_gone(client: Client, name: str, options: Options) -> bool:
    """Whether the leader knows ``name`` as a sidecar, or has only synced instances of it.

    A filtered response could lack other instances. The anonymous token is not told of filtering,
    so its permission is checked as well.
    """
    if not all(allowed(client, "read", [("service", name)])):
        return False
    with parsing_response():
        found = client.http.request("GET", f"/v1/catalog/service/{name}", {"consistent": ""})
        is_synced = (options.consul_k8s_tag in (it["ServiceTags"] or ()) for it in found.value())
        if not found.is_filtered and all(is_synced):
            return True
        # Only the list of names tells the kind of an instance whose node the token cannot read.
        sidecars = {"filter": f'ServiceKind == "{SIDECAR}"', "consistent": ""}
        return name in client.http.request("GET", "/v1/catalog/services", sidecars).value()

"""Anti-entropy: syncs the agent's local state to the catalog; ``plan.py`` plans the writes.

A partial sync follows every change and compares with a cached copy of the node's catalog entries. A
periodic full sync reads them from the servers first. Either writes one instance at a time, in the
order of ``queue.py``, and looks for new changes in between.

Source: intervals of Consul.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from math import ceil, inf, log2
from random import Random
from typing import Final, Literal, Protocol

import structlog
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.agent.local_state import LocalCheck, LocalState
from lictor.registry.backend.interface import Registry
from lictor.registry.errors import (
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Refused,
    RegistryError,
    TooLarge,
)
from lictor.registry.limits.rate_limits import retry_overloaded
from lictor.registry.model.agent_health import SyncFault
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.catalog import NodeChecks, NodeServices
from lictor.registry.model.records import (
    NODE_MAINTENANCE,
    SERF_HEALTH,
    HealthCheck,
    Node,
    NodeService,
)
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.conditions import redacted
from lictor.runtime.interfaces import Clock

from .denied_failures import DeniedFailures
from .plan import SERVER_SERVICE, Catalog, Changes, differences, goes_first, note, plan
from .queue import SyncQueue
from .removals import Entity, Kind, Removal, Removals
from .tokens import SyncBatch, Tokens

log = structlog.get_logger("agent")

FULL_INTERVAL: Final = 60.0
"""Seconds between full syncs in a small cluster, plus up to 100% jitter."""

RETRY_INTERVAL: Final = 15.0
"""Seconds before a failed sync is retried, plus up to 100% jitter."""

FIRST_RETRY: Final = 1.0
"""Seconds before the first retry; doubles up to ``RETRY_INTERVAL``."""

SERVER_UP_INTERVAL: Final = 3.0
"""Seconds within which a full sync starts after a server joins."""

PERMANENT_ERRORS: Final = (Refused, InvalidRequest, NotFound, TooLarge)
"""Errors of a write that a retry would not fix."""

THROTTLED_TRIES: Final = 30
"""Attempts of one rate-limited call, a second apart, before the sync fails."""

HANDOVER_TRIES: Final = 120
"""Syncs without backoff while Consul owns the node. Its outdated copy stays until one succeeds."""

FAULT_FAILURES: Final = 4
"""Failed syncs in a row that are a fault, and no longer an election."""

LEADER_MANAGED: Final = frozenset({("service", SERVER_SERVICE), ("check", SERF_HEALTH)})
"""Entries that the leader registers and no agent removes."""

SCALE_THRESHOLD: Final = 128
"""Cluster size above which the full sync interval grows."""


def scale(nodes: int) -> int:
    """Factor on the full sync interval: 1 up to 128 nodes, plus 1 per doubling, as in Consul."""
    if nodes <= SCALE_THRESHOLD:
        return 1
    return ceil(log2(nodes) - log2(SCALE_THRESHOLD)) + 1


class AntiEntropy:
    """Runs anti-entropy for one agent. :meth:`request` wakes it; :meth:`run_sync` is its loop."""

    def __init__(
        self,
        node: Node,
        local: LocalState,
        registry: Registry,
        clock: Clock,
        rng: Random,
        *,
        overridden: TagsOverridden,
        default_token: Callable[[], str] | None = None,
    ) -> None:
        """``registry`` acts with the agent token.

        ``default_token`` is for registrations without a token; ``None`` when ACLs are disabled.
        """
        self.node = node
        """This agent's own record; replaced when its configuration changes."""
        self.cluster_size = 1
        """Nodes in the cluster; set by the agent as membership changes."""
        self.may_be_clone: Callable[[], bool] = lambda: False
        """While this holds, nothing is synced: it would overwrite the original's node."""
        self._local = local
        self._registry = registry
        self._clock = clock
        self._rng = rng
        self._overridden = overridden
        self._default_token = default_token
        self._tokens = Tokens(local)
        self.denied_failures = DeniedFailures(local, registry, clock)
        self._catalog = Catalog()
        self.removals = Removals()
        """Empty while ACLs are off."""
        self._denied: set[str] = set()
        """Instances (``""``: the node) of which a write was denied since the last full sync."""
        self._over_quota: set[str] = set()
        """The same for writes that the quota refused."""
        self._changes = Changes()
        """Those that are not in the queue yet."""
        self._queue = SyncQueue()
        self._denied_reads = 0
        """Full syncs in a row that could not read the catalog."""
        self._is_read = False
        """Whether this sync has read the catalog from the servers."""
        self._is_ours = True
        """False if another agent held our node name when the catalog was read."""
        self._wake = asyncio.Event()
        self._full_at = clock.now()
        self._retry_at: float | None = None
        self._waiting: list[asyncio.Event] = []
        self.node_synced = asyncio.Event()
        """Set by the first sync after which the catalog has this agent's node."""
        self.failures = 0
        """Consecutive failed syncs."""
        self._last_error = ""
        self._unwritten: dict[str, tuple[SyncFault, int]] = {}
        """By instance (``""``: the node), why a write did not succeed, and in which full sync."""
        self._full_syncs = 0

    @property
    def fault(self) -> SyncFault | None:
        """Why the catalog lacks a part of the local state; ``None`` if nothing is known to."""
        if self.failures >= FAULT_FAILURES:
            return SyncFault(kind="failing", detail=redacted(self._last_error))
        if not self._unwritten:
            return None
        first, _ = self._unwritten[min(self._unwritten)]
        return replace(first, instances=len(self._unwritten.keys() - {""}))

    def faults_of(self, service_ids: Iterable[str]) -> list[SyncFault]:
        """Why the servers have refused any of these instances."""
        return [self._unwritten[id_][0] for id_ in service_ids if id_ in self._unwritten]

    def _note_unwritten(
        self, command: AnyCommand, kind: Literal["denied", "rejected"], error: RegistryError
    ) -> None:
        for owner in _subjects(command):
            detail = redacted(f"{_describe(command)}{owner and ' of '}{owner}: {error}")
            self._unwritten[owner] = SyncFault(kind=kind, detail=detail), self._full_syncs

    def departed(self) -> list[NodeService]:
        """The instances that are no longer registered here, but still in the catalog."""
        return [it for id_, it in self._catalog.services.items() if id_ not in self._local.services]

    def request(self) -> None:
        """Request a partial sync."""
        self._wake.set()

    def registered(self, kind: Kind, id_: str) -> None:
        """A service or check was registered: it is written, even if the catalog should have it."""
        self._changed(kind)[id_] = True
        if self._default_token is not None:
            self._tokens.registered(kind, id_)
            self.removals.discard((kind, id_))

    def deregistered(self, kind: Kind, id_: str) -> None:
        """A service or check was deregistered."""
        self._changed(kind)[id_] = False
        if self._default_token is None:
            return
        removal = self._tokens.removed(kind, id_)
        if removal.entity not in LEADER_MANAGED:
            self.removals.add(removal)

    def updated(self, check_id: str) -> None:
        """A check has another status or output to publish."""
        self._changes.checks.setdefault(check_id, False)

    def authorized(self, service_id: str, token: str, *, is_proxy: bool = False) -> None:
        """A caller with ``token`` changes an instance or its checks; for ``""``, the node's checks.

        Its token is used where the one that registered them fails, also for writes denied before.
        """
        if self._default_token is None:
            return
        is_new = self._tokens.authorized(service_id, token, is_proxy=is_proxy)
        if not is_new or service_id not in self._denied:
            return
        self._denied.remove(service_id)
        if service_id:
            self._changes.services[service_id] = True
        for check in self._local.checks_of(service_id):
            self._changes.checks[check.record.check_id] = True
        self.request()

    def tokens_of(self, check: LocalCheck) -> list[str]:
        """The tokens that may confirm the status of a service's check."""
        default = self._default_token() if self._default_token is not None else ""
        return [token or default for token in self._tokens.of_check(check)]

    def _changed(self, kind: Kind) -> dict[str, bool]:
        return self._changes.services if kind == "service" else self._changes.checks

    def request_full(self, *, within: float = 0.0) -> None:
        """Request a full sync at a random time in the next ``within`` seconds."""
        at = self._clock.now() + self._rng.uniform(0, within)
        self._full_at = min(self._full_at, at)
        if self._retry_at is not None:
            self._retry_at = min(self._retry_at, at)
        self._wake.set()

    async def settle(self, *, within: float) -> bool:
        """Request a sync and wait for its end, but no longer than ``within`` seconds.

        Returns whether a sync ended; not whether the servers were reached.
        """
        done = asyncio.Event()
        self._waiting.append(done)
        self.request()
        try:
            return await self._clock.wait(done, until=self._clock.now() + within)
        finally:
            if done in self._waiting:
                self._waiting.remove(done)

    async def settle_node(self, *, within: float) -> bool:
        """Sync without backoff; return whether the node's own checks were written in time."""
        until = self._clock.now() + within
        while (remaining := until - self._clock.now()) > 0:
            if self.failures:
                self.request_full()
            if await self.settle(within=remaining) and not self.failures:
                return self._is_ours and "" not in self._unwritten
            await self._clock.sleep(FIRST_RETRY)
        return False

    async def run_sync(self) -> None:
        """Sync until cancelled."""
        while True:
            while self.may_be_clone():
                await self._clock.sleep(FIRST_RETRY / 4)
            waiting, self._waiting = self._waiting, []
            self._wake.clear()
            await self._sync_once()
            for done in waiting:
                done.set()
            # after a failure, even an overdue full sync waits for the retry
            until = self._full_at if self._retry_at is None else self._retry_at
            await self._clock.wait(self._wake, until=until)

    async def _sync_once(self) -> None:
        now = self._clock.now()
        if self._retry_at is not None and now < self._retry_at:
            self._drop_changes()
            return  # the catalog's state is unknown until the full sync of the retry
        try:
            self._is_read = now >= self._full_at or self.failures > 0
            if self._is_read:
                self._drop_changes()
                self._full_syncs += 1
                self._full_at = inf  # a request during the read needs another one
                await self._read_catalog()
                self._full_at = min(self._full_at, self._clock.now() + self._full_interval())
                self._is_ours = await self._claim()
                self._denied.clear()
                self._over_quota.clear()
            if self._is_ours:
                await self._write_changes()
            else:
                self._drop_changes()
        except RegistryError as error:
            self._retry_at = min(self._clock.now() + self._backoff(error), self._full_at)
            self.failures += 1
            self._last_error = str(error)
            log.warning("sync failed", error=str(error), failures=self.failures)
        else:
            self.failures, self._retry_at = 0, None
            if self._is_read:  # it has tried again whatever still differs
                faults = self._unwritten.items()
                self._unwritten = {id_: it for id_, it in faults if it[1] == self._full_syncs}
                if self._is_ours and "" not in self._unwritten:
                    self.node_synced.set()

    def _drop_changes(self) -> None:
        """Leave the waiting changes to a full sync, which finds them again."""
        self._changes, self._queue = Changes(), SyncQueue()

    def _full_interval(self) -> float:
        """Seconds to the next full sync; few after a denial, as the token may not exist yet."""
        usual = self._jittered(FULL_INTERVAL)
        if not self._denied_reads:
            return usual
        return backoff_delay(self._denied_reads - 1, FIRST_RETRY, usual)

    def _backoff(self, error: RegistryError) -> float:
        """Seconds to the next retry: short at first, since most failures are leader elections."""
        if error.code is ErrorCode.OWNED_BY_CONSUL and self.failures < HANDOVER_TRIES:
            return FIRST_RETRY
        quick = backoff_delay(self.failures, FIRST_RETRY, RETRY_INTERVAL)
        if quick < RETRY_INTERVAL:
            return quick * self._rng.uniform(0.75, 1.25)
        return self._jittered(RETRY_INTERVAL)

    def _jittered(self, interval: float) -> float:
        return interval + self._rng.uniform(0, interval * scale(self.cluster_size))

    async def _read_catalog(self) -> None:
        name, before = self.node.name, self._catalog
        read = self._registry.read
        try:
            services = (await self._throttled(partial(read, NodeServices(name)))).value
            checks = (await self._throttled(partial(read, NodeChecks(name)))).value
        except PermissionDenied as error:  # what callers' tokens may write must still be written
            log.warning("catalog read blocked by ACLs", error=str(error))
            services, checks = None, []
            self._denied_reads += 1
        else:
            self._denied_reads = 0
        self._catalog = Catalog(
            node=services.node if services else None,
            services=services.services if services else None,
            checks={check.check_id: check for check in checks},
        )
        for service_id, known in self._catalog.services.items():
            ours = self._local.services.get(service_id)
            if ours is None or not ours.record.enable_tag_override:
                continue
            left = before.services.get(service_id)
            unsynced = left is not None and (left.tags or ()) != (ours.record.tags or ())
            if not unsynced and (ours.record.tags or ()) != (known.tags or ()):
                self._overridden(service_id, known.tags)

    async def _claim(self) -> bool:
        """Whether we hold our node name in the catalog, claiming it if possible.

        While another agent holds the name, its entries must not be removed.

        Raises:
            RegistryError: the cluster accepts no writes.
        """
        theirs = self._catalog.node
        if theirs is None or not theirs.id or theirs.id == self.node.id:
            return True
        try:
            await self._throttled(partial(self._registry.write, RegisterEntity(self.node), SERVER))
        except PERMANENT_ERRORS as error:
            self._refused(RegisterEntity(self.node), error)
            return False
        self._catalog.node = self.node
        return True

    def _refused(self, command: AnyCommand, error: RegistryError) -> None:
        """Log a rejection and schedule an early full sync; at once if our copy may be stale.

        The quota can refuse every instance, so only its first refusal after a read is logged.
        """
        if error.code is ErrorCode.OWNED_BY_CONSUL:
            raise error  # the whole sync fails until the migration has handed the node over
        subjects = _subjects(command)
        lacks_room = error.code is ErrorCode.QUOTA_EXCEEDED or (
            error.code is ErrorCode.UNKNOWN_SERVICE and subjects <= self._over_quota
        )
        if not (lacks_room and self._over_quota):
            log.warning("sync rejected", error=str(error), **_log_fields(command))
        if lacks_room:
            self._over_quota |= subjects
        if self._is_read or error.code is ErrorCode.QUOTA_EXCEEDED:  # else the full sync tells
            self._note_unwritten(command, "rejected", error)
        early = self._jittered(RETRY_INTERVAL) if self._is_read or lacks_room else 0.0
        self._full_at = min(self._full_at, self._clock.now() + early)

    async def _write_changes(self) -> None:
        """Write the changes so far; after a read of the catalog, all differences.

        Later changes get their turns meanwhile. What is left of them goes to the next sync.

        The node's failing checks and all maintenance come first. The end of the node's maintenance
        comes last: after a reboot, that check hides the statuses that the instances had before.
        """
        ends_maintenance = (
            self._is_read
            and NODE_MAINTENANCE in self._catalog.checks
            and NODE_MAINTENANCE not in self._local.checks
        )
        if ends_maintenance:
            self._local.first_probes = set()
        if self._is_read:
            found = differences(self.node, self._local, self._catalog)
            for kind, id_ in self.removals.pending:
                (found.services if kind == "service" else found.checks)[id_] = False
            if ends_maintenance:
                found.checks.pop(NODE_MAINTENANCE, None)
            await self._enqueue(found)
        await self._enqueue_new()
        due = self._queue.waiting or {""}  # the node's record may have changed
        while due:
            service_id, changes = self._queue.take()
            due.discard(service_id)
            await self._write_instance(changes)
            await self._enqueue_new()
        if ends_maintenance:
            await self._write_instance(Changes(checks={NODE_MAINTENANCE: False}))
        if self._queue.waiting:
            self.request()

    async def _enqueue_new(self) -> None:
        changes, self._changes = self._changes, Changes()
        await self._enqueue(changes)

    async def _enqueue(self, changes: Changes) -> None:
        """Queue each change for the token that last changed its instance; removals first."""
        await self._write_first(changes)
        local, pending = self._local, self.removals.pending
        for id_ in sorted(changes.services, key=local.services.__contains__):
            token = self._tokens.caller_of(id_, pending.get(("service", id_)))
            self._queue.add_service(id_, token, is_registered=changes.services[id_])
        for id_, is_registered in changes.checks.items():
            removal = pending.get(("check", id_))
            check = local.checks.get(id_)
            known = check.record if check else removal or self._catalog.checks.get(id_)
            if known is not None:
                token = self._tokens.caller_of(known.service_id, removal)
                self._queue.add_check(id_, known.service_id, token, is_registered=is_registered)

    async def _write_first(self, changes: Changes) -> None:
        """Write the checks among ``changes`` that cannot wait for their turn; the node's first."""
        checks = self._local.checks
        if NODE_MAINTENANCE in checks and any(changes.services.values()):
            changes.checks[NODE_MAINTENANCE] = True  # the node may have been removed meanwhile
        by_instance: dict[str, Changes] = {}
        for id_, is_registered in changes.checks.items():
            if id_ in checks and goes_first(check := checks[id_].published):
                by_instance.setdefault(check.service_id, Changes()).checks[id_] = is_registered
                changes.checks[id_] = False
        for service_id in sorted(by_instance):
            await self._write_instance(by_instance[service_id])

    async def _write_instance(self, changes: Changes) -> None:
        """Write the differences among ``changes``, which are those of one instance."""
        await self._write_removals(self._due_removals(changes))
        for command in plan(self.node, self._local, self._catalog, changes):
            if self._default_token is None:
                await self._write(SyncBatch(command, (None,)))
                continue
            for portion in self._tokens.batches(command):
                if not await self._write(portion):
                    self._denied.update(_owners(portion.command))
                    if isinstance(portion.command, RegisterEntity):
                        await self._throttled(partial(self.denied_failures.denied, portion.command))

    def _due_removals(self, changes: Changes) -> list[Removal]:
        """The pending removals among ``changes``; services first."""
        pending = self.removals.pending
        entities: list[Entity] = [("service", id_) for id_ in changes.services]
        entities += [("check", id_) for id_ in changes.checks]
        return [pending[entity] for entity in entities if entity in pending]

    async def _write_removals(self, removals: Iterable[Removal]) -> None:
        """Write each that is still pending.

        The checks of a removed instance share its outcome: removed alone, they would leave an
        instance that looks healthy.
        """
        services: dict[str, bool] = {}
        for removal in removals:
            if not self.removals.is_pending(removal):
                continue
            allowed = services.get(removal.service_id)
            if allowed is None:
                portion = SyncBatch(removal.command(self.node.name), removal.tokens)
                allowed = await self._write(portion, may_be_absent=True)
            if removal.kind == "service":
                services[removal.id] = allowed
            self.removals.conclude(removal, denied=not allowed)

    async def _write(self, portion: SyncBatch, *, may_be_absent: bool = False) -> bool:
        """Write one command; return ``False`` if every token was denied.

        A denied or rejected command counts as written until the next full sync, so that it does not
        block the others; a rejection makes that sync early. ``may_be_absent`` marks a removal,
        which the servers reject if there is nothing to remove.

        Raises:
            RegistryError: the cluster accepts no writes.
        """
        command, allowed = portion.command, True
        try:
            await self._write_with_any_token(portion)
        except PermissionDenied as error:
            log.warning(
                f"{_describe(command)} blocked by ACLs", error=str(error), **_log_fields(command)
            )
            allowed = False
            self._note_unwritten(command, "denied", error)
            if not self._is_read:  # the node may be gone, and only the agent token can register it
                self._full_at = min(self._full_at, self._clock.now() + RETRY_INTERVAL)
        except PERMANENT_ERRORS as error:
            if may_be_absent:
                log.debug("nothing to deregister", error=str(error), **_log_fields(command))
            else:
                self._refused(command, error)
            if error.code is ErrorCode.QUOTA_EXCEEDED:
                await self._write_results(portion)
        else:
            log.info("synced", **_log_fields(command))
            if isinstance(command, RegisterEntity) and command.service is not None:
                self._unwritten.pop(command.service.id, None)
        note(self._catalog, command)
        return allowed

    async def _write_results(self, refused: SyncBatch) -> None:
        """Write the known checks of a registration that had no room, so that health stays true."""
        command = refused.command
        if not isinstance(command, RegisterEntity):
            return
        for check in command.checks:
            if check.check_id not in self._catalog.checks:
                continue
            alone = RegisterEntity(command.node, None, (check,), skip_node_update=True)
            try:
                await self._write_with_any_token(SyncBatch(alone, refused.tokens))
            except PERMANENT_ERRORS as error:
                log.debug("check not synced", check=check.check_id, error=str(error))

    async def _write_with_any_token(self, portion: SyncBatch) -> None:
        """Write with the first token that the servers do not deny.

        Raises:
            PermissionDenied: the first token's denial, if all were denied.
            RegistryError: the write failed otherwise.
        """
        default = self._default_token() if self._default_token is not None else ""
        denials: list[PermissionDenied] = []
        for token in dict.fromkeys(default if each == "" else each for each in portion.tokens):
            registry = self._registry if token is None else self._registry.with_token(token)
            try:
                await self._throttled(partial(registry.write, portion.command, SERVER))
            except PermissionDenied as denial:
                denials.append(denial.detached())
            else:
                return
        raise denials[0].detached()

    async def _throttled[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """The result of ``call``, retried while it is rate-limited.

        A sync that restarted instead could hit the limit at the same call every time.
        """
        return await retry_overloaded(call, self._clock, tries=THROTTLED_TRIES)


class TagsOverridden(Protocol):
    """Callback for ``enable_tag_override``: the catalog's tags replace a service's local tags."""

    def __call__(self, service_id: str, tags: tuple[str, ...] | None) -> None:
        """Adopt ``tags``."""


def _owners(command: AnyCommand) -> set[str]:
    """The ids of the instances that ``command`` registers something of; ``""`` for node checks."""
    if not isinstance(command, RegisterEntity):
        return set()
    if command.service is not None:
        return {command.service.id}
    return {check.service_id for check in command.checks}


def _subjects(command: AnyCommand) -> set[str]:
    """The ids of the instances that ``command`` changes; ``""`` for the node and its checks."""
    if isinstance(command, DeregisterEntity):
        return {command.service_id}
    return _owners(command) or {""}


def _describe(command: AnyCommand) -> str:
    """What a command is about, in the words that operators look for. Source: Consul."""
    if isinstance(command, RegisterEntity):
        if command.service is not None:
            return "service registration"
        return "check registration" if command.checks else "node info update"
    if isinstance(command, DeregisterEntity) and command.service_id:
        return "service deregistration"
    return "check deregistration"


def _log_fields(command: AnyCommand) -> dict[str, object]:
    if isinstance(command, RegisterEntity):
        service = command.service.id if command.service else ""
        return {"service": service, "checks": _names(command.checks)}
    if isinstance(command, DeregisterEntity):
        return {"gone_service": command.service_id, "gone_check": command.check_id}
    return {}


def _names(checks: Iterable[HealthCheck]) -> list[str]:
    return [check.check_id for check in checks]

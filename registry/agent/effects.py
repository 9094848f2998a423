"""Side effects of local state events: persistence, check runners, blocking queries and sync."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

import structlog

from lictor.registry.errors import RegistryError
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Clock

from .checks.runner import Runner
from .events import (
    CheckDeregistered,
    CheckRegistered,
    CheckUpdated,
    Event,
    ServiceCriticalTimeout,
    ServiceDeregistered,
    ServiceRegistered,
)
from .local_state import LocalState
from .mesh.exposed_checks import ExposedChecks
from .mesh.sidecar import sidecar_id
from .persistence import Persistence
from .sync.anti_entropy import AntiEntropy
from .sync.removals import Entity, Removal

log = structlog.get_logger("agent")

FIRST_RETRY: Final = 1.0
MAX_RETRY: Final = 30.0
"""Bounds of the exponential backoff after a file could not be written, in seconds."""


class Effects:
    """Applies the side effects of events. Only :meth:`flush` waits."""

    def __init__(
        self,
        local: LocalState,
        runner: Runner,
        sync: AntiEntropy,
        persistence: Persistence | None,
        exposed: ExposedChecks,
    ) -> None:
        self._exposed = exposed
        self._local = local
        self._runner = runner
        self._sync = sync
        self._persistence = persistence
        self.moved = asyncio.Event()
        """Set when a deadline may have changed, or a file write is pending."""
        self._watched: dict[str, asyncio.Event] = {}
        self._write_failed = asyncio.Event()
        sync.removals.persist = self._save_removal

    def watch(self, service_id: str) -> asyncio.Event:
        """An event that is set when a service is next registered or deregistered."""
        return self._watched.setdefault(service_id, asyncio.Event())

    def apply(self, events: Sequence[Event], *, now: float, known: bool = False) -> None:
        """Apply ``events`` in order; ``known`` means that they are already persisted."""
        for event in events:
            self._apply(event, now=now, known=known)
        if events:
            self.moved.set()
            if any(not isinstance(each, CheckUpdated) or each.published for each in events):
                self._sync.request()

    def _apply(self, event: Event, *, now: float, known: bool) -> None:
        sync = self._sync
        match event:
            case ServiceRegistered(service_id) | ServiceDeregistered(service_id):
                is_new = isinstance(event, ServiceRegistered)
                (sync.registered if is_new else sync.deregistered)("service", service_id)
                self._wake(service_id)
                self._exposed.update(service_id)
                if not known:
                    self._save_service(service_id)
            case CheckRegistered(check_id) | CheckDeregistered(check_id):
                is_new = isinstance(event, CheckRegistered)
                (sync.registered if is_new else sync.deregistered)("check", check_id)
                self._run(check_id)
                if not known:
                    self._save_check(check_id)
            case CheckUpdated(check_id):
                sync.updated(check_id)
                check = self._local.checks.get(check_id)
                if check is not None:
                    log.debug("check updated", check=check_id, status=check.record.status)
            case ServiceCriticalTimeout(service_id, check_id):
                log.warning(
                    "service deregistered after critical timeout",
                    service=service_id,
                    check=check_id,
                )
                self.remove_service(service_id, now=now)
            case _:
                raise AssertionError(event)

    def authorized(self, service_id: str, token: str | None) -> None:
        """See :meth:`.anti_entropy.AntiEntropy.authorized`; ``None`` where there is no caller."""
        if token is not None:
            self._sync.authorized(service_id, token)

    def remove_service(self, service_id: str, *, now: float, caller: str | None = None) -> None:
        """Remove an instance, its checks, and the sidecar that was made for it.

        ``caller`` is the token of the request, if there is one.
        """
        services = self._local.services
        gone = [service_id] if service_id in services else []
        sidecar = services.get(sidecar_id(service_id))
        if sidecar is not None and sidecar.sidecar:
            gone.append(sidecar.record.id)
        for each in gone:
            self.authorized(each, caller)
            self.apply(self._local.remove_service(each, now=now), now=now)

    def save_state(self, check_id: str, *, expires: float) -> None:
        """Queue the state of a TTL check for writing; valid until ``expires`` (Unix seconds)."""
        if self._persistence is not None:
            record = self._local.checks[check_id].record
            self._persistence.save_state(record, expires=expires)
            self.moved.set()

    def save_ports(self, kind: str, ports: Mapping[str, int]) -> None:
        """Queue the assigned ports of one kind for writing."""
        if self._persistence is not None:
            self._persistence.save_ports(kind, ports)
            self.moved.set()

    def save_leases(self, ends: dict[str, int]) -> None:
        """Queue the ends of the Envoys' leases for writing."""
        if self._persistence is not None:
            self._persistence.save_leases(ends)
            self.moved.set()

    async def flush(self) -> None:
        """Write the pending files; raises RegistryError if that fails."""
        if self._persistence is None:
            return
        try:
            await self._persistence.flush()
        except OSError as error:
            self._write_failed.set()
            raise RegistryError(f"failed to persist: {error}") from error

    def retry_if_failed(self) -> None:
        """Have the files of a flush that nobody waits for written again, should it fail."""
        self._write_failed.set()

    async def run_retries(self, clock: Clock) -> None:
        """Write the files that failed again, with backoff, until cancelled."""
        while True:
            await clock.wait(self._write_failed, until=None)
            self._write_failed.clear()
            backoff = Backoff(FIRST_RETRY, MAX_RETRY)
            while self._persistence is not None and self._persistence.has_failed:
                await clock.sleep(backoff.next())
                if (error := await self._persistence.retry()) is not None:
                    log.warning(
                        "registration not persisted", error=str(error), retry_in=backoff.delay
                    )

    async def flush_or_log(self) -> None:
        """Like :meth:`flush`, but log a failure: for background work without a caller."""
        try:
            await self.flush()
        except RegistryError:
            log.exception("failed to persist registration")

    def _wake(self, service_id: str) -> None:
        watched = self._watched.pop(service_id, None)
        if watched is not None:
            watched.set()

    def _run(self, check_id: str) -> None:
        check = self._local.checks.get(check_id)
        if check is None or check.rules is None:
            self._runner.stop(check_id)
        else:
            self._runner.start(check_id, check.record.type, check.rules)

    def _save_removal(self, entity: Entity, removal: Removal | None) -> None:
        if self._persistence is not None:
            self._persistence.save_removal(entity, removal)
            self.moved.set()

    def _save_service(self, service_id: str) -> None:
        if self._persistence is None:
            return
        service = self._local.services.get(service_id)
        if service is not None and service.source == "remote":
            self._persistence.save_service(service)
        else:
            self._persistence.forget_service(service_id)

    def _save_check(self, check_id: str) -> None:
        if self._persistence is None:
            return
        check = self._local.checks.get(check_id)
        if check is not None and (check.source == "remote" or check.rules is None):
            self._persistence.save_check(check)
        else:
            self._persistence.forget_check(check_id)

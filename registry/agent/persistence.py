"""Persists API registrations: one JSON file for each service, check, TTL state and removal.

Layout below the data directory, ``<h>`` being the MD5 of the id in hexadecimal::

    services/<h>       {"Token", "Service", "Source", "LocallyRegisteredAsSidecar"?,
                        "Inherited"?, "Origin"?}
    checks/<h>         {"Check", "ChkType", "Token", "Source"}
    checks/state/<h>   {"CheckID", "Output", "Status", "Expires"}
    removals/<h>       {"Kind", "ID", "ServiceID", "Tokens"}; ``<h>`` is of ``<kind>:<id>``
    ports/<h>          {"Kind", "Ports"}; ``<h>`` is of the kind, ``sidecar`` or ``expose``
    leases/<h>         {"Ends"}; ``<h>`` is of ``envoy``

An unreadable file is renamed to ``<h>.corrupt`` and logged; it never prevents startup.

Source: file and field names of Consul 1.8, as observed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from hashlib import md5
from pathlib import Path

import msgspec
import structlog

from lictor.registry.compat.encoding import encode_json
from lictor.registry.model.definitions import CheckRules
from lictor.registry.model.records import HealthCheck, NodeService, Record
from lictor.runtime.decoding import compiled
from lictor.runtime.interfaces import Disk
from lictor.runtime.tasks import shield

from .local_state import LocalCheck, LocalService, Source
from .mesh.listener_owners import OwnedListeners
from .sync.removals import Entity, Removal

log = structlog.get_logger("agent")


CORRUPT_SUFFIX = ".corrupt"
FILES_AT_ONCE = 8
"""Files written in one job of the storage thread."""


class ServiceFile(Record, frozen=True, kw_only=True):
    """A persisted service."""

    token: str
    service: NodeService
    source: Source
    locally_registered_as_sidecar: bool = False
    inherited: tuple[str, ...] | None = None
    origin: str = ""


class CheckFile(Record, frozen=True, kw_only=True):
    """A persisted check; a maintenance check has no rules."""

    check: HealthCheck
    chk_type: CheckRules | None
    token: str
    source: Source


class StateFile(Record, frozen=True, kw_only=True):
    """The last update of a TTL check."""

    check_id: str = msgspec.field(name="CheckID")
    output: str
    status: str
    expires: int
    """Seconds since the Unix epoch."""


class PortsFile(Record, frozen=True, kw_only=True):
    """The assigned ports of one kind, by the id of their owner."""

    kind: str
    ports: dict[str, int]


class LeasesFile(Record, frozen=True, kw_only=True):
    """When the lease of each Envoy ends, in Unix seconds, by proxy ID."""

    ends: dict[str, int]


class PersistedState(msgspec.Struct, frozen=True, kw_only=True):
    """Everything loaded from disk."""

    services: list[ServiceFile]
    checks: list[CheckFile]
    states: list[StateFile]
    removals: list[Removal]
    listeners: list[OwnedListeners]
    ports: dict[str, dict[str, int]] = {}
    leases: dict[str, int] = {}


def file_name(identity: str) -> str:
    """The name of the file for an id."""
    return md5(identity.encode(), usedforsecurity=False).hexdigest()


def _do_all(actions: Iterable[tuple[Path, Callable[[], None]]]) -> dict[Path, OSError]:
    """Run every action, and return the errors."""
    errors = {}
    for path, action in actions:
        try:
            action()
        except OSError as error:
            errors[path] = error
    return errors


class Persistence:
    """The registration files of one agent.

    Saves and deletions are queued, the last one per file; :meth:`flush` writes them. Reading
    blocks, and belongs on the storage thread.
    """

    def __init__(self, disk: Disk, data_dir: Path) -> None:
        self._disk = disk
        self._write_lock = asyncio.Lock()
        self._due: dict[Path, Callable[[], None]] = {}
        self._failed: dict[Path, Callable[[], None]] = {}
        """The changes that could not be written, and that no later one has replaced."""
        self._services = data_dir / "services"
        self._checks = data_dir / "checks"
        self._states = data_dir / "checks" / "state"
        self._removals = data_dir / "removals"
        self._listeners = data_dir / "listeners"
        self._ports = data_dir / "ports"
        self._leases = data_dir / "leases"

    def save_service(self, service: LocalService) -> None:
        """Save a service."""
        content = ServiceFile(
            token=service.token,
            service=service.record,
            source=service.source,
            locally_registered_as_sidecar=service.sidecar,
            inherited=service.inherited,
            origin=service.origin,
        )
        self._later(self._services, service.record.id, content)

    def save_check(self, check: LocalCheck) -> None:
        """Save a check's definition, without its state."""
        rules = check.rules
        if rules is not None:
            rules = msgspec.convert(msgspec.to_builtins(rules), CheckRules)
        content = CheckFile(
            check=msgspec.structs.replace(check.record, output=""),
            chk_type=rules,
            token=check.token,
            source=check.source,
        )
        self._later(self._checks, check.record.check_id, content)

    def save_state(self, record: HealthCheck, *, expires: float) -> None:
        """Save the state of a TTL check, valid until ``expires`` (Unix seconds)."""
        content = StateFile(
            check_id=record.check_id,
            output=record.output,
            status=record.status,
            expires=int(expires),
        )
        self._later(self._states, record.check_id, content)

    def save_removal(self, entity: Entity, removal: Removal | None) -> None:
        """Save a deregistration that the catalog has not confirmed; ``None`` deletes it."""
        self._later(self._removals, ":".join(entity), removal)

    def save_ports(self, kind: str, ports: Mapping[str, int]) -> None:
        """Save the assigned ports of one kind."""
        self._later(self._ports, kind, PortsFile(kind=kind, ports=dict(ports)))

    def save_leases(self, ends: dict[str, int]) -> None:
        """Save the ends of the Envoys' leases."""
        self._later(self._leases, "envoy", LeasesFile(ends=ends) if ends else None)

    def save_listeners(self, proxy_id: str, owned: OwnedListeners | None) -> None:
        """Save the addresses of a proxy; ``None`` deletes them."""
        self._later(self._listeners, proxy_id, owned)

    def forget_service(self, service_id: str) -> None:
        """Remove a service's file."""
        self._later(self._services, service_id, None)

    def forget_check(self, check_id: str) -> None:
        """Remove a check's files."""
        self._later(self._checks, check_id, None)
        self._later(self._states, check_id, None)

    def load(self) -> PersistedState:
        """Read all files, expired states included. Blocks."""
        return PersistedState(
            services=list(self._load(self._services, ServiceFile)),
            checks=list(self._load(self._checks, CheckFile)),
            states=list(self._load(self._states, StateFile)),
            removals=list(self._load(self._removals, Removal)),
            listeners=list(self._load(self._listeners, OwnedListeners)),
            ports={each.kind: each.ports for each in self._load(self._ports, PortsFile)},
            leases=next((each.ends for each in self._load(self._leases, LeasesFile)), {}),
        )

    async def flush(self) -> None:
        """Write the queued changes; if one fails, raise its OSError after writing the rest."""
        due, self._due = self._due, {}
        if not due and not self._write_lock.locked():
            return
        error = await shield(self._write(due))
        if error is not None:
            raise error

    @property
    def has_failed(self) -> bool:
        """Whether a change waits for :meth:`retry`, or is being written and may yet fail."""
        return bool(self._failed) or self._write_lock.locked()

    async def retry(self) -> OSError | None:
        """Write the changes that failed before; return the first error."""
        return await shield(self._write(self._failed))

    async def _write(self, due: dict[Path, Callable[[], None]]) -> OSError | None:
        """Run ``due`` a few at a time: Raft's log shares the storage thread."""
        first: OSError | None = None
        async with self._write_lock:
            actions = list(due.items())  # only now: an earlier write may have replaced a failed one
            for start in range(0, len(actions), FILES_AT_ONCE):
                some = actions[start : start + FILES_AT_ONCE]
                errors = await self._disk.run(partial(_do_all, some))
                for path, action in some:
                    if path in errors:
                        self._failed[path] = action
                        first = first or errors[path]
                    else:
                        self._failed.pop(path, None)
        return first

    def _later(self, directory: Path, identity: str, content: Record | None) -> None:
        path = directory / file_name(identity)
        if content is None:
            self._due[path] = lambda: self._disk.remove(path)
        else:
            self._due[path] = lambda: self._disk.write_atomic(
                path, encode_json(content), mode=0o600
            )

    def _load[FileT: Record](self, directory: Path, shape: type[FileT]) -> Iterator[FileT]:
        for name in self._disk.names(directory):
            path = directory / name
            if len(name) != 32:  # temporary and corrupt files, and the state directory
                continue
            try:
                content = self._disk.read(path)
                yield msgspec.json.decode(content, type=compiled(shape))
            except (OSError, msgspec.DecodeError) as error:
                log.warning("unreadable file renamed", path=str(path), error=str(error))
                self._quarantine(path)

    def _quarantine(self, path: Path) -> None:
        try:
            content = self._disk.read(path)
            self._disk.write_atomic(path.with_name(path.name + CORRUPT_SUFFIX), content, mode=0o600)
            self._disk.remove(path)
        except OSError as error:
            log.warning("failed to rename unreadable file", path=str(path), error=str(error))

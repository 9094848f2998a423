"""Reads a client agent's data directory in Consul's layout, and never writes to it.

Lictor's registrations have the same layout. Unlike a restart, this tolerates no damage: without
its check or its maintenance, an instance would get traffic.

Source: Consul 1.8, as observed. Later versions name the files by SHA-256 instead of MD5.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from lictor.registry.agent.acl import token_store
from lictor.registry.agent.acl.tokens import KINDS
from lictor.registry.agent.definitions import health_check, node_service
from lictor.registry.agent.local_state import MAINTENANCE_TYPE, maintenance_id
from lictor.registry.agent.persistence import CORRUPT_SUFFIX, CheckFile, ServiceFile, StateFile
from lictor.registry.agent.validation import STATUSES, check_problem, check_type, validate_service
from lictor.registry.errors import InvalidConfig, RegistryError
from lictor.registry.hosts.credentials import read_credentials
from lictor.registry.model.definitions import CheckRules, ServiceDefinition
from lictor.registry.model.records import Record
from lictor.registry.snapshots.consul.fields import fit, present, scope_problems
from lictor.runtime.interfaces import Disk

_HASHED: Final = re.compile(r"[0-9a-f]{32}|[0-9a-f]{64}")
_SUBFOLDERS: Final = frozenset({"state", "configs"})
"""The latter caches config entries, which the servers have."""
_DERIVED: Final = frozenset(
    {"CentrallyConfigured", "CreateIndex", "LocallyRegisteredAsSidecar", "ModifyIndex"}
)
_DERIVED_OF_CHECKS: Final = frozenset({"CheckID", "ProxyGRPC", "ProxyHTTP"})


class AgentFiles(msgspec.Struct, frozen=True, kw_only=True):
    """What was set through one agent's API, by ID."""

    node_id: str
    """Empty if it is not stored, as with a configured ``node_id``."""
    services: dict[str, ServiceFile]
    checks: dict[str, CheckFile]
    states: dict[str, StateFile]
    tokens: dict[str, str]
    """By setting name."""
    is_enrolled: bool
    """Whether the cluster has issued its agent token."""


class _StoredService(Record, frozen=True, kw_only=True):
    service: dict[str, Any]
    token: str = ""
    locally_registered_as_sidecar: bool = False


class _StoredCheck(Record, frozen=True, kw_only=True):
    check: dict[str, Any]
    chk_type: dict[str, Any] | None = None
    token: str = ""


class _CheckNames(Record, frozen=True, kw_only=True):
    check_id: str = msgspec.field(name="CheckID")
    name: str = ""
    notes: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] | None = None


def read_agent_files(disk: Disk, directory: Path) -> AgentFiles:
    """The content of ``directory``. Blocks.

    Raises:
        InvalidConfig: it names every file that is damaged, unknown or asks for a missing feature.
        OSError: a folder cannot be listed.
    """
    reader = _Reader(disk)
    services = reader.folder(directory / "services", _service)
    checks = reader.folder(directory / "checks", _check)
    states = reader.folder(directory / "checks" / "state", _state)
    held = read_credentials(str(directory), disk.read)
    found = AgentFiles(
        node_id=reader.file(directory / "node-id", _node_id) or "",
        services={each.service.id: each for each in services},
        checks={each.check.check_id: each for each in checks},
        states={each.check_id: each for each in states},
        tokens=reader.file(directory / token_store.FILE, _tokens) or {},
        is_enrolled=held is not None and held.enrollment is not None,
    )
    if reader.problems:
        lines = "".join(f"\n\t* {problem}" for problem in reader.problems)
        raise InvalidConfig(f"these files cannot be used; repair them or move them away:{lines}")
    return found


class _Reader:
    """Collects the problems of all files, so that one attempt names them all."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.problems: list[str] = []

    def folder[T](self, directory: Path, decode: Callable[[bytes], T]) -> list[T]:
        """Its records. One with an MD5 name is older than its namesake, and comes first."""
        found = []
        for name in sorted(self._disk.names(directory), key=len):
            if name in _SUBFOLDERS or name.endswith(("tmp", CORRUPT_SUFFIX)):
                continue
            if not _HASHED.fullmatch(name):
                self.problems.append(f"{directory / name}: no agent writes a file of this name")
            elif (record := self.file(directory / name, decode)) is not None:
                found.append(record)
        return found

    def file[T](self, path: Path, decode: Callable[[bytes], T]) -> T | None:
        """Its record; ``None`` if it is missing or has a problem."""
        try:
            return decode(self._disk.read(path))
        except FileNotFoundError:
            return None
        except OSError as error:
            self.problems.append(f"{path}: {(error.strerror or str(error)).lower()}")
        except (ValueError, msgspec.DecodeError, RegistryError) as error:
            self.problems.append(f"{path}: {error}")
        return None


def _node_id(content: bytes) -> str:
    return str(UUID(content.decode().strip()))


def _tokens(content: bytes) -> dict[str, str]:
    tokens = msgspec.json.decode(content, type=dict[str, str])
    if unknown := sorted(kind for kind, secret in tokens.items() if secret and kind not in KINDS):
        raise ValueError(f"an agent has no token of the kind {', '.join(unknown)}")
    return {KINDS[kind]: secret for kind, secret in tokens.items() if secret}


def _state(content: bytes) -> StateFile:
    state = msgspec.json.decode(content, type=StateFile)
    if not state.status or state.status not in STATUSES:
        raise ValueError(f'check "{state.check_id}" has the unknown status "{state.status}"')
    return state


def _service(content: bytes) -> ServiceFile:
    stored = msgspec.json.decode(content, type=_StoredService)
    fields = dict(stored.service)
    fields["Name"] = fields.pop("Service", "")
    if not fields.get("Kind"):
        fields.pop("Proxy", None)  # every instance has an empty one
    definition = _whole(fields, ServiceDefinition, f'service "{fields.get("ID")}"', _DERIVED)
    validate_service(definition)
    return ServiceFile(
        token=stored.token,
        service=node_service(definition),
        source="remote",
        locally_registered_as_sidecar=stored.locally_registered_as_sidecar,
    )


def _check(content: bytes) -> CheckFile:
    stored = msgspec.json.decode(content, type=_StoredCheck)
    names = msgspec.convert(stored.check, _CheckNames)
    subject, problems = f'check "{names.check_id}"', scope_problems(stored.check)
    rules = None
    if stored.chk_type is not None:
        rules = _whole(stored.chk_type, CheckRules, subject, _DERIVED_OF_CHECKS)
        problems += filter(None, [check_problem(rules)])
    elif names.check_id != maintenance_id(names.service_id):
        problems.append("it has no definition")
    if problems:
        raise ValueError(f"{subject}: {'; '.join(problems)}")
    kind = MAINTENANCE_TYPE if rules is None else check_type(rules)
    record = health_check(names.check_id, rules or CheckRules(), kind, node="", service=None)
    return CheckFile(
        check=replace(record, **msgspec.structs.asdict(names)),
        chk_type=rules,
        token=stored.token,
        source="local" if rules is None else "remote",
    )


def _whole[T](fields: dict[str, Any], struct: type[T], subject: str, ignored: Collection[str]) -> T:
    """``fields`` as a ``struct``. Raises ValueError if that would lose one."""
    fitted = fit(present(fields), struct, ignored=ignored)
    if problems := fitted.foreign + fitted.removed + fitted.unknown:
        raise ValueError(f"{subject}: {'; '.join(problems)}")
    return msgspec.convert(fitted.fields, struct)

"""The inputs of a plan: what the operator asks for, and what the host has."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from lictor.cli.commands.init.inventory import HostSpec
from lictor.registry.config import InterfaceAddress
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.hosts.invitation_text import InvitationText

from .backup import Backup
from .consul.record import Replaced
from .layout import CONFIG, DATA, USER


@dataclass(frozen=True, kw_only=True)
class Request:
    """The command line. At most one of the first three is set."""

    new_cluster: bool = False
    invitation: InvitationText | None = None
    folder: Path | None = None
    settings: Mapping[str, str] = field(default_factory=dict)
    """Those that flags give, by the setting's name."""
    backup: Backup | None = None
    """What the new cluster starts from."""


class Entry(NamedTuple):
    """A directory that exists."""

    owner: str
    mode: int
    names: frozenset[str] = frozenset()
    group: str = "root"


class Unit(NamedTuple):
    """The state of a systemd unit."""

    is_active: bool = False
    is_enabled: bool = False
    is_masked: bool = False
    has_process: bool = False
    needs_reload: bool = False


@dataclass(frozen=True, kw_only=True, repr=False)
class Facts:
    """A host, as far as it matters. The defaults are those of a bare one."""

    hostname: str
    addresses: Sequence[InterfaceAddress]
    program: Path
    shipped_units: Mapping[str, str]
    users: frozenset[str] = frozenset()
    groups: frozenset[str] = frozenset()
    units: Mapping[str, Unit] = field(default_factory=dict)
    has_iproute2: bool = True
    resolv_conf: str = ""
    directories: Mapping[Path, Entry] = field(default_factory=dict)
    files: Mapping[Path, bytes] = field(default_factory=dict)
    """The configuration, the units and the operator's files."""
    unreadable: Sequence[Path] = ()
    """The parts of the configuration that the agent's user cannot read."""
    folder_files: Mapping[Path, bytes] = field(default_factory=dict)
    """Those of the request's folder, by their destination."""
    folder_data: Path | None = None
    """The data that an agent has left in a folder from ``lictor init``."""
    config_paths: Sequence[Path] = ()
    given: Mapping[str, Any] = field(default_factory=dict)
    """The merged settings of ``config_paths``."""
    data_dir: Path = DATA
    has_data: bool = False
    credentials: Credentials | None = None
    copy_refusal: str = ""
    """Why the agent stays out, if it has found that it is a copy of another host."""
    unfinished: HostSpec | None = None
    """The server of an interrupted ``-new-cluster``."""
    consul: Replaced | None = None
    """The Consul agent that this host replaces, or has replaced."""

    @property
    def agent_user(self) -> str:
        """Only Consul's user can read its files, also those that are written later."""
        return self.consul.user if self.consul else USER

    def unit(self, name: str) -> Unit:
        """The state of the unit ``name``, which may not exist."""
        return self.units.get(name, Unit())

    @property
    def is_enrolled(self) -> bool:
        """Whether the host's settings come from its credentials."""
        return self.credentials is not None and self.credentials.enrollment is not None

    @property
    def is_from_init(self) -> bool:
        """Whether the configuration is a host's folder from ``lictor init``."""
        return b"`lictor init`" in {**self.folder_files, **self.files}.get(
            CONFIG / "agent.hcl", b""
        )

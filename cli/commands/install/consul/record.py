"""What a host remembers of the Consul agent that it has replaced."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from lictor.cli.commands.install.layout import DATA, OPERATOR, UNITS

UNIT: Final = "consul.service"
ALIAS: Final = UNITS / UNIT
GUARD: Final = UNITS / f"{UNIT}.d/zz-lictor.conf"
STOP_DROP_IN: Final = Path(f"/run/systemd/system/{UNIT}.d/zz-lictor-stop.conf")
RECORD: Final = OPERATOR / "consul.json"
"""Written before Consul stops, and removed after it has started again."""
SAVED_UNITS: Final = OPERATOR / "consul-unit"
SNAPSHOT: Final = DATA / "consul.snap"
LINK: Final = Path("/usr/local/bin/consul")


class Replaced(msgspec.Struct, frozen=True, kw_only=True):
    """A Consul agent, as it ran."""

    program: str
    user: str
    working_directory: str
    data_dir: str
    config_paths: tuple[str, ...]
    settings: dict[str, str]
    """The files for Lictor's folder, by name: Consul's flags, and what the move sets."""
    unit_lines: tuple[str, ...]
    """The dependencies of its unit."""
    service_lines: tuple[str, ...]
    """The user, environment and sandbox of its unit."""
    own_files: tuple[str, ...]
    """Its unit and drop-ins in /etc, which must make way for the alias."""
    is_enabled: bool
    dependents: tuple[str, ...]
    """The services that ran, and that name its unit."""


def read_record() -> Replaced | None:
    """That of this host, if it has one. Raises OSError."""
    return msgspec.json.decode(RECORD.read_bytes(), type=Replaced) if RECORD.exists() else None

"""What a host remembers of the Consul agent that it has replaced."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import msgspec

from lictor.cli.commands.install.layout import AGENT_UNIT, DATA, OPERATOR, UNITS

UNIT: Final = "consul.service"
ALIAS: Final = UNITS / UNIT
GUARD: Final = UNITS / f"{UNIT}.d/zz-lictor.conf"
STOP_DROP_IN: Final = Path(f"/run/systemd/system/{UNIT}.d/zz-lictor-stop.conf")
RECORD: Final = OPERATOR / "consul.json"
"""The :class:`Replaced` agent. Written before Consul stops, and removed once Consul is back."""
SAVED_UNITS: Final = OPERATOR / "consul-unit"
SNAPSHOT: Final = DATA / "consul.snap"
LINK: Final = Path("/usr/local/bin/consul")
FLAGS: Final = "01-consul-flags"
"""The start of the names of the files that have the flags of Consul's unit."""

MOVE: Final = Path("/etc/lictor-move")
"""This folder exists from the first step of a live migration to the last."""
SPLIT: Final = MOVE / "split.json"
CLIENT_DROP_IN: Final = GUARD.with_name("zy-lictor-move.conf")
UNTIL_FINISH: Final = "03-until-finish.hcl"
"""The settings that a swapped agent has while Lictor's servers run beside Consul's."""

_SWAPPED_BY_HAND: Final = re.compile(
    r"^ExecStart=\S+ agent((?: -config-dir=[\w/.+@-]+)+) -config-dir=/etc/lictor$", re.MULTILINE
)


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
    """The dependencies of Consul's unit."""
    service_lines: tuple[str, ...]
    """The user, environment and sandbox of Consul's unit."""
    own_files: tuple[str, ...]
    """Consul's unit and drop-ins in /etc, which must make way for the alias to Lictor's unit."""
    is_enabled: bool
    dependents: tuple[str, ...]
    """The running services that wanted or required Consul's unit."""
    had_names: bool = True
    """Whether the host's programs resolved Consul's DNS names."""
    is_live: bool = False
    """Whether Consul's agent was replaced during a live migration."""
    is_finished: bool = False
    """Whether the live migration has finished, so that Consul must never return."""
    needs_setcap: bool = False
    """Whether Consul's program had capabilities, and listened on a port that needs one."""
    license_variables: dict[str, str] = {}
    """The variables that give a server of Consul Enterprise its licence."""


class Split(msgspec.Struct, frozen=True, kw_only=True):
    """A host that is prepared for a live migration."""

    node: str
    gossip_address: str
    words: tuple[str, ...]
    """The arguments of Consul's agent before the move."""
    group: str
    data_dir: str
    dependents: tuple[str, ...]
    token: str
    """The agent token of the temporary servers, Consul's and Lictor's; empty without ACLs."""
    files: dict[str, str]
    """The settings and units of the temporary servers, by path; none on a client's host."""
    drop_in: str
    start_flags: tuple[str, ...]


def paths_of_manual_swap() -> list[str]:
    """Consul's folders, if Lictor's unit was made by hand, as the guide of 0.4.0 says."""
    path = UNITS / AGENT_UNIT
    text = path.read_text(errors="replace") if path.exists() else ""
    found = _SWAPPED_BY_HAND.search(text) if text.startswith("[Unit]") else None
    return found[1].split(" -config-dir=")[1:] if found else []


def read_split() -> Split | None:
    """Read this host's record of a live migration; ``None`` if none has begun. Raises OSError."""
    return msgspec.json.decode(SPLIT.read_bytes(), type=Split) if SPLIT.exists() else None


def read_record() -> Replaced | None:
    """Read the record of the Consul agent that this host has replaced, if any. Raises OSError."""
    return msgspec.json.decode(RECORD.read_bytes(), type=Replaced) if RECORD.exists() else None

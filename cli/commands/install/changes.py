"""The changes that a plan consists of, and the line that the command prints for each."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias, assert_never

from lictor import shell
from lictor.cli.commands.init.inventory import HostSpec

from .backup import Backup


@dataclass(frozen=True)
class Run:
    """Run a program of the system."""

    words: tuple[str, ...]


@dataclass(frozen=True)
class MakeDirectory:
    """Create a directory."""

    path: Path
    mode: int
    owner: str = "root"
    group: str = "root"


@dataclass(frozen=True)
class Write:
    """Write a file atomically. Its owner is root."""

    path: Path
    content: bytes = field(repr=False)
    mode: int = 0o644
    group: str = "root"


@dataclass(frozen=True)
class Remove:
    """Remove a file or a directory tree."""

    path: Path


@dataclass(frozen=True)
class MoveData:
    """Move a data directory to a place that has none."""

    source: Path
    target: Path


@dataclass(frozen=True)
class Start:
    """Start a unit, or restart it."""

    unit: str


@dataclass(frozen=True)
class CreateSecrets:
    """Do what ``lictor init`` does, for one server."""

    server: HostSpec
    is_resumed: bool = False
    """Whether an interrupted run has left the CA, so that only missing files are written."""
    backup: Backup | None = None


@dataclass(frozen=True)
class Bootstrap:
    """Start that server's cluster, and do what ``lictor init -finish`` does."""

    data_dir: Path


@dataclass(frozen=True)
class Call:
    """A step of a move from Consul. ``action`` gets the seconds for which it may wait."""

    text: str
    action: Callable[[float], None] = field(repr=False)


Change: TypeAlias = (
    Run | MakeDirectory | Write | Remove | MoveData | Start | CreateSecrets | Bootstrap | Call
)


def systemctl(*words: str) -> Run:
    """Run that program."""
    return Run(("systemctl", *words))


def describe(change: Change) -> str:
    """One line, without any secret."""
    match change:
        case Run(words):
            text = f"Run {shell.join(words)}"
        case MakeDirectory(path):
            text = f"Create {path}"
        case Write(path):
            text = f"Write {path}"
        case Remove(path):
            text = f"Remove {path}"
        case MoveData(source, target):
            text = f"Move {source} to {target}"
        case Start(unit):
            text = f"Start {unit}"
        case CreateSecrets(server, is_resumed, backup):
            first = "Take the data and the CA of the snapshot" if backup else "Create a CA and keys"
            action = "Continue with the existing CA" if is_resumed else first
            text = f"{action} for {server.name} at {server.address} in {server.datacenter}"
        case Bootstrap():
            text = "Bootstrap the cluster, hold its format, and save the operator's tokens"
        case Call():
            text = change.text
        case _:
            assert_never(change)
    return text

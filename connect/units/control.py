"""How a sync tells the privileged parent which units exist: one JSON line each way.

The parent stores the last :class:`Desired`, so it recovers without the sync.
"""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct, field

from lictor.process.interpreter import python_command

from .model import Table, Unit

PARENT_MODULE: Final = "lictor.connect.units.parent"
"""The parent's program. Its arguments are the data directory, and perhaps :data:`TRANSIENT`."""
TRANSIENT: Final = "transient"
"""Makes the parent exit once it has no unit and no sync, or if the sync is of another release."""
TIMEOUT: Final = 30.0
"""Seconds for the parent's answer. It enters every new unit first."""
HOLD_LEASE: Final = 4.5
"""Seconds after a :class:`Desired` for which the parent holds back calls to new containers."""
RENEWAL: Final = b"\n"
"""The request that only renews the hold. It has no answer."""
SYNC_SOCKET: Final = "sync.sock"
RELAY_SOCKET: Final = "probes.sock"
"""In the data directory of a parent for pods: the sockets for its sync, and for the relay."""


class Process(Struct, frozen=True):
    """A running container, by the process whose network is the container's."""

    container: str
    """The container's ID. The process's control group must have ``cgroup`` in its path."""
    pid: int
    cgroup: str

    @property
    def envoy_folder(self) -> str:
        """The name of the folder of the container's Envoy."""
        return f"envoy-{self.pid}"

    def login_file(self, proxy_id: str) -> str:
        """The name of the file with the token of this start of a pod."""
        return f"{self.container}-{self.pid}-{proxy_id}"


class PlacedUnit(Struct, frozen=True):
    """A unit, and where the parent finds its network."""

    unit: Unit
    process: Process


class Desired(Struct, frozen=True, kw_only=True):
    """All containers of a node. Each message also renews the hold, for :data:`HOLD_LEASE`."""

    version: str
    """The sync's release."""
    owner: str
    """Lower-case letters and digits that tell this sync from others on the same host."""
    agent_socket: str
    """The path of the agent's HTTP socket."""
    token: str | None = None
    """``None`` if the sync cannot read its token, so that the last one stays in use."""
    units: tuple[PlacedUnit, ...] = ()
    table: Table = Table()
    outside: tuple[Process, ...] = ()
    """The containers without the label. The parent lifts their hold, and never enters them."""
    foreign: tuple[Process, ...] = ()
    """The labelled containers that are left to another Lictor. Their hold is lifted too."""
    pods: tuple[Unit, ...] = ()
    """The parent finds their networks by itself, and their addresses if they have none yet."""
    bearer_token: str | None = None
    """With which the proxy logs in for the pods; ``None`` as for ``token``."""


class Status(Struct, frozen=True, kw_only=True):
    """The parent's answer, after it has applied a :class:`Desired`. The keys are container IDs."""

    closed: frozenset[str] = frozenset()
    """The units and the foreign containers whose ports some Lictor has closed."""
    serving: frozenset[str] = frozenset()
    """The units whose calls the proxy carries."""
    errors: dict[str, str] = field(default_factory=dict)
    """Why a unit is open or, if it is in ``closed``, why it is not served or lacks a feature."""
    problems: tuple[str, ...] = ()
    """What fails for the whole node, such as the hold or the proxy's start."""
    has_predecessor: bool = False
    """Whether it has taken pods over from a parent that may still serve them."""


def private_folder(data_dir: Path) -> Path:
    """Create the folder of ``data_dir`` that only root can enter. Raises OSError."""
    folder = data_dir / "private"
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    folder.chmod(0o700)
    return folder


@contextmanager
def control_address(data_dir: Path) -> Iterator[str]:
    """The address of the parent's socket, which is short however long ``data_dir`` is."""
    folder = os.open(private_folder(data_dir), os.O_PATH)
    try:
        yield f"/proc/self/fd/{folder}/parent.sock"
    finally:
        os.close(folder)


def exchange(data_dir: Path, desired: Desired) -> Status:
    """Send ``desired`` to the parent of ``data_dir``, and wait until it is applied.

    Raises:
        OSError: FileNotFoundError or ConnectionRefusedError if no parent runs.
    """
    with control_address(data_dir) as address:
        return exchange_at(address, desired)


def exchange_at(address: str, desired: Desired) -> Status:
    """:func:`exchange` with the parent that listens at ``address``."""
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(TIMEOUT)
        link.connect(address)
        link.sendall(msgspec.json.encode(desired) + b"\n")
        with link.makefile("rb") as answer:
            try:
                return msgspec.json.decode(answer.readline(), type=Status)
            except ValueError as error:
                raise ConnectionError("the proxy's parent gave no valid answer") from error


def renew_hold(data_dir: Path) -> None:
    """Have the parent of ``data_dir`` renew the hold. Raises OSError."""
    with control_address(data_dir) as address, socket.socket(socket.AF_UNIX) as link:
        link.settimeout(HOLD_LEASE)
        link.connect(address)
        link.sendall(RENEWAL)


def start_parent(data_dir: Path) -> subprocess.Popen[bytes]:
    """Start a parent that outlives this process, which must have the parent's privileges."""
    command = [*python_command(), "-m", PARENT_MODULE, str(data_dir), TRANSIENT]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0)  # noqa: S603

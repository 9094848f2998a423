"""Keeps an agent from writing to Consul's data directory, which is the host's way back."""

from __future__ import annotations

from collections.abc import Callable
from os.path import normpath
from pathlib import Path
from typing import Final

from lictor.registry.errors import InvalidConfig
from lictor.runtime.interfaces import Disk

GOSSIP_LOG: Final = Path("serf/local.snapshot")
"""Every Consul agent has this file in its data directory, and no Lictor agent writes it."""

ON_VOLUME: Final = "lictor-agent"
"""The only folder of Consul's that may be a ``data_dir``. A container has no other volume."""

IMPORT_FILE: Final = "import.snap"
"""The snapshot that a container's server imports from Consul's volume."""

BOLT_MAGIC: Final = (0xED0CDAED).to_bytes(4, "little")
"""Bytes 16 to 19 of a BoltDB file. Lictor's ``raft.db`` is an SQLite file."""


def is_on_volume(data_dir: str, consul_data_dir: str) -> bool:
    """Whether the agent replaces Consul's in a container, and so in the same cluster."""
    return bool(consul_data_dir) and Path(data_dir) == Path(consul_data_dir, ON_VOLUME)


def shared_directory(data_dir: str, consul_data_dir: str, read: Callable[[Path], bytes]) -> str:
    """Why ``data_dir`` cannot be used beside ``consul_data_dir``; empty if it can."""
    if not consul_data_dir or is_on_volume(data_dir, consul_data_dir):
        return ""
    if not Path(normpath(data_dir)).is_relative_to(normpath(consul_data_dir)):
        try:
            read(Path(data_dir) / GOSSIP_LOG)  # it may be the same directory by another name
        except OSError, ValueError:  # the latter for an impossible path
            return ""
    return f'data_dir "{data_dir}" is in Consul\'s data directory; give Lictor its own -data-dir'


def refuse_consul_server_data(data_dir: str, disk: Disk) -> None:
    """Raise InvalidConfig if ``data_dir`` has Consul's Raft log, and none of Lictor's."""
    raft = Path(data_dir, "raft")
    try:
        names = disk.names(raft)
        start = disk.read_start(raft / "raft.db", 20) if "raft.db" in names else b""
    except OSError, ValueError:
        return  # `lictor validate` may run as another user; a start fails with the reason
    if start[16:] == BOLT_MAGIC or (not start and "wal" in names):
        raise InvalidConfig(
            f'data_dir "{data_dir}" belongs to a Consul server, and Lictor has not changed it. '
            "To move the data, start Consul and run `consul snapshot save`, then start Lictor on "
            "an empty directory with import_snapshot. See docs/guides/from-consul.md."
        )

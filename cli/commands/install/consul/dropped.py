"""Lists the writes that are lost if a host returns from Lictor to Consul.

The functions raise Failure or OSError.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, suppress
from io import BytesIO
from pathlib import Path
from typing import Final

import msgspec

from lictor.cli.commands.install import system
from lictor.cli.commands.install.layout import AGENT_UNIT, DATA
from lictor.cli.commands.snapshot.contents import load
from lictor.registry.agent.takeover.changes import changes
from lictor.registry.agent.takeover.files import read_agent_files
from lictor.registry.config.exposure import LAN_KEYRING
from lictor.registry.migration.inventory import IMPORTED_FILE, Inventory, changed_records, inventory
from lictor.registry.state.store import State
from lictor.runtime.system import SystemDisk

from .inspection import properties
from .raft_copy import lictor_state
from .record import SNAPSHOT, Replaced

INCOMPLETE: Final = (
    "(This list may be incomplete, because this server has no record of the imported state. "
    "Use that of the server that moved last.)"
)


def dropped_writes(consul: Replaced) -> Iterator[str]:
    """Yield a line for each record that has changed since Lictor replaced Consul on this host."""
    if not (DATA / "node-id").exists():
        return
    with closing(SystemDisk()) as disk:
        for each in changes(
            read_agent_files(disk, Path(consul.data_dir)), read_agent_files(disk, DATA)
        ):
            yield f"{each.change} on this agent: {each.kind} {each.id}"
    if consul.is_live:
        return
    with suppress(FileNotFoundError):
        folders = Path(consul.data_dir), DATA
        old, new = (json.loads((it / LAN_KEYRING).read_bytes())[:1] for it in folders)
        if old != new:
            yield "changed: the gossip key"
    if (DATA / "raft/raft.db").exists():
        pid = int(properties(AGENT_UNIT, "MainPID")["MainPID"])
        yield from since_import(lictor_state(DATA, consul.user, pid=pid), DATA)


def since_import(now: State, data_dir: Path) -> list[str]:
    """Return a line for each record in ``now`` that has changed since the import from Consul."""
    if not now.restored_at:
        return []
    with system.as_owner_of(data_dir):
        with suppress(FileNotFoundError):
            imported = msgspec.json.decode((data_dir / IMPORTED_FILE).read_bytes(), type=Inventory)
            return list(changed_records(imported, inventory(now)))
        try:  # 0.5.0 saved no inventory, nor does a server that has missed the import
            _, own, _ = load(BytesIO((data_dir / SNAPSHOT.name).read_bytes()))
        except FileNotFoundError:
            return [INCOMPLETE]
    lines = list(changed_records(inventory(own), inventory(now)))
    return lines if own.index + 1 == now.restored_at else [*lines, INCOMPLETE]

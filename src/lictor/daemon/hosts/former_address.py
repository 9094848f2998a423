"""Detects that a cluster's only server also runs at the address that it has moved from.

Either of the two processes may have the writes that count: a copy may have started while its
original was down, or the old disk of a server that has really moved may have booted. So neither
process is stopped.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from lictor.registry.config import AgentConfig
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

if TYPE_CHECKING:
    from lictor.raft.node.node import Node

log = structlog.get_logger("agent")

FILE: Final = "host/former-address"
CHECK_INTERVAL: Final = 15.0
"""Seconds between two probes of the former address."""
FIX: Final = "stop one of them for good; see docs/reference/hosts.md#a-copy-of-the-only-server"


class FormerAddress:
    """Probes a moved server's former address for a copy, while the server is the only voter."""

    def __init__(self, config: AgentConfig, runtime: Runtime) -> None:
        self._path = Path(config.data_dir) / FILE if config.data_dir and not config.dev else None
        self._runtime = runtime
        self._task: asyncio.Task[None] | None = None
        self.conflict = ""
        """Why this server is not ready; empty unless it also answers at its former address."""

    async def start(self, raft: Node) -> None:
        """Store the address that ``raft`` has moved from, and start probing it. Raises OSError."""
        if (path := self._path) is None:
            return
        disk, former = self._runtime.disk, raft.moved_from
        if former:
            await disk.run_aside(partial(disk.write_atomic, path, f"{former}\n".encode()))
        else:
            with suppress(FileNotFoundError):
                former = disk.read(path).decode("utf-8", "replace").strip()
        if former:
            self._task = asyncio.create_task(self._watch(raft, former))

    async def close(self) -> None:
        """Stop probing the former address."""
        await cancel_and_wait(self._task)

    async def _watch(self, raft: Node, former: str) -> None:
        while True:
            if raft.configuration.is_alone(raft.node_id) and await raft.also_runs_at(former):
                self.conflict = f"this server also runs at {former}, and both accept writes"
                log.error("the only server runs twice", reason=self.conflict, fix=FIX)
            else:
                self.conflict = ""
            await self._runtime.clock.sleep(CHECK_INTERVAL)

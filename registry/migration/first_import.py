"""``import_snapshot``: a new cluster restores a snapshot before any of its servers answers.

Each server advertises the Raft position of its own file, and the one with the newest restores it.
So servers that replace Consul's one by one lose no write, in whatever order those have stopped.

Invariants
    I1  Only the leader restores, and only if no restore is in the log.
    I2  It waits until every voter is waiting too, so the cluster has acknowledged no write.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import structlog

from lictor.raft.errors import RaftError
from lictor.registry.config import AgentConfig
from lictor.registry.errors import InvalidConfig, Refused, RegistryError
from lictor.registry.membership.events import MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.server_tags import IMPORTING, NO_SNAPSHOT, server_info
from lictor.registry.server.server import Server
from lictor.registry.snapshots.archive import CHUNK_BYTES, PROBE_BYTES, peek_meta
from lictor.registry.snapshots.losses import LeftOut, LossNotAccepted, line
from lictor.registry.snapshots.restore_request import Restore
from lictor.registry.state.commands.migration.restore import own_data
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime

from .inventory import IMPORTED_FILE, inventory

log = structlog.get_logger("snapshot")

POLL_INTERVAL: Final = 0.1


class Offer(NamedTuple):
    """The snapshot of a waiting server; the greatest is the newest. Without one, the index is 0."""

    term: int
    log_index: int
    raft_id: int


class FirstImport:
    """One server's part in the import."""

    def __init__(self, config: AgentConfig, runtime: Runtime, server: Server, pool: Pool) -> None:
        self._config = config
        self._runtime = runtime
        self._server = server
        self._pool = pool
        self._path = Path(config.import_snapshot)
        self._imported: State | None = None
        """The state right after the import, on a server that replaces one of Consul."""

    async def run(self, waiting: Callable[[str], None]) -> None:
        """Return when this server has the data. ``waiting`` gets the reason, and at last none.

        Raises:
            InvalidConfig: the snapshot cannot be imported, or the cluster has other data.
            OSError: it cannot be read.
        """
        self._pool.set_tags({**self._pool.tags, IMPORTING: self._position()})
        self._server.machine.listen(self._keep_imported)
        try:
            await self._await_import(waiting)
            if self._imported is not None:
                await self._runtime.disk.run_aside(partial(self._save_inventory, self._imported))
        finally:
            self._server.machine.unlisten(self._keep_imported)
            if self._imported is not None:
                self._imported.release()
        self._pool.set_tags({k: v for k, v in self._pool.tags.items() if k != IMPORTING})
        waiting("")

    def _keep_imported(self, _: object) -> None:
        state = self._server.machine.state
        is_untouched = 0 < state.restored_at == state.index
        if is_untouched and self._config.consul_data_dir and self._imported is None:
            self._imported = state.fork()

    def _save_inventory(self, state: State) -> None:
        path = Path(self._config.data_dir, IMPORTED_FILE)
        self._runtime.disk.write_atomic(path, msgspec.json.encode(inventory(state)))

    async def _await_import(self, waiting: Callable[[str], None]) -> None:
        logged = ""
        while not (state := self._server.machine.state).restored_at:
            if found := own_data(state):
                raise InvalidConfig(
                    f"import_snapshot is for a new cluster, and this one has data ({found}). "
                    "Remove the setting; `lictor snapshot restore` replaces the data."
                )
            try:
                reason = await self._step()
            except InvalidConfig:
                raise
            except (RaftError, RegistryError) as error:
                reason = f"another attempt, after: {error}"
            if reason != logged:
                log.info("waiting before the import", waits_for=(logged := reason))
            waiting(reason)
            await self._runtime.clock.sleep(POLL_INTERVAL)

    def _position(self) -> str:
        try:
            meta = peek_meta(self._runtime.disk.read_start(self._path, PROBE_BYTES))
        except FileNotFoundError:
            return NO_SNAPSHOT  # another server may have one, or the import is done
        if meta is None:
            raise InvalidConfig(f"import_snapshot: {self._path} is not a snapshot")
        return f"{meta.term}.{max(meta.index, 1)}"

    async def _step(self) -> str:
        """Do what this server can; return what it then waits for."""
        raft, offers = self._server.raft, self._offers()
        if not raft.configuration.members:
            servers = (server_info(it.name, it.address, it.tags) for it in self._pool.members())
            expect = max((it.expect for it in servers if it), default=0)
            return f"more servers; {len(offers)} of {expect} are here"
        if not raft.is_leader:
            return "the leader"
        await self._server.confirm("consistent")
        if self._server.machine.state.restored_at:  # I1
            return "nothing"
        if absent := [it for it in raft.configuration.all_voters if it not in offers]:  # I2
            addresses = ", ".join(sorted(str(raft.address_of(it)) for it in absent))
            return f"{addresses}, which must run with import_snapshot"
        newest = max(offers.values())
        if not newest.log_index:
            raise InvalidConfig(f"import_snapshot: no server has a file; {self._path} is missing")
        if newest.raft_id != raft.node_id:
            await raft.hand_over(newest.raft_id)
        else:
            await self._restore()
        return "the leader"

    def _offers(self) -> Mapping[int, Offer]:
        """Those of the live servers that wait, by Raft ID."""
        offers = {}
        for member in self._pool.members():
            term, _, index = member.tags.get(IMPORTING, "").partition(".")
            info = server_info(member.name, member.address, member.tags)
            if info and member.status is MemberStatus.ALIVE and term.isdigit() and index.isdigit():
                offers[info.raft_id] = Offer(int(term), int(index), info.raft_id)
        return offers

    async def _restore(self) -> None:
        config, disk, snapshots = self._config, self._runtime.disk, self._server.snapshots

        async def read() -> AsyncIterator[bytes]:
            content = await disk.run_aside(lambda: disk.read(self._path))
            for start in range(0, len(content), CHUNK_BYTES):
                yield content[start : start + CHUNK_BYTES]

        async def replicate(chunks: AsyncIterator[bytes]) -> LeftOut:
            upload = snapshots.upload()
            try:
                async for chunk in chunks:
                    await upload.feed(chunk)
                return await snapshots.restore(upload, SERVER)
            finally:
                await upload.close()

        restore = Restore(
            self._runtime,
            directory=Path(config.data_dir) if config.data_dir else None,
            accept_loss=config.import_accept_loss,
            dry_run=False,
            datacenter=config.datacenter,
        )
        try:
            await restore.run(read(), replicate)
        except LossNotAccepted as error:
            verdict = f"import_snapshot: {self._path} could widen access; see import_accept_loss"
            lines = (verdict, *map(line, restore.report.findings))
            raise InvalidConfig("\n\t* ".join(lines)) from error
        except Refused as error:
            raise InvalidConfig(f"import_snapshot: {self._path}: {error}") from error

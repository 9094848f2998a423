"""A server's snapshot save and restore, for its own HTTP API and for RPC callers.

Over RPC an archive travels one chunk per call. Open transfers are bounded in number and idle time.
"""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final

import structlog

from lictor.error_codes import ErrorCode
from lictor.raft.errors import NotLeader
from lictor.raft.node.node import Node
from lictor.registry.errors import NotFound, Overloaded, Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.cluster import (
    AbandonRestore,
    BeginRestore,
    CompleteRestore,
    StageRestore,
)
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.rpc.protocol import (
    AbortTransfer,
    FinishRestore,
    OpenRestore,
    OpenSnapshot,
    ReadChunk,
    SnapshotCall,
    TransferHandle,
    WriteChunk,
)
from lictor.registry.state.commands.format_hold import blocked_by_hold, held_format
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.snapshots import StateCopy
from lictor.registry.state.store import ONLY, State
from lictor.runtime.interfaces import Runtime, uuid4
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .archive import Meta, Peer
from .former_ids import FormerIDs, former_ids, merged
from .losses import (
    DELETED_TOKENS,
    FORMER_HOSTS,
    ForeignSnapshot,
    LeftOut,
    LossNotAccepted,
    counted,
    mismatch,
    other_cluster,
    report_of,
)
from .ownership import is_same_cluster, saved_at_ms
from .restore import Upload, log_losses
from .save import Cluster, Export
from .user_data import user_data

log = structlog.get_logger("snapshot")

MAX_INFLIGHT_PARTS: Final = 4
"""Parts of a restore that may be proposed and not yet applied."""

MAX_OPEN: Final = 8
"""Concurrent transfers over RPC."""

IDLE_TIMEOUT: Final = 60.0
"""Seconds after which an idle transfer is closed."""


class Snapshots:
    """The snapshot service of one server."""

    def __init__(
        self,
        *,
        node: Node,
        machine: FSM,
        runtime: Runtime,
        freshen: Callable[[], Awaitable[None]],
        propose: Callable[[AnyCommand, Origin], Awaitable[object]],
        directory: Path | None,
        older_servers: Callable[[], Mapping[str, int]] = dict,
        datacenter: str = "",
    ) -> None:
        """``freshen`` waits until the state has every write acknowledged so far.

        ``propose`` replicates a command, on the leader only; ``directory`` holds scratch files.
        ``older_servers`` gives their format versions by name.
        """
        self._node = node
        self._datacenter = datacenter
        self._machine = machine
        self._runtime = runtime
        self._freshen = freshen
        self._propose = propose
        self._directory = directory
        self._older_servers = older_servers
        self.is_restoring = False
        self.recovered_from: FormerIDs = {}
        """The IDs before this server's recoveries, which the state may not have recorded yet."""
        self._open: dict[int, tuple[Export | Upload, float]] = {}
        self._next = 0
        self._watches = TaskSet()

    async def close(self) -> None:
        """Close all open transfers."""
        for watch in self._watches:
            watch.cancel()
        for number in tuple(self._open):
            await self._close(number)

    # -- saving -----------------------------------------------------------------------------------

    async def export(self, *, without_keys: bool = False) -> Export:
        """An archive of this server's state at this moment.

        It is built in memory if the disk is full, when a backup is needed most.

        Raises:
            Refused: Consul has the keys, and the caller does not accept one ``without_keys``.
        """
        if consul_owns(self._machine.state) and not without_keys:
            raise Refused(
                "Consul owns the keys until `lictor migrate finish`, so a snapshot would lack "
                "them; save one at Consul's servers"
            )
        try:
            return await self._export(in_memory=False)
        except OSError as error:
            if error.errno in {errno.ENOSPC, errno.EDQUOT}:
                return await self._export(in_memory=True)
            raise RegistryError(f"the snapshot was not saved: {error.strerror or error}") from error

    def cluster(self) -> Cluster:
        """What an archive that is saved now says of the cluster."""
        node = self._node
        configuration = node.configuration
        peers = tuple(
            Peer(
                suffrage=0 if member in configuration.voters else 1,
                id=f"{member:016x}",
                address=node.address_of(member) or "",
            )
            for member in configuration.members
        )
        cluster_id = f"{node.cluster_id:016x}" if node.cluster_id else ""
        former = merged(former_ids(self._machine.state.seeds.rows.get(ONLY)), self.recovered_from)
        return Cluster(node.term, peers, self._datacenter, cluster_id, former)

    async def _export(self, *, in_memory: bool) -> Export:
        node = self._node
        export = Export(
            StateCopy(self._machine.state, with_staged=False),
            self.cluster(),
            self._runtime,
            directory=self._directory,
            known_leader=node.leader_id is not None,
            last_contact=node.last_contact(),
        )
        try:
            await export.prepare(in_memory=in_memory)
        except BaseException:
            await export.close()
            raise
        return export

    async def export_as_leader(self, *, without_keys: bool = False) -> Export:
        """An archive that has every write acknowledged so far.

        Raises:
            NotLeader: this server is not the leader.
        """
        if not self._node.is_leader:
            raise NotLeader(self._node.leader_id)
        await self._freshen()
        return await self.export(without_keys=without_keys)

    # -- restoring --------------------------------------------------------------------------------

    def upload(self) -> Upload:
        """Start an upload for a restore."""
        return Upload(self._runtime, directory=self._directory)

    async def refusal(self, meta: Meta) -> str:
        """Why the snapshot may not replace the state without the operator's consent, or empty.

        Another datacenter's snapshot has a flag of its own, which the receiving agent has checked.
        """
        cluster = self.cluster()
        if is_same_cluster(meta, cluster.identity) or mismatch(meta.datacenter, self._datacenter):
            return ""
        await self._freshen()
        found = user_data(self._machine.state)
        return other_cluster(meta.cluster_id, cluster.id, found) if found else ""

    async def restore(
        self, upload: Upload, origin: Origin, *, consent: Consent = NO_CONSENT
    ) -> LeftOut:
        """Validate the upload and replace every server's state with it; return what was skipped.

        Raises:
            NotLeader: this server is not the leader; nothing was changed.
            ForeignSnapshot: it would replace what users wrote with the data of another cluster.
            RegistryError: the archive is invalid or could widen access, or leadership was lost.
        """
        if not self._node.is_leader:
            raise NotLeader(self._node.leader_id)
        if self.is_restoring:
            raise Overloaded("the snapshot was not restored: another restore is under way")
        self.is_restoring = True
        try:
            meta = await upload.check()
            # agents convert a Consul snapshot, and ask about the losses, before they send it
            report = report_of(upload.losses, upload.differences, accept_loss=False)
            if report.refused:
                raise LossNotAccepted(report.findings, advice="Restore it through the HTTP API.")
            if not consent.other_cluster and (reason := await self.refusal(meta)):
                raise ForeignSnapshot(reason)
            former = self._former_ids_after(upload, is_copy=consent.other_cluster)
            is_own = bool(meta.cluster_id) and is_same_cluster(meta, self.cluster().identity)
            keeps_deletions = is_own and not consent.revived_tokens
            await self._replicate(upload, origin, former, keeps_deletions=keeps_deletions)
        finally:
            self.is_restoring = False
        log_losses(report.losses)
        log.info("restored a snapshot", snapshot=meta.id, index=meta.index, size_bytes=meta.size)
        left_out = counted(report.losses)
        if missing := len(upload.hosts - self._machine.state.hosts.rows.keys()):
            left_out[FORMER_HOSTS] = missing
        if deleted := self._count_deleted_tokens(upload):
            left_out[DELETED_TOKENS] = deleted
        return left_out

    def _count_deleted_tokens(self, upload: Upload) -> int:
        """The snapshot's unexpired tokens that the restore has left out, except those of hosts."""
        state = self._machine.state
        return sum(
            token.accessor_id not in state.tokens.rows
            and token.accessor_id not in upload.host_accessors
            and not 0 < token.expires_at <= state.time
            for token in upload.tokens
        )

    async def restore_state(self, state: State, origin: Origin) -> None:
        """:meth:`restore` of a ``state`` that this server has built."""
        export = Export(
            StateCopy(state),
            self.cluster(),
            self._runtime,
            directory=self._directory,
            known_leader=True,
            last_contact=0.0,
        )
        upload = self.upload()
        try:
            await export.prepare(in_memory=True)
            while chunk := await export.next():
                await upload.feed(chunk)
            await self.restore(upload, origin)
        finally:
            await export.close()
            await upload.close()

    def _former_ids_after(self, upload: Upload, *, is_copy: bool) -> FormerIDs:
        """A rebuilt cluster succeeds the snapshot's. A copy of another cluster's data does not."""
        cluster, meta = self.cluster(), upload.meta
        is_rebuild = not is_same_cluster(meta, cluster.identity)
        if is_copy or not is_rebuild or not meta.cluster_id or meta.datacenter != self._datacenter:
            return cluster.former_ids
        now_ms = max(int(self._runtime.clock.wall() * 1000), saved_at_ms(meta))
        inherited = merged(former_ids(upload.seeds), meta.former_cluster_ids)
        return merged(cluster.former_ids, inherited, {meta.cluster_id: now_ms})

    async def _replicate(
        self, upload: Upload, origin: Origin, former: FormerIDs, *, keeps_deletions: bool
    ) -> None:
        if 0 < (held := held_format(self._machine.state)) < upload.format_version:
            raise blocked_by_hold("this snapshot", needs=upload.format_version, held=held)
        needed = max(upload.format_version, self._machine.state.seeds.since if former else 1)
        older = [name for name, has in self._older_servers().items() if has < needed]
        if older:
            names = ", ".join(sorted(older))
            raise Refused(
                f"this snapshot cannot be restored until {names} is upgraded",
                code=ErrorCode.UPGRADE_INCOMPLETE,
            )
        id_ = uuid4(self._runtime.rng)
        begin = BeginRestore(
            id_, upload.has_history, snapshot_with_intermediate=upload.has_intermediate
        )
        await self._propose(begin, origin)
        under_way: deque[asyncio.Task[object]] = deque()
        count = 0
        try:
            async for part in upload.parts(self._machine.state, former):
                command = StageRestore(id_, count, part)
                under_way.append(asyncio.ensure_future(self._propose(command, origin)))
                count += 1
                if len(under_way) >= MAX_INFLIGHT_PARTS:
                    await under_way.popleft()
            while under_way:
                await under_way.popleft()
            complete = CompleteRestore(
                id_,
                count,
                recovers_hosts=True,
                requested_by=origin.accessor,
                keeps_deletions=keeps_deletions,
                has_former_id=upload.meta.cluster_id != self.cluster().id,
            )
            await self._propose(complete, origin)
        except BaseException:  # also if the caller has disconnected
            await cancel_and_wait(*under_way)
            await self._forget(id_)
            raise

    async def _forget(self, id_: str) -> None:
        try:
            await self._propose(AbandonRestore(id_), Origin())
        except (RegistryError, NotLeader) as error:
            # the next leader abandons it after its election
            log.warning("failed to abandon snapshot restore", error=str(error))

    async def abandon_unfinished(self) -> None:
        """On a new leader, discard a restore that the previous leader did not finish."""
        if self._machine.state.staged is not None:
            await self._forget("")

    # -- RPC calls --------------------------------------------------------------------------------

    async def handle(self, call: SnapshotCall) -> object:
        """Handle one RPC call.

        Raises:
            NotLeader: the call must go to the leader.
            RegistryError: it failed.
        """
        if isinstance(call, OpenSnapshot):
            self._check_capacity()
            export = await (self.export() if call.stale else self.export_as_leader())
            number = self._keep(export)
            return TransferHandle(number, export.index, export.known_leader, export.last_contact)
        if isinstance(call, OpenRestore):
            if not self._node.is_leader:
                raise NotLeader(self._node.leader_id)
            self._check_capacity()
            return TransferHandle(self._keep(self.upload()))
        found = self._open.get(call.number, (None, 0.0))[0]
        if isinstance(call, AbortTransfer):
            await self._close(call.number)
            return True
        if isinstance(call, ReadChunk) and isinstance(found, Export):
            self._touch(call.number, found)
            return await found.next()
        if isinstance(call, WriteChunk) and isinstance(found, Upload):
            self._touch(call.number, found)
            await found.feed(call.piece)
            return True
        if isinstance(call, FinishRestore) and isinstance(found, Upload):
            del self._open[call.number]  # a restore may take long without being idle
            try:
                return await self.restore(found, call.origin, consent=call.consent)
            finally:
                await found.close()
        raise NotFound("the snapshot transfer is no longer open")

    def _check_capacity(self) -> None:
        if len(self._open) >= MAX_OPEN:
            raise Overloaded("too many snapshots are being sent")

    def _keep(self, transfer: Export | Upload) -> int:
        self._next += 1
        self._touch(self._next, transfer)
        self._watches.start(self._watch(self._next))
        return self._next

    async def _watch(self, number: int) -> None:
        """Close an idle transfer, which uses as much disk space as the state."""
        clock = self._runtime.clock
        while number in self._open:
            left = self._open[number][1] + IDLE_TIMEOUT - clock.now()
            if left > 0:
                await clock.sleep(left)
            else:
                await self._close(number)

    def _touch(self, number: int, transfer: Export | Upload) -> None:
        self._open[number] = (transfer, self._runtime.clock.now())

    async def _close(self, number: int) -> None:
        transfer, _ = self._open.pop(number, (None, 0.0))
        if transfer is not None:
            await transfer.close()

"""The snapshot service: interrupted and idle transfers, and a full disk."""

import asyncio
import tarfile
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace

from support.catalog import Log
from support.scenarios import run_by

from lictor.raft.membership import Configuration
from lictor.raft.simulation.world import SimulatedDisk, World
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.cluster import AbandonRestore
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.rpc.protocol import FinishRestore, OpenRestore, OpenSnapshot, WriteChunk
from lictor.registry.snapshots.service import IDLE_TIMEOUT, Snapshots


class Leader(Log):
    """A server that leads, and takes ``pause`` seconds over each command."""

    def __init__(self, runtime):
        super().__init__()
        self.pause = 0.0
        self.snapshots = Snapshots(
            node=SimpleNamespace(
                cluster_id=1,
                is_leader=True,
                leader_id=1,
                term=1,
                configuration=Configuration(voters=(1,)),
                address_of=lambda _: "",
                last_contact=lambda: 0.0,
            ),
            machine=self.machine,
            runtime=runtime,
            freshen=lambda: asyncio.sleep(0),
            propose=self.propose,
            directory=None,
        )

    async def propose(self, command, origin):
        if not isinstance(command, AbandonRestore):
            await asyncio.sleep(self.pause)
        return self.do(command, origin)

    async def archive(self):
        for number in range(8):
            await self.propose(SetKey(f"k{number}", bytes(200_000)), SERVER)
        export = await self.snapshots.export()
        chunks = []
        while chunk := await export.next():
            chunks.append(chunk)
        await export.close()
        return chunks


def play(story):
    with World(seed=1) as world:
        return world.run(story(Leader(world.host("a").runtime)))


@run_by(play)
async def test_an_interrupted_restore_is_abandoned(leader):
    """After the caller disconnects, staged parts must not stay in every server's memory."""
    upload = leader.snapshots.upload()
    for chunk in await leader.archive():
        await upload.feed(chunk)
    leader.pause = 1.0
    restoring = asyncio.ensure_future(leader.snapshots.restore(upload, SERVER))
    await asyncio.sleep(2.5)
    assert leader.machine.state.staged is not None
    restoring.cancel()
    await asyncio.gather(restoring, return_exceptions=True)
    await asyncio.sleep(10.0)
    assert leader.machine.state.staged is None
    await upload.close()


@run_by(play)
async def test_a_long_restore_is_not_closed_as_idle(leader):
    chunks = await leader.archive()
    number = (await leader.snapshots.handle(OpenRestore())).number
    for chunk in chunks:
        await leader.snapshots.handle(WriteChunk(number, chunk))
    leader.pause = IDLE_TIMEOUT
    finishing = asyncio.ensure_future(leader.snapshots.handle(FinishRestore(number, SERVER)))
    await asyncio.sleep(IDLE_TIMEOUT + 1.0)
    await leader.snapshots.handle(OpenSnapshot(stale=True))
    assert await finishing == {}
    assert leader.machine.state.restored_at
    await leader.snapshots.close()


@run_by(play)
async def test_an_idle_export_is_removed_from_disk(leader):
    await leader.snapshots.handle(OpenSnapshot(stale=True))
    await asyncio.sleep(2 * IDLE_TIMEOUT)
    assert not leader.snapshots._open
    await leader.snapshots.close()


def test_a_snapshot_is_made_in_memory_when_the_disk_is_full(monkeypatch):
    def on_full_disk(disk, directory):
        return Path("/dev/full").open("r+b")

    def state_in_archive():
        with tarfile.open(fileobj=BytesIO(b"".join(play(Leader.archive)))) as archive:
            return archive.extractfile("state.bin").read()

    expected = state_in_archive()
    monkeypatch.setattr(SimulatedDisk, "scratch", on_full_disk)
    assert state_in_archive() == expected

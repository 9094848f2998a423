"""Snapshot uploads are validated completely before they reach the log."""

import asyncio

import pytest
from support.catalog import Log
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.commands.mesh import SetIntention
from lictor.registry.model.records import SourceIntention
from lictor.registry.snapshots.restore import PART_BYTES, Upload
from lictor.registry.snapshots.save import Cluster, Export
from lictor.registry.state.snapshots import StateCopy
from lictor.registry.state.store import State


def filled(keys, size):
    log = Log()
    log.commit(*(SetKey(f"k{number}", b"v" * size) for number in range(1, keys + 1)))
    return log.state


def play(story):
    with World(seed=1) as world:
        world.run(story(world.host("a")))


async def archived(host, state):
    export = Export(
        StateCopy(state),
        Cluster(3, ()),
        host.runtime,
        directory=None,
        known_leader=True,
        last_contact=0.0,
    )
    await export.prepare()
    chunks = []
    while chunk := await export.next():
        chunks.append(chunk)
    await export.close()
    return b"".join(chunks)


async def sent(host, archive, *, size=1000, **limits):
    upload = Upload(host.runtime, directory=None, **limits)
    for start in range(0, len(archive), size):
        await upload.feed(archive[start : start + size])
    return upload


@pytest.mark.parametrize(("keys", "size"), [(3, 1), (2000, 10), (30, 60_000), (3, 500_000)])
@run_by(play)
async def test_an_export_is_imported_in_small_parts(host, *, keys, size):
    state = filled(keys, size)
    upload = await sent(host, await archived(host, state), size=7777)
    meta = await upload.check()
    assert (meta.index, meta.term) == (keys, 3)
    parts = [part async for part in upload.parts()]
    assert max(map(len, parts)) <= PART_BYTES
    assert State.restored(parts).kv.rows == state.kv.rows
    await upload.close()
    await upload.close()


@run_by(play)
async def test_a_record_that_many_writes_have_made_long_is_imported_in_several_parts(host):
    """Each rule is a command, and all rules of one destination are one record."""
    machine = FSM()
    for number in range(4):
        rule = SourceIntention(
            name=f"{number}{'x' * 700_000}", action="allow", precedence=9, type="consul"
        )
        machine.apply([(number + 1, encode(Entry(0, SERVER, SetIntention("web", rule))))])
    upload = await sent(host, await archived(host, machine.state), size=100_000)
    await upload.check()
    parts = [part async for part in upload.parts()]
    assert max(map(len, parts)) <= PART_BYTES
    assert State.restored(parts).intentions.rows == machine.state.intentions.rows
    await upload.close()


@run_by(play)
async def test_more_than_the_limit_is_refused_before_it_is_stored(host):
    archive = await archived(host, filled(100, 1000))
    with pytest.raises(Refused, match="at most 5000 are read"):
        await sent(host, archive, limit=5000)


@run_by(play)
async def test_a_disk_error_is_reported(host):
    archive = await archived(host, filled(1, 1))

    def full(directory):
        raise OSError(28, "No space left on device")

    host.disk.scratch = full
    with pytest.raises(RegistryError, match="No space left on device"):
        await sent(host, archive)
    export = Export(
        StateCopy(State()), Cluster(1, ()), host.runtime,
        directory=None, known_leader=True, last_contact=0.0,
    )  # fmt: skip
    with pytest.raises(OSError, match="No space left"):
        await export.prepare()
    await export.close()


@run_by(play)
async def test_exports_interleave_and_can_be_closed_at_any_time(host):
    state = filled(500, 1000)
    first, second = await asyncio.gather(archived(host, state), archived(host, state))
    assert first == second
    export = Export(
        StateCopy(state), Cluster(1, ()), host.runtime,
        directory=None, known_leader=True, last_contact=0.0,
    )  # fmt: skip
    await export.prepare()
    await export.next()
    await export.close()
    assert await export.next() == b""

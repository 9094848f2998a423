import asyncio
import errno
import threading

import pytest
from prometheus_client import CollectorRegistry
from support.polling import until
from support.state_machines import entries, make_node

from lictor.raft.core.raft import Ready
from lictor.raft.membership import Configuration
from lictor.raft.messages import (
    AppendEntries,
    EntryKind,
    HardState,
    Heartbeat,
    InstallSnapshot,
    SnapshotHeader,
    make_entry,
)
from lictor.raft.node.log_writer import COMMIT_LAG, LogWriter
from lictor.raft.node.metrics import RaftMetrics
from lictor.raft.storage.memory import MemoryStorage
from lictor.runtime.system import system_runtime


def ready(entries):
    return Ready(
        hard=None,
        entries=entries,
        snapshot=None,
        committed=[],
        messages=[],
        after_persist=[],
        must_sync=True,
        soft=None,
    )


@pytest.fixture
def written():
    """Write what is given, one after the other; what the disk says of term, vote and commit."""
    storage = MemoryStorage()
    storage.open(new_node_id=1)
    runtime = system_runtime()
    metrics = RaftMetrics(CollectorRegistry())
    writing = LogWriter(storage, runtime.disk, runtime.clock, metrics, on_full=pytest.fail)

    def written(*writes):
        async def go():
            for hard, kind in writes:
                last = storage.open(new_node_id=1).entries[-1:]
                index = last[0].index + 1 if last else 1
                writing.begin(ready([make_entry(index, hard.term, kind, b"")]), hard, lambda: None)
                await writing.finish()

        asyncio.run(go())
        return storage.open(new_node_id=1).hard, writing.waiting

    return written


def test_a_commit_index_alone_is_deferred(written):
    first, later = HardState(1, 1, 0), HardState(1, 1, 1)
    assert written((first, EntryKind.EMPTY), (later, EntryKind.COMMAND)) == (first, later)


def test_a_commit_index_does_not_wait_for_ever(written):
    first, later = HardState(1, 1, 0), HardState(1, 1, COMMIT_LAG)
    assert written((first, EntryKind.EMPTY), (later, EntryKind.COMMAND)) == (later, None)


@pytest.mark.parametrize("later", [HardState(2, 1, 0), HardState(1, 2, 0)])
def test_term_and_vote_go_with_the_entries(written, later):
    first = HardState(1, 1, 0)
    assert written((first, EntryKind.EMPTY), (later, EntryKind.COMMAND)) == (later, None)


def test_a_membership_change_is_written_with_the_preceding_commit_index(written):
    first, later = HardState(1, 1, 0), HardState(1, 1, 1)
    assert written((first, EntryKind.CHANGE), (later, EntryKind.CHANGE)) == (later, None)


def test_deferred_state_is_written_on_close():
    storage = MemoryStorage()

    async def live():
        node = make_node(storage)
        await node.start()
        for _ in range(5):
            await node.propose(b"x")
        await node.close()

    asyncio.run(live())
    recovered = storage.open(new_node_id=1)
    assert recovered.hard.commit == recovered.entries[-1].index


async def test_the_commit_index_is_not_noted_for_entries_that_found_no_space():
    """Else what they should have replaced would count as committed after a restart."""

    def check_space(size):
        if size > 100:
            raise OSError(errno.ENOSPC, "no space left on device")
        return 100

    storage = MemoryStorage(inline=False, check_space=check_space)
    storage.open(new_node_id=1)
    storage.bootstrap(Configuration(voters=(1, 2, 3)))
    storage.save(None, entries(2, [1]))
    node = make_node(storage)
    await node.start()
    node.step([Heartbeat(2, 1, term=2, commit=1, round=1)])
    await until(lambda: storage.durable[0].term == 2)
    node.step([AppendEntries(2, 1, 2, 1, 1, 2, tuple(entries(2, [2], data=bytes(100))))])
    await until(lambda: node.lacks_space)
    await node.close()
    recovered = storage.open(new_node_id=1)
    assert [entry.term for entry in recovered.entries] == [1]
    assert recovered.hard == HardState(term=2, vote=0, commit=1)


class NullTransport:
    """A transport to nobody."""

    def attach(self, receiver):
        pass

    def send(self, messages):
        pass

    async def close(self):
        pass


async def test_no_snapshot_is_taken_while_another_is_installed():
    """The end of a long write makes one due, but the log that it was for is gone."""
    begun, gate = threading.Event(), threading.Event()

    def check_space(size):
        if size > 100:
            begun.set()
            gate.wait()
        return 2**40 - size

    storage = MemoryStorage(inline=False, check_space=check_space)
    storage.open(new_node_id=1)
    configuration = Configuration(voters=(1, 2, 3))
    storage.bootstrap(configuration)
    node = make_node(storage, transport=NullTransport(), snapshot_threshold=4)
    await node.start()
    node.step([Heartbeat(2, 1, term=2, commit=1, round=1)])
    await until(lambda: storage.durable[0].term == 2)
    node.step([AppendEntries(2, 1, 2, 1, 1, 6, tuple(entries(2, [2] * 5)))])
    await until(begun.is_set)
    node.step([InstallSnapshot(2, 1, 2, SnapshotHeader(500, 2, configuration))])
    await until(lambda: node.commit_index == 500)
    gate.set()
    await until(lambda: node.applied_index == 500 or node.failed.done())
    assert not node.failed.done()
    await node.close()

"""A command that takes seconds to apply runs beside the loop, and costs no election."""

import asyncio
import threading
from dataclasses import replace

import pytest
from support.scenarios import in_world
from support.state_machines import Ledger

from lictor.raft.config import RaftConfig
from lictor.raft.errors import NotLeader
from lictor.raft.membership import Change, ChangeKind, ChangeSet
from lictor.raft.node.node import Node
from lictor.raft.transport.handshake import Handshake
from lictor.raft.transport.tcp import PeerTransport
from lictor.runtime import offload as runtime_offload
from lictor.runtime.system import system_runtime

LONG = 12.0
"""Virtual seconds that an offloaded command takes."""

offload = system_runtime().offload


class IncrementalLedger(Ledger):
    """Applies two commands per call, and offloads those that start with ``long``."""

    def apply_some(self, entries):
        if entries and entries[0][1].startswith(b"long"):
            return lambda _pause: lambda: self.apply(entries[:1])[0]
        is_next_long = len(entries) > 1 and entries[1][1].startswith(b"long")
        return self.apply(entries[: 1 if is_next_long else 2])


async def slowly(action):
    await asyncio.sleep(LONG)
    return action(lambda: None)


async def three(world):
    nodes, ledgers = [], []
    for name in ("n1", "n2", "n3"):
        host = world.host(name)
        address = f"{host.address}:8300"
        handshake = Handshake(purpose="raft", cluster="test", rng=host.runtime.rng)
        transport = PeerTransport(host.runtime, greeter=handshake, address=address)
        ledgers.append(IncrementalLedger())
        node = Node(
            config=RaftConfig(bootstrap=not nodes, address=address),
            runtime=replace(host.runtime, offload=slowly),
            storage=host.disk.storage(),
            machine=ledgers[-1],
            transport=transport,
        )
        await host.spawn(transport.serve("0.0.0.0", 8300))
        await host.spawn(node.start())
        if nodes:
            nodes[0].introduce(node.node_id, address)
            change = Change(ChangeKind.ADD_VOTER, node.node_id, address)
            await nodes[0].propose_change(ChangeSet((change,)))
        nodes.append(node)
    return nodes, ledgers


@pytest.mark.parametrize("seed", range(3))
@in_world()
async def test_the_term_stays_and_commands_keep_their_order(world, *, seed):
    nodes, ledgers = await three(world)
    await asyncio.sleep(1.0)
    leader, term = nodes[0], nodes[0].term
    commands = [b"a", b"b", b"c", b"long1", b"d", b"long2", b"long3", b"e"]
    proposed = [leader.propose(command) for command in commands]
    await asyncio.sleep(LONG / 2)
    assert [future.done() for future in proposed] == [True] * 3 + [False] * 5
    assert not leader.has_lease(), "a follower may have applied the command already"
    commands.append(b"f")
    proposed.append(leader.propose(b"f"))
    with pytest.raises(NotLeader):  # it outlasts the read's timeout
        await leader.read_index(by_lease=True)
    indexes = await asyncio.gather(*proposed)
    await asyncio.sleep(3 * LONG)
    assert [node.term for node in nodes] == [term] * 3
    assert leader.has_lease()
    for ledger in ledgers:
        assert ledger.commands == list(zip(indexes, commands, strict=True))


async def test_an_offloaded_computation_waits_for_the_loop_at_its_pauses(monkeypatch):
    monkeypatch.setattr(runtime_offload, "TIME_SLICE", 0.0)
    loop, events = asyncio.get_running_loop(), []

    def compute(pause):
        for step in range(3):
            loop.call_soon_threadsafe(events.append, "loop")
            pause()
            events.append(step)
        return threading.get_ident()

    assert await offload(compute) != threading.get_ident()
    assert events == ["loop", 0, "loop", 1, "loop", 2]


async def test_an_offloaded_error_is_raised_to_the_awaiter():
    with pytest.raises(ZeroDivisionError):
        await offload(lambda _: 1 / 0)


async def test_an_offloaded_computation_stops_when_cancelled():
    loop, started, ended = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()

    def compute(pause):
        loop.call_soon_threadsafe(started.set)
        try:
            for _ in range(10**9):
                pause()
        finally:
            loop.call_soon_threadsafe(ended.set)

    task = asyncio.ensure_future(offload(compute))
    await started.wait()
    task.cancel()
    await ended.wait()
    assert task.cancelled()

"""A cluster of Raft nodes in a simulated world."""

import asyncio
from functools import partial

from lictor.raft.config import RaftConfig
from lictor.raft.errors import RaftError
from lictor.raft.membership import Change, ChangeKind, ChangeSet
from lictor.raft.node.node import Node
from lictor.raft.simulation.world import World
from lictor.raft.transport.handshake import RAFT_VERSIONS, Handshake, Versions
from lictor.raft.transport.tcp import PeerTransport
from support.scenarios import run_by
from support.state_machines import Ledger

PORT = 8300


class StaticKeyring:
    """Gossip keys."""

    def __init__(self, *keys):
        self.keys = keys


class RaftGroup:
    """Servers on hosts ``n1``, ``n2``, ...; the first one bootstraps, the others are added."""

    def __init__(self, world, **config):
        self.world = world
        self.config = config
        self.versions: dict[str, Versions] = {}
        self.keys = None
        self.nodes: dict[str, Node] = {}
        self.ledgers: dict[str, Ledger] = {}
        self.acknowledged: list[bytes] = []
        self.acknowledged_index = 0

    async def start(self, name, *, transport=PeerTransport):
        host = self.world.host(name)
        address = f"{host.address}:{PORT}"
        transport = transport(
            host.runtime,
            greeter=Handshake(
                purpose="raft",
                cluster="test",
                rng=host.runtime.rng,
                keys=self.keys,
                versions=self.versions.get(name, RAFT_VERSIONS),
            ),
            address=address,
        )
        self.ledgers[name] = Ledger()
        node = self.nodes[name] = Node(
            config=RaftConfig(**{"bootstrap": name == "n1", "address": address, **self.config}),
            runtime=host.runtime,
            storage=host.disk.storage(),
            machine=self.ledgers[name],
            transport=transport,
        )

        async def begin():
            await transport.serve("0.0.0.0", PORT)
            await node.start()

        await host.spawn(begin())
        return node

    async def form(self, count):
        await self.start("n1")
        for number in range(2, count + 1):
            name = f"n{number}"
            node = await self.start(name)
            address = f"{self.world.host(name).address}:{PORT}"
            await self.change(ChangeKind.ADD_VOTER, node.node_id, address)
        await self.settle()

    async def change(self, kind, member, address=""):
        leader = self.leader()
        leader.introduce(member, address)
        return await leader.propose_change(ChangeSet((Change(kind, member, address),)))

    def crash(self, *names):
        for name in names:
            self.world.crash(name)
            self.nodes.pop(name, None)
            self.ledgers.pop(name, None)

    def storage(self, name):
        return self.world.host(name).disk.storage()

    def leader(self):
        leaders = [node for node in self.nodes.values() if node.is_leader]
        return max(leaders, key=lambda node: node.term, default=None)

    async def led(self, *, without=(), limit=20.0):
        """The leader, as soon as there is one among those that are not in ``without``."""
        until = self.world.now + limit
        while self.world.now < until:
            leader = self.leader()
            if leader is not None and leader not in [self.nodes[name] for name in without]:
                return leader
            await asyncio.sleep(0.01)
        raise AssertionError(f"no leader after {limit} s")

    async def write(self, data):
        """Propose until it is acknowledged; each attempt has its own command."""
        for attempt in range(1_000):
            command = b"%s.%d" % (data, attempt)
            try:
                leader = await self.led()
                index = await asyncio.wait_for(leader.propose(command), 5.0)
            except RaftError, TimeoutError:
                await asyncio.sleep(0.05)
            else:
                self.acknowledged.append(command)
                self.acknowledged_index = max(self.acknowledged_index, index)
                return
        raise AssertionError("it was never acknowledged")

    async def watch_reads(self):
        """At every instant at most one lease, and no read that is older than what was promised."""
        while True:
            await asyncio.sleep(0.002)
            holders = [node for node in self.nodes.values() if node.has_lease()]
            assert len(holders) <= 1, "two leases at once"
            for node in holders:
                assert node.applied_index >= self.acknowledged_index, "a stale lease read"

    async def read(self, rng):
        """A linearizable read anywhere."""
        promised = self.acknowledged_index
        try:
            node = rng.choice(list(self.nodes.values()))
            index = await asyncio.wait_for(node.read_index(), 10.0)
        except RaftError, TimeoutError:
            return  # a member that crashed answers nobody
        assert index >= promised, "a stale read"

    async def settle(self, limit=30.0):
        """Let everybody apply the same."""
        until = self.world.now + limit
        while self.world.now < until:
            indexes = {node.applied_index for node in self.nodes.values()}
            leader = self.leader()
            if len(indexes) == 1 and leader and indexes == {leader.last_index}:
                return
            await asyncio.sleep(0.05)
        raise AssertionError({name: node.applied_index for name, node in self.nodes.items()})

    def check(self):
        ledgers = [ledger.commands for ledger in self.ledgers.values()]
        assert all(commands == ledgers[0] for commands in ledgers)
        applied = [data for _, data in ledgers[0]]
        assert len(applied) == len(set(applied))
        assert set(self.acknowledged) <= set(applied)


def run_group(scenario, *, seed, members=3, drift=0.0, **config):
    with World(seed=seed) as world:
        for number in range(1, members + 1):  # clocks that run fast and slow, from anywhere
            rate = 1.0 + drift * (number % 3 - 1)
            world.host(f"n{number}", skew=100.0 * number, rate=rate)
        cluster = RaftGroup(world, **config)

        async def play():
            await cluster.form(members)
            await scenario(cluster, world)

        world.run(play())
        return world.digest


with_raft_group = partial(run_by, run_group)
"""The test receives a formed ``RaftGroup`` and its world."""

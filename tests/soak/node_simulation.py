"""Node simulation: a cluster of shipped members under random faults, from one seed.

Clients read and write all the time, through whatever member they like. When the weather clears
there must be a leader soon, everybody must hold the same, and what the clients saw must have been
possible one operation at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any

import msgspec

from lictor.raft.config import RaftConfig
from lictor.raft.errors import OutcomeUnknown, RaftError, StorageError
from lictor.raft.membership import Change, ChangeKind, ChangeSet, Configuration
from lictor.raft.node.node import Node
from lictor.raft.simulation.linearizability import Act, Operation
from lictor.raft.simulation.world import Host, World
from lictor.raft.storage.memory import PLENTY_BYTES
from lictor.raft.transport.handshake import Handshake
from soak.invariants import Broken, InvariantChecker, WatchedTransport, hold
from soak.registers import Command, Registers
from soak.simulation import (
    CALM,
    KEYS_CHANGE_EVERY,
    Story,
    check_history,
    forget,
    inject_faults,
    limit_links,
    pause_host,
    vanish_host,
)

PORT = 8300
CLIENTS = 8
KEYS = 5
SECONDS = 20.0
"""How long faults are injected, in virtual time."""
TIMEOUT = 2.0
"""A client waits so long for an answer."""
BIG_ENOUGH = 64 * 1024 * 1024 + 100_000
"""Bytes left on a disk that is almost full: just enough that the node does not see it coming."""


class NodeSimulation:
    """The members, clients and faults of one run."""

    def __init__(self, world: World, seed: int, seconds: float) -> None:
        self.world = world
        self.seconds = seconds
        self.rng = Random(f"storm {seed}")  # recorded seeds depend on this label
        self.size = self.rng.choice((3, 3, 4, 5))
        self.checker = InvariantChecker()
        self.story = Story(seed, self.size)
        self.names = [f"n{number}" for number in range(1, self.size + 3)]
        self.founders = self.names[: self.size]
        self.nodes: dict[str, Node] = {}
        self.machines: dict[str, Registers] = {}
        self.ids: dict[str, int] = {}
        self.reviving = {name: asyncio.Lock() for name in self.names}
        self.hurt: set[str] = set()
        """Whose disk was made to fail: its member may end."""
        self.damaged: str | None = None
        """The member whose log was damaged last."""
        self.changes = 0
        """Membership changes that are being proposed."""
        self.history: list[Operation] = []
        self.is_over = False
        rng = self.rng
        self.config = RaftConfig(
            tick=0.05,
            heartbeat_ticks=rng.choice((2, 3)),
            election_ticks=10,
            snapshot_threshold=rng.choice((20, 60, 400)),
            trailing_logs=rng.choice((0, 10, 100)),
            max_append_entries=rng.choice((1, 8, 2_048)),
            max_inflight=rng.choice((2, 64)),
            read_timeout=3.0,
        )
        for number, name in enumerate(self.names):
            rate = rng.uniform(0.97, 1.03)
            world.host(name, skew=100.0 * number, rate=rate)

    # -- members -------------------------------------------------------------------------------

    def host(self, name: str) -> Host:
        return self.world.host(name)

    def address(self, name: str) -> str:
        return f"{self.host(name).address}:{PORT}"

    async def start(self, name: str) -> None:
        host = self.host(name)
        handshake = Handshake(purpose="raft", cluster="storm", rng=host.runtime.rng)
        transport = WatchedTransport(host.runtime, greeter=handshake, address=self.address(name))
        machine = Registers(lambda *what: self.checker.guarded(lambda: self.checker.applied(*what)))
        transport.storage = host.disk.storage()
        transport.checker = self.checker
        node = transport.node = Node(
            config=msgspec.structs.replace(self.config, address=self.address(name)),
            runtime=host.runtime,
            storage=transport.storage,
            machine=machine,
            transport=transport,
        )

        async def begin() -> None:
            await transport.serve("0.0.0.0", PORT)
            await node.start()

        await host.spawn(begin())
        self.nodes[name], self.machines[name], self.ids[name] = node, machine, node.node_id

    async def form(self) -> None:
        for name in self.names:
            await self.start(name)
        addresses = tuple(sorted((self.ids[name], self.address(name)) for name in self.founders))
        configuration = Configuration(tuple(member for member, _ in addresses), addresses=addresses)
        for name in self.founders:
            await self.nodes[name].bootstrap(configuration)
        await self.led()

    def leaders(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.is_leader]

    def leader(self) -> str | None:
        return max(self.leaders(), key=lambda name: self.nodes[name].term, default=None)

    async def led(self, *, limit: float = 20.0) -> str:
        until = self.world.now + limit
        while self.world.now < until:
            if (name := self.leader()) is not None:
                return name
            await asyncio.sleep(0.02)
        raise Broken(f"no leader in {limit} s of calm")

    # -- watching ------------------------------------------------------------------------------

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(0.01)
            self.checker.guarded(lambda: self.checker.look(self.nodes))
            if self.checker.broken is not None:
                raise self.checker.broken

    async def care(self) -> None:
        """Start again who has ended; only a disk that fails is a reason to end."""
        while True:
            await asyncio.sleep(0.2)
            for name, node in list(self.nodes.items()):
                if node.failed.done() and self.nodes.get(name) is node:
                    error = node.failed.result()
                    is_excused = isinstance(error, StorageError) and name in self.hurt
                    hold(is_excused, "a member ended without reason", name, repr(error))
                    self.story.faults["ended by its disk"] += 1
                    await self.revive(name, 0.5)

    def crash(self, name: str) -> None:
        self.nodes.pop(name, None)
        self.machines.pop(name, None)
        self.world.crash(name)

    async def revive(
        self, name: str, after: float, damage: Callable[[], None] = lambda: None
    ) -> None:
        """Crash it, if it lives, and start it ``after`` some seconds, on a disk that works."""
        async with self.reviving[name]:  # others may find it dead meanwhile
            self.crash(name)
            damage()
            await asyncio.sleep(after)
            disk = self.host(name).disk
            disk.failure, disk.failing_syncs, disk.capacity = None, 0, PLENTY_BYTES
            self.hurt.discard(name)
            await self.start(name)

    # -- clients -------------------------------------------------------------------------------

    async def live(self, client: int) -> None:
        rng = Random(f"client {self.story.seed} {client}")
        number = 0
        while not self.is_over:
            number += 1
            epoch = int(self.world.now / KEYS_CHANGE_EVERY)
            key = f"{epoch}.{rng.randrange(KEYS)}"
            draw = rng.random()
            if draw < 0.5:
                await self.read(rng, key)
            elif draw < 0.8:
                await self.change(rng, Command(key, f"{client}.{number}"))
            else:
                seen = [op.value for op in self.history[-20:] if op.key == key]
                expected = rng.choice(seen) if seen else None
                await self.change(rng, Command(key, f"{client}.{number}", True, expected))
            await asyncio.sleep(rng.uniform(0.01, 0.15))

    def choose(self, rng: Random) -> str | None:
        """A member: often one that takes itself for the leader."""
        leaders = self.leaders()
        chosen = leaders if leaders and rng.random() < 0.75 else sorted(self.nodes)
        return rng.choice(chosen) if chosen else None

    async def ask(self, name: str, work: Coroutine[Any, Any, object]) -> object:
        """What came of ``work`` on the host ``name``.

        Raises:
            OutcomeUnknown: nothing did in time, or the host crashed.
        """
        task = self.host(name).spawn(work)
        await asyncio.wait({task}, timeout=TIMEOUT)
        if not task.done() or task.cancelled():
            task.add_done_callback(forget)
            raise OutcomeUnknown("the client gave up")
        return task.result()

    async def change(self, rng: Random, command: Command) -> None:
        name = self.choose(rng)
        if name is None:
            return
        node = self.nodes[name]
        invoked = self.world.now

        async def propose() -> object:
            return await node.propose(msgspec.msgpack.encode(command))

        try:
            done = await self.ask(name, propose())
        except OutcomeUnknown:
            self.note(command, invoked, None)
        except RaftError:
            return  # refused: surely nothing happened
        else:
            self.note(command, invoked, self.world.now, swapped=done is True)

    def note(
        self, command: Command, invoked: float, returned: float | None, *, swapped: bool = True
    ) -> None:
        self.story.acknowledged += returned is not None
        self.history.append(
            Operation(
                key=command.key,
                act=Act.SWAP if command.swaps else Act.WRITE,
                value=command.value,
                expected=command.expected,
                swapped=swapped,
                invoked=invoked,
                returned=returned,
            )
        )

    async def read(self, rng: Random, key: str, *, name: str | None = None) -> bool:
        name = name or self.choose(rng)
        if name is None:
            return False
        node, machine = self.nodes[name], self.machines[name]
        invoked = self.world.now
        by_lease = rng.random() < 0.5

        async def look() -> str | None:
            if node.has_lease():
                self.story.lease_reads += 1
            else:
                await node.read_index(by_lease=by_lease)
            return machine.get(key)

        try:
            value = await self.ask(name, look())
        except RaftError:
            return False
        self.history.append(
            Operation(
                key=key,
                act=Act.READ,
                value=value,  # type: ignore[arg-type]
                invoked=invoked,
                returned=self.world.now,
            )
        )
        return True

    # -- weather -------------------------------------------------------------------------------

    def anybody(self, *, leading: float = 0.6) -> str | None:
        """A member to be struck: with chance ``leading`` one that leads."""
        leaders = self.leaders()
        if leaders and self.rng.random() < leading:
            return self.rng.choice(leaders)
        return self.rng.choice(sorted(self.nodes)) if self.nodes else None

    async def pull_the_plug(self) -> None:
        if (name := self.anybody()) is not None:
            await self.revive(name, self.rng.uniform(0.0, 3.0))

    async def black_out(self) -> None:
        """A majority, or everybody, loses power at once."""
        names = sorted(self.nodes)
        count = self.rng.randint(min(2, len(names)), len(names))
        struck = self.rng.sample(names, count)
        for name in struck:
            self.crash(name)
        for name in struck:
            await self.revive(name, self.rng.uniform(0.0, 1.0))

    async def pause(self) -> None:
        def seconds() -> float:
            return self.rng.choice((0.1, 0.5, 1.0, 3.0)) * self.rng.uniform(0.5, 1.5)

        if (name := self.anybody()) is not None:
            await pause_host(self.host(name), seconds)

    async def partition(self) -> None:
        names = sorted(self.names)
        self.rng.shuffle(names)
        cut = self.rng.randint(1, len(names) - 1)
        if self.rng.random() < 0.4 and (leader := self.leader()) is not None:
            self.world.partition([leader])
        else:
            self.world.partition(names[:cut], names[cut:])
        await asyncio.sleep(self.rng.uniform(0.2, 4.0))
        self.world.heal()

    async def one_way(self) -> None:
        for _ in range(self.rng.randint(1, 4)):
            self.world.cut(*self.rng.sample(self.names, 2))
        await asyncio.sleep(self.rng.uniform(0.2, 4.0))
        self.world.heal()

    async def slow_network(self) -> None:
        self.world.wire.latency = (0.01, self.rng.choice((0.05, 0.2)))
        await asyncio.sleep(self.rng.uniform(0.5, 3.0))
        self.world.wire.latency = CALM

    async def slow_links(self) -> None:
        async def write_large(size: int) -> None:
            key = f"{int(self.world.now / KEYS_CHANGE_EVERY)}.0"
            await self.change(self.rng, Command(key, f"at {self.world.now}", padding=bytes(size)))

        await limit_links(self, self.names, write_large)

    async def vanish(self) -> None:
        if (name := self.anybody()) is not None:
            await vanish_host(self, name)

    async def slow_disk(self) -> None:
        if (name := self.anybody()) is not None:
            disk = self.host(name).disk
            disk.delay = (0.01, self.rng.choice((0.1, 1.0)))
            await asyncio.sleep(self.rng.uniform(0.5, 4.0))
            disk.delay = (0.0001, 0.001)

    async def failing_disk(self) -> None:
        if (name := self.anybody()) is None:
            return
        self.hurt.add(name)
        disk = self.host(name).disk
        match self.rng.randrange(3):
            case 0:
                disk.failure = OSError(5, "input/output error")
            case 1:
                disk.failing_syncs = 1
            case _:
                disk.fill(free=self.rng.choice((0, 200, BIG_ENOUGH)))
        await asyncio.sleep(self.rng.uniform(0.2, 3.0))
        # a member that wrote meanwhile has ended, and is restarted; the others never noticed
        disk.failure, disk.failing_syncs, disk.capacity = None, 0, PLENTY_BYTES

    @property
    def is_repairing(self) -> bool:
        """Whether a damaged member is not back to voting."""
        if self.damaged is None:
            return False
        node = self.nodes.get(self.damaged)
        return node is None or node.is_recovering or self.reviving[self.damaged].locked()

    async def damaged_disk(self) -> None:
        """A voter comes back with an older log, or none. The others can elect without it."""
        if (name := self.anybody()) is None:
            return
        storage = self.host(name).disk.storage()
        older = storage.image() if self.rng.random() < 0.7 else None
        await asyncio.sleep(self.rng.uniform(0.1, 2.0))
        leader = self.leader()
        if leader is None or self.is_repairing or self.changes:
            return
        core = self.nodes[leader]._driver.core
        configuration = core.configuration
        voters = [each for each in self.names if self.ids[each] in configuration.voters]
        is_settled = core.leadership.pending_change <= core.log.applied and all(
            each in self.nodes and self.nodes[each].configuration == configuration
            for each in voters
        )
        if is_settled and name in voters and len(voters) >= 3 and not configuration.is_joint:
            self.damaged = name
            self.story.faults["log damaged"] += 1
            await self.revive(name, self.rng.uniform(0.0, 1.0), lambda: storage.roll_back(older))

    async def drift(self) -> None:
        host = self.host(self.rng.choice(self.names))
        host.clock.drift(self.rng.uniform(0.97, 1.03))
        host.clock.wall_error = self.rng.uniform(-1e6, 1e6)

    async def transfer(self) -> None:
        leader = self.leader()
        if leader is None or self.host(leader).is_paused:
            return
        node = self.nodes[leader]
        to = self.rng.choice(node.configuration.voters)
        try:
            node.transfer(to)
        except RaftError:
            return  # it leads no more

    async def change_members(self) -> None:
        """Add, remove, promote or demote members; one or several at once."""
        leader = self.leader()
        if leader is None or self.host(leader).is_paused or self.is_repairing:
            return
        node, rng = self.nodes[leader], self.rng
        kinds = (ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE)
        voters = set(node.configuration.voters)
        changes = []
        for name in rng.sample(self.names, rng.randint(1, 2)):
            kind = rng.choice(kinds) if len(voters) > 2 else ChangeKind.ADD_VOTER
            if kind is ChangeKind.ADD_VOTER:
                voters.add(self.ids[name])
            else:
                voters.discard(self.ids[name])
            address = "" if kind is ChangeKind.REMOVE else self.address(name)
            changes.append(Change(kind, self.ids[name], address))

        async def propose() -> object:
            return await node.propose_change(ChangeSet(tuple(changes)))

        self.changes += 1
        try:
            await self.ask(leader, propose())
        except RaftError:
            return  # refused, or nobody knows
        finally:
            self.changes -= 1

    async def stop(self) -> None:
        """Stop a member gracefully."""
        name = self.anybody()
        if name is None or self.host(name).is_paused:
            return
        node, life = self.nodes.pop(name), self.host(name).starts
        self.machines.pop(name)
        task = self.host(name).spawn(node.close())
        await asyncio.wait({task}, timeout=3.0)
        task.add_done_callback(forget)
        await asyncio.sleep(self.rng.uniform(0.0, 1.0))
        if self.host(name).starts == life:
            await self.revive(name, 0.0)

    # -- the end -------------------------------------------------------------------------------

    async def clear_up(self) -> None:
        """No more faults: everything heals."""
        self.world.heal()
        self.world.wire.latency = CALM
        for name in self.names:
            host = self.host(name)
            host.disk.delay = (0.0001, 0.001)
            if host.is_paused:
                host.resume()
            if name not in self.nodes:
                await self.revive(name, 0.0)
        self.hurt.update(name for name, node in self.nodes.items() if node.failed.done())
        await asyncio.sleep(1.0)
        await self.led()

    async def settle(self) -> None:
        """Everybody in the configuration comes to hold the same."""
        for _ in range(600):
            name = await self.led()
            leader = self.nodes[name]
            members = [
                each
                for each in self.names
                if self.ids[each] in leader.configuration.members and each in self.nodes
            ]
            indexes = {self.nodes[each].applied_index for each in members}
            is_whole = not leader.configuration.is_joint and not self.is_repairing
            if indexes == {leader.last_index} and is_whole:
                break
            await asyncio.sleep(0.05)
        else:
            raise Broken("the members do not come to the same index")
        rng = Random(0)
        for key in sorted({operation.key for operation in self.history})[-2 * KEYS :]:
            hold(await self.read(rng, key, name=name), "a read in calm weather fails", key)
        kept = {self.machines[each].kept.digest for each in members}
        hold(len(kept) == 1, "members hold different values")

    async def play(self) -> None:
        await self.form()
        clients = [asyncio.ensure_future(self.live(number)) for number in range(CLIENTS)]
        guards = [asyncio.ensure_future(work) for work in (self.watch(), self.care())]
        weather = asyncio.ensure_future(self._weather())
        try:
            await asyncio.wait({weather, *guards}, return_when=asyncio.FIRST_COMPLETED)
            for task in (*guards, weather):
                if task.done():
                    task.result()
            self.is_over = True
            await asyncio.wait(clients, timeout=60.0)
            await self.settle()
        finally:
            for task in (*guards, *clients, weather):
                task.add_done_callback(forget)
                task.cancel()
        for task in guards:
            if task.done() and not task.cancelled():
                task.result()
        self.story.elections = len(self.checker.leaders)
        check_history(self.story, self.history)

    async def _weather(self) -> None:
        favourites = self.rng.sample(sorted(FAULTS.items()), self.rng.randint(2, len(FAULTS)))
        await inject_faults(self, favourites, seconds=self.seconds, at_once=3, gap=(0.0, 1.0))
        await self.clear_up()


FAULTS: dict[str, Callable[[NodeSimulation], Awaitable[None]]] = {
    "crash": NodeSimulation.pull_the_plug,
    "black out": NodeSimulation.black_out,
    "pause": NodeSimulation.pause,
    "partition": NodeSimulation.partition,
    "one-way partition": NodeSimulation.one_way,
    "slow network": NodeSimulation.slow_network,
    "slow links": NodeSimulation.slow_links,
    "vanished host": NodeSimulation.vanish,
    "slow disk": NodeSimulation.slow_disk,
    "failing disk": NodeSimulation.failing_disk,
    "damaged disk": NodeSimulation.damaged_disk,
    "drifting clock": NodeSimulation.drift,
    "transfer": NodeSimulation.transfer,
    "membership change": NodeSimulation.change_members,
    "clean stop": NodeSimulation.stop,
}


def simulate_nodes(seed: int, *, seconds: float = SECONDS) -> Story:
    """Run the simulation of ``seed``.

    Raises:
        Broken: something does not hold that must.
    """
    with World(seed=seed) as world:
        simulation = NodeSimulation(world, seed, seconds)
        world.run(simulation.play())
        simulation.story.digest = world.digest
        return simulation.story

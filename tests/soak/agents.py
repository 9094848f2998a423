"""One life of three whole agents in a world where everything goes wrong, from one seed.

Gossip, Raft, calls between servers and HTTP, all of it shipped: clients only see the HTTP API, as
those of real processes do in ``support.nemesis``.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from support.simulated_cluster import SimulatedCluster

from lictor.raft.simulation.linearizability import Act, Operation
from lictor.raft.simulation.world import World
from lictor.raft.storage.memory import PLENTY_BYTES
from soak.invariants import Broken, hold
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
from soak.voters import one_voter_for_each_id

SERVERS = ("s0", "s1", "s2")
CLIENTS_PER_SERVER = 2
KEYS = 4
SECONDS = 15.0
TIMEOUT = 4.0
LATER_FAULTS = ("full disk", "slow links", "vanished host", "offset clock", "new address")


class Life:
    """Everything in one life."""

    def __init__(self, world: World, seed: int) -> None:
        self.world = world
        self.rng = Random(f"agents {seed}")
        self.cluster = SimulatedCluster(world)
        self.story = Story(seed, len(SERVERS))
        self.history: list[Operation] = []
        self.promised: dict[str, str] = {}
        self.is_over = False
        self.free_addresses: list[str] = []
        self.reviving = {name: asyncio.Lock() for name in SERVERS}
        # the first seeds are examples in tests: they are to go on meaning what they did
        kinds = [kind for kind in sorted(FAULTS) if seed >= 1_000 or kind not in LATER_FAULTS]
        self.faults = [(kind, FAULTS[kind]) for kind in kinds]
        world.wire.loss = self.rng.choice((0.0, 0.05))
        world.wire.duplication = self.rng.choice((0.0, 0.1))
        world.wire.reordering = self.rng.choice((0.0, 0.1))
        for number, name in enumerate((*SERVERS, "client")):
            world.host(name, skew=50.0 * number, rate=self.rng.uniform(0.98, 1.02))
        self.cluster.expect(len(SERVERS), raft_snapshot_threshold=60, raft_trailing_logs=20)

    async def revive(self, name: str, after: float) -> None:
        async with self.reviving[name]:
            self.cluster.crash(name)
            await asyncio.sleep(after)
            self.world.host(name).disk.capacity = PLENTY_BYTES
            await self.cluster.start(name)

    # -- clients -------------------------------------------------------------------------------

    async def ask(self, name: str, method: str, path: str, body: str = "") -> tuple[int, bytes]:
        """Status and body of one exchange.

        Raises:
            OSError: it was cut short, or took too long.
        """
        limits = {"timeout": TIMEOUT, "connect_timeout": 1.0}
        return await self.cluster.request(name, method, path, body.encode(), **limits)

    async def live(self, name: str, client: int) -> None:
        rng = Random(f"client {self.story.seed} {name} {client}")
        number = 0
        while not self.is_over:
            number += 1
            epoch = int(self.world.now / KEYS_CHANGE_EVERY)
            key = f"k/{epoch}.{rng.randrange(KEYS)}"
            value = f"{name}.{client}.{number}"
            draw = rng.random()
            if draw < 0.45:
                await self.read(name, key, "" if draw < 0.25 else "?consistent")
            elif draw < 0.65:
                await self.change(name, key, value)
            elif draw < 0.85:
                seen = await self.read(name, key, "")
                if seen is not None and draw > 0.82 and self.story.seed >= 1_000:
                    await self.read(name, key, f"?index={seen[0]}&wait=300ms")
                elif seen is not None:
                    await self.change(name, key, value, seen=seen)
            elif await self.put(name, f"own/{value}", value):
                self.promised[f"own/{value}"] = value
            await asyncio.sleep(rng.uniform(0.0, 0.1))

    async def put(self, name: str, path: str, value: str) -> bool | None:
        """Whether it was done; ``None`` where nobody knows."""
        try:
            status, body = await self.ask(name, "PUT", f"/v1/kv/{path}", value)
        except OSError:
            return None
        return json.loads(body) is True if status == 200 else None

    async def change(
        self, name: str, key: str, value: str, *, seen: tuple[int, str | None] | None = None
    ) -> None:
        """Write, or replace what was ``seen`` if it is still there."""
        invoked = self.world.now
        path = key if seen is None else f"{key}?cas={seen[0]}"
        done = await self.put(name, path, value)
        self.story.acknowledged += done is not None
        self.history.append(
            Operation(
                key=key,
                act=Act.WRITE if seen is None else Act.SWAP,
                value=value,
                expected=None if seen is None else seen[1],
                swapped=done is not False,
                invoked=invoked,
                returned=None if done is None else self.world.now,
            )
        )

    async def read(self, name: str, key: str, query: str) -> tuple[int, str | None] | None:
        """ModifyIndex and value."""
        invoked = self.world.now
        try:
            status, body = await self.ask(name, "GET", f"/v1/kv/{key}{query}")
        except OSError:
            return None
        if status not in {200, 404}:
            return None
        index, value = 0, None
        if status == 200:
            (entry,) = json.loads(body)
            index, value = entry["ModifyIndex"], base64.b64decode(entry["Value"]).decode()
        self.history.append(
            Operation(key=key, act=Act.READ, value=value, invoked=invoked, returned=self.world.now)
        )
        return index, value

    # -- weather -------------------------------------------------------------------------------

    def victim(self) -> str:
        leaders = [name for name, server in self.cluster.servers.items() if server.raft.is_leader]
        if leaders and self.rng.random() < 0.6:
            return self.rng.choice(leaders)
        return self.rng.choice(SERVERS)

    async def crash(self) -> None:
        await self.revive(self.victim(), self.rng.uniform(0.0, 3.0))

    async def black_out(self) -> None:
        self.cluster.crash(*SERVERS)
        for name in SERVERS:
            await self.revive(name, self.rng.uniform(0.0, 0.5))

    async def pause(self) -> None:
        await pause_host(self.world.host(self.victim()), lambda: self.rng.choice((0.3, 1.5, 5.0)))

    async def isolate(self) -> None:
        self.world.partition([self.victim()], ["client"])
        for way in list(self.world.wire.cut):  # clients reach everybody
            if self.world.host("client").address in way:
                self.world.wire.heal([way])
        await asyncio.sleep(self.rng.uniform(0.5, 4.0))
        self.world.heal()

    async def one_way(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self.world.cut(*self.rng.sample(SERVERS, 2))
        await asyncio.sleep(self.rng.uniform(0.5, 4.0))
        self.world.heal()

    async def slow_network(self) -> None:
        self.world.wire.latency = (0.005, 0.08)
        await asyncio.sleep(self.rng.uniform(0.5, 3.0))
        self.world.wire.latency = CALM

    async def slow_links(self) -> None:
        async def write_large(size: int) -> None:
            key, value = f"own/large/{self.world.now}", "x" * size
            if await self.put(self.victim(), key, value):
                self.promised[key] = value

        await limit_links(self, SERVERS, write_large)

    async def vanish(self) -> None:
        await vanish_host(self, self.victim())

    async def move(self) -> None:
        """Before or after its crash, a host gets a new address or another's former one."""
        name, rng, free = self.victim(), self.rng, self.free_addresses
        address = free.pop() if free and rng.random() < 0.5 else ""
        if rng.random() < 0.5:
            async with self.reviving[name]:
                self.cluster.crash(name)
        free.append(self.world.readdress(name, address, late=rng.choice((0.0, 0.0, 3.0))))
        await asyncio.sleep(rng.uniform(0.0, 2.0))
        await self.revive(name, 0.0)

    async def offset_clock(self) -> None:
        self.world.host(self.victim()).clock.wall_error = self.rng.uniform(-3600.0, 3600.0)

    async def full_disk(self) -> None:
        """Nobody has to come when there is space again."""
        disks = [self.world.host(name).disk for name in SERVERS]
        for disk in disks if self.rng.random() < 0.3 else [self.rng.choice(disks)]:
            disk.fill(free=self.rng.choice((0, 2_000)))
        await asyncio.sleep(self.rng.uniform(0.5, 3.0))
        for disk in disks:
            disk.capacity = PLENTY_BYTES

    async def slow_disk(self) -> None:
        disk = self.world.host(self.victim()).disk
        disk.delay = (0.01, self.rng.choice((0.1, 0.6)))
        await asyncio.sleep(self.rng.uniform(0.5, 3.0))
        disk.delay = (0.0001, 0.001)

    async def weather(self) -> None:
        await inject_faults(self, self.faults, seconds=SECONDS, at_once=2, gap=(0.2, 1.5))
        self.world.heal()
        for name in SERVERS:
            if name not in self.cluster.agents:
                await self.revive(name, 0.0)

    # -- the end -------------------------------------------------------------------------------

    async def settle(self, *, within: float = 60.0) -> None:
        """Until every server answers."""
        until = self.world.now + within
        for name in SERVERS:
            while await self.read(name, "k/none", "?consistent") is None:
                if self.world.now > until:
                    raise Broken(f"{name} does not answer in {within} s of calm")
                await asyncio.sleep(0.1)

    async def check_writes_survived(self) -> None:
        for name in SERVERS:
            status, body = await self.ask(name, "GET", "/v1/kv/own/?recurse&consistent")
            entries = json.loads(body) if status == 200 else []
            found = {each["Key"]: base64.b64decode(each["Value"]).decode() for each in entries}
            lost = [key for key, value in self.promised.items() if found.get(key) != value]
            hold(not lost, "acknowledged writes are lost", name, lost)

    async def play(self) -> None:
        for name in SERVERS:
            await self.cluster.start(name)
        await self.settle()
        clients = [
            asyncio.ensure_future(self.live(name, number))
            for name in SERVERS
            for number in range(CLIENTS_PER_SERVER)
        ]
        try:
            async with one_voter_for_each_id(self.cluster):
                await self.weather()
                await self.settle()
            self.is_over = True
            await asyncio.wait(clients, timeout=60.0)
            for client in clients:
                client.result()
        finally:
            for client in clients:
                client.add_done_callback(forget)
                client.cancel()
        for name in SERVERS:
            for key in sorted({each.key for each in self.history})[-2 * KEYS :]:
                hold(await self.read(name, key, "?consistent") is not None, "no answer", name)
        await self.check_writes_survived()
        check_history(self.story, self.history)


FAULTS: dict[str, Callable[[Life], Awaitable[None]]] = {
    "crash": Life.crash,
    "black out": Life.black_out,
    "pause": Life.pause,
    "isolation": Life.isolate,
    "one-way partition": Life.one_way,
    "slow network": Life.slow_network,
    "slow links": Life.slow_links,
    "vanished host": Life.vanish,
    "new address": Life.move,
    "offset clock": Life.offset_clock,
    "slow disk": Life.slow_disk,
    "full disk": Life.full_disk,
}


def run_life(seed: int) -> Story:
    """Play the life of ``seed``.

    Raises:
        Broken: something does not hold that must.
    """
    unheard: list[dict[str, Any]] = []
    with World(seed=seed) as world:
        world.loop.set_exception_handler(lambda _, context: unheard.append(context))
        life = Life(world, seed)
        world.run(life.play())
        hold(not unheard, "an error that nobody heard of", unheard[:3])
        life.story.digest = world.digest
        return life.story

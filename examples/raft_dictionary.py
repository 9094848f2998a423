"""A dictionary replicated by Raft: ``python -P examples/raft_dictionary.py 7001 7002 7003``."""

import asyncio
import sys
import tempfile
from pathlib import Path

import msgspec

from lictor.raft.config import RaftConfig
from lictor.raft.errors import Busy, NotLeader
from lictor.raft.membership import Configuration
from lictor.raft.node import Node
from lictor.raft.simulation import World
from lictor.raft.storage import SqliteStorage
from lictor.raft.transport import PeerTransport
from lictor.raft.transport.handshake import Handshake
from lictor.runtime.system import system_runtime


class SharedDict:
    """The state machine. Every member applies the same commands in the same order."""

    def __init__(self):
        self.values = {}

    def apply(self, entries):
        results = []
        for _, command in entries:
            key, value = msgspec.json.decode(command)
            results.append(self.values.get(key))  # put() returns the old value
            self.values[key] = value
        return results

    def snapshot(self):
        copied = dict(self.values)  # copied on the event loop, encoded on another thread
        return lambda write: write(msgspec.json.encode(copied))

    def rebuild(self, chunks):
        values = msgspec.json.decode(b"".join(chunks))  # runs on another thread

        def swap():  # runs on the event loop
            self.values = values

        return swap


class Member:
    """A dictionary and the Raft node that replicates it."""

    def __init__(self, runtime, storage, address):
        self.address = address
        self.shared = SharedDict()
        greeter = Handshake(purpose="raft", cluster="example", rng=runtime.rng)
        self.transport = PeerTransport(runtime, greeter=greeter, address=address)
        self.node = Node(
            config=RaftConfig(address=address),
            runtime=runtime,
            storage=storage,
            machine=self.shared,
            transport=self.transport,
        )

    async def start(self):
        host, _, port = self.address.rpartition(":")
        self.listener = await self.transport.serve(host, int(port))
        await self.node.start()

    async def close(self):
        await self.listener.close()
        await self.node.close()  # a leader transfers leadership first

    async def get(self, key):
        """A linearizable read, on any member."""
        await self.node.read_index(by_lease=True)
        return self.shared.values.get(key)


async def bootstrap(members):
    """Bootstrap every member once, with the same configuration."""
    addresses = tuple(sorted((each.node.node_id, each.address) for each in members))
    voters = tuple(member for member, _ in addresses)
    for each in members:
        await each.node.bootstrap(Configuration(voters=voters, addresses=addresses))


async def put(members, key, value):
    """Write through the leader. Retry only if the command was certainly not applied."""
    command = msgspec.json.encode((key, value))
    while True:
        for each in members:
            try:
                return await each.node.propose(command)
            except NotLeader, Busy:
                await asyncio.sleep(0.01)


async def real(directory, ports):
    """Three members on real sockets and real disks, in one process."""
    runtimes = [system_runtime() for _ in ports]
    members = [
        Member(runtime, SqliteStorage(Path(directory) / str(port)), f"127.0.0.1:{port}")
        for runtime, port in zip(runtimes, ports, strict=True)
    ]
    for each in members:
        await each.start()
    await bootstrap(members)
    await put(members, "color", "green")
    old = await put(members, "color", "blue")
    found = [await each.get("color") for each in members]
    for each, runtime in zip(members, runtimes, strict=True):
        await each.close()
        runtime.disk.close()
    return old, found


def simulated(seed):
    """The same in virtual time, with a crash of the leader."""
    with World(seed=seed) as world:
        hosts = {f"10.0.0.{number}:7000": world.host(f"h{number}") for number in (1, 2, 3)}

        def make(address):
            host = hosts[address]
            return Member(host.runtime, host.disk.storage(), address)

        async def scenario():
            members = [make(address) for address in hosts]
            for each in members:
                await hosts[each.address].spawn(each.start())
            await bootstrap(members)
            await put(members, "color", "green")
            leader = next(each for each in members if each.node.is_leader)
            world.crash(hosts[leader.address])
            rest = [each for each in members if each is not leader]
            old = await put(rest, "color", "blue")
            back = make(leader.address)  # restarts on its old disk
            await hosts[back.address].spawn(back.start())
            return old, await back.get("color")

        return world.run(scenario()), world.now


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        print(asyncio.run(real(directory, [int(port) for port in sys.argv[1:]])))
    print(simulated(seed=1))

"""Transports without Raft behind them, and raw peers that connect to them."""

import asyncio
from functools import partial

from support.protocols import Recorder
from support.raft_cluster import StaticKeyring
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.raft.transport.frames import Hello, decode_control
from lictor.raft.transport.handshake import RAFT_VERSIONS, Handshake
from lictor.raft.transport.tcp import PeerTransport
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.rejections import Rejections

PORT = 8300
HELLO = Hello("test", 2, 1, "10.0.0.2:8300", *RAFT_VERSIONS)


class Member:
    """What a transport reports."""

    def __init__(self, node_id, addresses):
        self.node_id = node_id
        self.addresses = addresses
        self.stepped = []
        self.lost = []
        self.content = b""

    def step(self, messages):
        self.stepped += messages

    def unreachable(self, member):
        self.lost.append(member)

    def introduce(self, member, address):
        self.addresses.setdefault(member, address)

    def address_of(self, member):
        return self.addresses.get(member)

    async def snapshot_piece(self, member, header, offset, size):
        return self.content[offset : offset + size]


class RawPeer(Recorder):
    @property
    def answer(self):
        return decode_control(self.received[5], self.received[6:]) if self.received else None


async def member(
    world, number, addresses, *, keys=(), versions=RAFT_VERSIONS, registry=None, **limits
):
    host = world.host(f"n{number}")
    me = Member(number, addresses)
    transport = PeerTransport(
        host.runtime,
        greeter=Handshake(
            purpose="raft",
            cluster="test",
            rng=host.runtime.rng,
            keys=StaticKeyring(*keys) if keys else None,
            versions=versions,
        ),
        address=f"{host.address}:{PORT}",
        arrivals=AdmissionControl(Rejections(host.runtime.clock, registry), **limits),
    )
    transport.attach(me)
    await transport.serve("0.0.0.0", PORT)
    return me, transport


async def raw_peer(world, *frames, host="outsider"):
    host = world.host(host)
    _, protocol = await host.runtime.network.connect_stream(
        RawPeer, world.host("n1").address, PORT, timeout=1.0
    )
    for each in frames:
        protocol.transport.write(each)
    await asyncio.sleep(0.1)
    return protocol


def play(story, **settings):
    """Run ``story`` with a world and its member 1."""
    with World(seed=1) as world:

        async def scenario():
            me, transport = await member(world, 1, {}, **settings)
            me.transport = transport
            await story(world, me)

        world.run(scenario())


with_member = partial(run_by, play)

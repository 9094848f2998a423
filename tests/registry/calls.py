"""A server port in a simulated world, and who calls it."""

from __future__ import annotations

import asyncio

from support.raft_cluster import StaticKeyring

from lictor.raft.transport.handshake import Handshake
from lictor.registry.rpc.callee import Callee
from lictor.registry.rpc.listener import PortMultiplexer
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.versions import VERSIONS
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.rejections import Reason, Rejections

PORT = 8300


class Raft(asyncio.Protocol):
    """What takes the streams that are Raft's."""

    def __init__(self, arrival):
        self.received = b""
        self.arrival = arrival
        arrival.welcome()

    def data_received(self, data):
        self.received += data

    def connection_lost(self, exc):
        self.arrival.leave()


def make_handshake(runtime, *keys, **settings):
    keyring = StaticKeyring(*keys) if keys else None
    settings.setdefault("versions", VERSIONS)
    return Handshake(purpose="rpc", cluster="dc1", rng=runtime.rng, keys=keyring, **settings)


def calling(world, *keys, **settings):
    """The calls of a client."""
    runtime = world.host("client").runtime
    ours = make_handshake(runtime, *keys, **settings)
    return ConnectionPool(runtime.network, runtime.clock, ours, Rejections(runtime.clock))


async def served(world, handle, *keys, registry=None, **settings):
    """A host that answers calls with ``handle``; returns its address and Raft's protocols."""
    host = world.host("server")
    streams = []

    def raft(arrival):
        streams.append(Raft(arrival))
        return streams[-1]

    ours = make_handshake(host.runtime, *keys, **settings)
    gate = PortMultiplexer(AdmissionControl(Rejections(host.runtime.clock, registry)))
    gate.open(raft=raft, calls=lambda arrival: Callee(handle, ours, arrival))
    world.gate = gate
    await host.runtime.network.serve_stream(gate, host.address, PORT)
    return f"{host.address}:{PORT}", streams


def refusals(registry):
    """The number of refused streams, by reason."""
    name = "lictor_raft_refused_streams_total"
    counts = {each: registry.get_sample_value(name, {"reason": each.value}) for each in Reason}
    return {reason: count for reason, count in counts.items() if count}

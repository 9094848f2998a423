"""The server port: bad peers are rejected with a reason and counted, and memory stays bounded."""

from __future__ import annotations

import asyncio

import pytest
from prometheus_client import CollectorRegistry
from support.protocols import Recorder
from support.scenarios import in_world

from lictor.raft.transport.frames import HANDSHAKE_FRAME_LIMIT, Hello, Proof
from lictor.raft.transport.handshake import OUTDATED, Versions
from lictor.registry.rpc.callee import Callee
from lictor.registry.rpc.codec import HEAD, PREFACE, frame, handshake_frame, result_of, returned
from lictor.registry.rpc.listener import PortMultiplexer
from lictor.registry.rpc.protocol import Renew
from lictor.registry.rpc.versions import VERSIONS
from lictor.runtime.admission import HANDSHAKE_TIMEOUT, STREAMS_PER_SOURCE, AdmissionControl
from lictor.runtime.rejections import Reason, Rejections

from ..calls import PORT, calling, make_handshake, refusals, served

KEY, OTHER = b"k" * 32, b"o" * 32
HELLO = handshake_frame(Hello("dc1", 0, 0, "", *VERSIONS))


async def handle(call):
    return returned(call.session)


async def ask(world, address, *keys, **settings):
    callers = calling(world, *keys, **settings)
    try:
        return result_of(await callers.call(address, Renew("x")))
    except OSError as error:
        return str(error)
    finally:
        await callers.close()


async def raw_peer(world, payload, *, name="client"):
    """A peer that connects and sends ``said``."""
    transport, there = await world.host(name).runtime.network.connect_stream(
        Recorder, world.host("server").address, PORT, timeout=1.0
    )
    transport.write(payload)
    await asyncio.sleep(0.1)
    return there


@pytest.mark.parametrize(
    ("server", "client", "answer"),
    [
        ((), (), "x"),
        ((KEY,), (KEY,), "x"),
        ((OTHER, KEY), (KEY, OTHER), "x"),
        ((KEY,), (), "refused: a gossip key is needed here"),
        ((KEY,), (OTHER,), "they have none of our gossip keys"),
        ((), (KEY,), "they prove no gossip key"),
    ],
)
@in_world(seed=1)
async def test_peers_with_the_key_can_call(world, *, server, client, answer):
    address, _ = await served(world, handle, *server)
    assert await ask(world, address, *client) == answer


@in_world(seed=1)
async def test_agents_of_neighbouring_versions_call_each_other(world):
    address, _ = await served(world, handle, versions=Versions(1, 2))
    assert await ask(world, address, versions=Versions(1, 1)) == "x"
    assert await ask(world, address, versions=Versions(2, 3)) == "x"
    assert await ask(world, address, versions=Versions(3, 4)) == OUTDATED


@in_world(seed=1)
async def test_an_agent_of_release_0_5_0_is_told_how_to_upgrade(world):
    address, _ = await served(world, handle)
    assert await ask(world, address, versions=Versions(1, 15)) == "x"
    assert await ask(world, address, versions=Versions(1, 14)) == f"refused: {OUTDATED}"


PAYLOADS = {
    "http": (b"GET / HTTP/1.1\r\n\r\n", Reason.MALFORMED),
    "other frames": (b"LRPC\x09", Reason.MALFORMED),
    "nothing": (b"", Reason.SILENT),
    "half a preface": (PREFACE[:3], Reason.SILENT),
    "no greeting": (PREFACE, Reason.SILENT),
    "a call first": (PREFACE + frame(1, Renew("x")), Reason.MALFORMED),
    "a giant": (PREFACE + b"\xff\xff\xff\xff" + bytes(9), Reason.MALFORMED),
    "a long greeting": (PREFACE + HEAD.pack(HANDSHAKE_FRAME_LIMIT + 1, 0), Reason.MALFORMED),
    "no greeting of ours": (PREFACE + HEAD.pack(5, 0) + b"\xc0", Reason.MALFORMED),
    "an answer": (PREFACE + handshake_frame(Proof(b"x")), Reason.MALFORMED),
    "another cluster": (PREFACE + handshake_frame(Hello("dc2", 0, 0, "")), Reason.CLUSTER),
    "another version": (PREFACE + handshake_frame(Hello("dc1", 0, 0, "", 98, 99)), Reason.VERSION),
    "noise afterwards": (PREFACE + HELLO + HEAD.pack(9, 1) + b"noise", Reason.MALFORMED),
}


@pytest.mark.parametrize(("payload", "reason"), PAYLOADS.values(), ids=list(PAYLOADS))
@in_world(seed=1)
async def test_each_refusal_is_counted_under_its_reason(world, *, payload, reason):
    registry = CollectorRegistry()
    await served(world, handle, registry=registry)
    there = await raw_peer(world, payload)
    await asyncio.wait_for(there.lost.wait(), HANDSHAKE_TIMEOUT + 1.0)
    await asyncio.sleep(1.0)
    assert refusals(registry) == {reason: 1.0}
    assert (len(world.gate.arrivals), world.gate.arrivals.held) == (0, 0)


@in_world(seed=1)
async def test_a_peer_without_the_key_cannot_call(world):
    called = []

    async def never(call):
        called.append(call)

    await served(world, never, KEY)
    call = frame(1, Renew("x"))
    for hello in (HELLO, handshake_frame(Hello("dc1", 0, 0, "", *VERSIONS, nonce=b"n" * 32))):
        there = await raw_peer(world, PREFACE + hello + call)
        await asyncio.wait_for(there.lost.wait(), 1.0)
    assert called == []


@in_world(seed=1)
async def test_idle_connections_are_closed_after_the_handshake_timeout(world):
    await served(world, handle)
    crowd = [
        await raw_peer(world, PREFACE + HELLO if number % 5 else b"", name=f"s{number % 9}")
        for number in range(2000)
    ]
    arrivals = world.gate.arrivals
    assert len(arrivals) == 9 * STREAMS_PER_SOURCE
    assert await ask(world, f"{world.host('server').address}:{PORT}") == "x"
    for there in crowd:
        there.transport.abort()
    await asyncio.sleep(HANDSHAKE_TIMEOUT + 1.0)
    assert (len(arrivals), len(arrivals.handshaking), arrivals.held) == (0, 0, 0)


@in_world(seed=1)
async def test_a_peer_that_does_not_read_is_paused_and_then_closed(world, *, monkeypatch):
    monkeypatch.setattr("lictor.registry.rpc.callee.MAX_UNREAD", 1_000_000)
    carried_out = 0

    async def big(call):
        nonlocal carried_out
        carried_out += 1
        return returned(bytes(100_000))

    registry = CollectorRegistry()
    await served(world, big, registry=registry)
    there = await raw_peer(world, PREFACE + HELLO)
    there.transport.pause_reading()
    for number in range(1, 200):
        there.transport.write(frame(number, Renew("x")))
        await asyncio.sleep(0.01)
    await asyncio.sleep(1.0)
    first = carried_out
    assert first < 5  # the rest waits, unread, where it came from
    there.transport.resume_reading()  # what waited is read at once: too many outcomes to keep
    await asyncio.wait_for(there.lost.wait(), 10.0)
    assert refusals(registry)[Reason.CROWDED] >= 1
    assert len(world.gate.arrivals) == 0


@in_world(seed=1)
async def test_early_connections_wait_until_the_port_is_open(world):
    host = world.host("server")
    ours = make_handshake(host.runtime)
    gate = PortMultiplexer(AdmissionControl(Rejections(host.runtime.clock)))
    await host.runtime.network.serve_stream(gate, host.address, PORT)
    early = asyncio.ensure_future(ask(world, f"{host.address}:{PORT}"))
    flood = await raw_peer(world, bytes(20_000), name="other")
    await asyncio.sleep(0.5)
    gate.open(
        raft=lambda arrival: asyncio.Protocol(),
        calls=lambda arrival: Callee(handle, ours, arrival),
    )
    assert flood.lost.is_set()
    assert await early == "x"

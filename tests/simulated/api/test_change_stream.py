"""``/v1/lictor/stream`` through faults, with ACLs, and for a reader that is too slow."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress
from random import Random

import pytest
from support.network_client import Exchange
from support.polling import eventually
from support.simulated_acl import READER, WRITER, accessor, policy, with_tokens
from support.simulated_cluster import simulated
from support.soak import SOAK

from lictor.registry.model.commands.acl import DeleteToken

pytestmark = pytest.mark.slow

RUNS, FAULTS = (20, 50) if SOAK else (1, 12)
EVENT = re.compile(rb"id: (\d+)\ndata: (.*)\n\n")


class Reader(Exchange):
    """One connection to the stream. HTTP/1.0, so that the body is not chunked."""

    @classmethod
    async def open(cls, cluster, name, query, headers=""):
        transport, reader = await cluster.connect(name, cls)
        transport.write(f"GET /v1/lictor/stream?{query} HTTP/1.0\r\n{headers}\r\n".encode())
        reader.transport = transport
        return reader

    @property
    def events(self):
        return [(int(index), json.loads(data)) for index, data in EVENT.findall(self.received)]


async def follow(cluster, names, rng, events):
    """Read without end, at another agent whenever a connection breaks or falls silent."""
    world = cluster.world
    while True:
        with suppress(OSError):
            resume = f"Last-Event-ID: {events[-1][0]}\r\n" if events else ""
            reader = await Reader.open(cluster, rng.choice(names), "kv=w/", resume)
            taken, until = 0, world.now + rng.uniform(3, 30)
            try:
                while world.now < until and not reader.closed.done():
                    await asyncio.sleep(0.5)
                    events += reader.events[taken:]
                    taken = len(reader.events)
                    assert b" 410 " not in reader.received[:20]
            finally:
                reader.transport.abort()
        await asyncio.sleep(0.1)


@pytest.mark.parametrize("run", range(RUNS))
@simulated(
    3, raft_snapshot_threshold=16, raft_trailing_logs=4, **{"autopilot.cleanup_dead_servers": False}
)
async def test_a_stream_has_no_gap_and_no_duplicate_through_leader_changes_restarts_and_snapshots(
    cluster, run
):
    rng, events, snapshots = Random(5 + run), [], set()
    await cluster.start_client()
    following = asyncio.ensure_future(follow(cluster, [*cluster.names, "c", "c"], rng, events))
    await eventually(lambda: events)
    for fault in range(FAULTS):
        leader = await cluster.leader()
        victim = leader if fault % 3 else await cluster.follower()
        if fault % 3 == 1:
            await cluster.agents[leader].server.hand_over()
        else:
            cluster.crash(victim)
        for number in range(20):
            await cluster.writes(rng.choice(list(cluster.servers)), f"w/{fault}/{number}")
        if victim not in cluster.agents:
            await cluster.start(victim)
        await asyncio.sleep(1)
        snapshots.add(cluster.agents[victim].server.raft.snapshot_index)
    written = await cluster.get(await cluster.leader(), "/v1/kv/w/?recurse")
    expected = sorted((entry["ModifyIndex"], entry["Key"]) for entry in written)
    await eventually(lambda: events[-1][0] >= expected[-1][0] or following.done())
    following.cancel()
    assert events[0][1]["Snapshot"]
    assert [(at, *(e["Key"] for e in event["KV"]["Added"])) for at, event in events[1:]] == expected
    assert len(expected) > 10 * FAULTS
    assert len(snapshots) > FAULTS // 10


@with_tokens(1)
async def test_a_stream_shows_what_the_token_may_read_and_ends_when_it_is_revoked(cluster):
    reader = await Reader.open(cluster, "c", f"kv=&service=web&token={READER}")
    await eventually(lambda: reader.events)
    for key in ("secret", "a/open"):
        await cluster.request("c", "PUT", f"/v1/kv/{key}", b"1", token=WRITER)
    await cluster.request("c", "PUT", "/v1/agent/service/register", b'{"Name":"web"}', token=WRITER)
    await eventually(lambda: len(reader.events) == 3)
    assert reader.events[1][1]["KV"]["Added"][0]["Key"] == "a/open"
    assert reader.events[2][1]["Services"]["Added"][0]["Service"]["ID"] == "web"
    assert b"secret" not in reader.received
    await cluster.apply(DeleteToken(accessor(READER)))
    await asyncio.wait_for(reader.closed, 1)
    assert re.search(rb'event: error\ndata: .*"Status":403', reader.received)
    assert b'"Code":"acl-not-found"' in reader.received


@with_tokens(1)
async def test_a_change_of_permissions_sends_a_snapshot_also_to_a_reader_that_resumes(cluster):
    for key in ("a/1", "b/1"):
        await cluster.put("c", key, token=WRITER)
    reader = await Reader.open(cluster, "c", f"kv=&service=consul&token={READER}")
    await eventually(lambda: reader.events)
    await cluster.apply(policy(READER, 'key_prefix "b/" { policy = "read" }'))
    await eventually(lambda: len(reader.events) == 2)
    await cluster.put("c", "b/2", token=WRITER)
    after = reader.events[0][0]
    resumed = await Reader.open(cluster, "s0", f"kv=&service=consul&token={READER}&after={after}")
    await asyncio.sleep(12)
    seen = [("Snapshot" in e, [it["Key"] for it in e["KV"]["Added"]]) for _, e in reader.events]
    assert seen == [(True, ["a/1"]), (True, ["b/1"]), (False, ["b/2"])]
    assert resumed.events == reader.events[1:]
    for each in (reader, resumed):
        each.transport.abort()


@simulated(1)
async def test_a_slow_reader_is_disconnected_and_resumes(cluster):
    reader = await Reader.open(cluster, "s0", "kv=")
    await eventually(lambda: reader.events)
    reader.transport.pause_reading()
    for number in range(20):
        await cluster.put("s0", f"k{number}", b"x" * 300_000)
    await asyncio.sleep(40)
    reader.transport.resume_reading()
    await asyncio.wait_for(reader.closed, 5)
    again = await Reader.open(cluster, "s0", f"kv=&after={reader.events[-1][0]}")
    await eventually(lambda: b'"k19"' in again.received and again.received.endswith(b"\n\n"))
    keys = [e["KV"]["Added"][0]["Key"] for _, e in reader.events[1:] + again.events]
    assert keys == [f"k{number}" for number in range(20)]
    again.transport.abort()


@simulated(1, **{"history.max_bytes": 20_000})
async def test_a_quiet_stream_outlives_eviction_and_one_that_missed_a_change_gets_410(cluster):
    reader = await Reader.open(cluster, "s0", "kv=quiet")
    await eventually(lambda: reader.events)
    began = reader.events[0][0]
    await asyncio.sleep(11)
    for number in range(100):
        await cluster.put("s0", "busy", b"%d" % number)
        await asyncio.sleep(1)
    await cluster.put("s0", "quiet")
    await eventually(lambda: len(reader.events) == 2, within=1)
    reader.transport.abort()
    status, text = await cluster.request("s0", "GET", f"/v1/lictor/stream?kv=busy&after={began}")
    oldest = (await cluster.get("s0", "/v1/lictor/history"))["OldestIndex"]
    assert (status, text.split()[-1]) == (410, b"%d" % oldest)


@simulated(1, **{"history.max_age": "20s"})
async def test_the_id_of_a_heartbeat_resumes_after_a_quiet_time_and_a_missed_change(cluster):
    reader = await Reader.open(cluster, "s0", "kv=quiet")
    for number in range(60):
        await cluster.put("s0", "busy", b"%d" % number)
        await asyncio.sleep(1)
    reader.transport.abort()
    await cluster.put("s0", "quiet")
    last = int(re.findall(rb"^id: (\d+)$", reader.received, re.MULTILINE)[-1])
    again = await Reader.open(cluster, "s0", "kv=quiet", f"Last-Event-ID: {last}\r\n")
    await eventually(lambda: again.events)
    assert again.events[0][1]["KV"]["Added"][0]["Key"] == "quiet"
    again.transport.abort()

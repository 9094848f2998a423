"""Memory follows what is alive. ``soak.jobs`` is the long form, with real processes."""

import asyncio

import pytest
from support.heap import census, dead_cycles
from support.network_client import KeepAlive
from support.simulated_acl import ROOT, with_acls
from support.site.jobs import Jobs, shrink_budgets
from support.site.simulated import SimulatedSite

from lictor.raft.simulation.world import World
from lictor.registry.server.leader import tombstones

pytestmark = pytest.mark.slow

JOBS = 10
IDLE = 400.0
"""Seconds in which the caches forget what is not used."""

BOUNDED = {
    "Answer.value": "the number of answers, which counts under their other attributes",
    "AnswerCache._recent": "a fixed number of hashes",
    "AuditLog._lines": "history.audit_max_bytes",
    "AuditLog._older": "history.audit_max_bytes",
    "History.commits": "history.max_bytes",
    "History.versions": "history.max_bytes",
    "History._former": "history.max_bytes",
    "Holes._through": "an eighth of history.max_bytes",
    "Log._entries": "raft_snapshot_threshold",
    "Floors.items": "MAX_FLOORS for each table",
    "Floors._prefixes": "MAX_FLOORS for each table",
    "RecentReads._reads": "a fixed number of hashes",
    "Table._journal": "a fixed number of changes",
}
"""What a few jobs do not fill, or what is trimmed in steps, each with its bound."""

REPEATS = 3


def recurring(cycles):
    """The cycles of our own objects or frames that did not arise just once, as at an import."""
    found = cycles.most_common()
    return "\n".join(
        f"{n} times: {name}" for name, n in found if "lictor." in name and n >= REPEATS
    )


def test_finished_jobs_leave_no_entries_and_no_cycles(monkeypatch):
    monkeypatch.setattr(tombstones, "ALLOWED_PER_TABLE", 0)
    monkeypatch.setattr(tombstones, "ALLOWED_PER_RECORD", 0)
    with World(seed=1) as world:
        site = SimulatedSite(world, servers=("s0",), clients=("c0",))
        shrink_budgets(site, flows=JOBS // 2)
        site.overrides["s0"] |= {"raft_snapshot_threshold": 64, "raft_trailing_logs": 32}
        jobs = Jobs(site, concurrency=3)
        for step in (site.form, site.secure, jobs.prepare):
            site.run(step())
        counts = []
        with dead_cycles() as cycles:
            for _ in range(3):
                site.run(jobs.run(JOBS))
                site.run(asyncio.sleep(IDLE))
                counts.append(census(site.agents.values()))
        site.run(site.cluster.close())
    assert jobs.failures == []
    steady_growth = (counts[1] - counts[0]) & (counts[2] - counts[1])
    leaks = {name: count for name, count in steady_growth.items() if count >= JOBS // 2}
    assert not recurring(cycles), recurring(cycles)
    assert {name: leaks[name] for name in leaks.keys() - BOUNDED} == {}


async def fail_requests(cluster, name):
    """Requests that are denied, are malformed, time out or are abandoned."""
    revoked = await cluster.create_token('agent_prefix "" { policy = "read" }')
    await cluster.status(name, "GET", "/v1/agent/self", token=revoked)
    await cluster.revoke_token(revoked)
    for token in (revoked, ""):
        assert await cluster.status(name, "GET", "/v1/kv/b?consistent", token=token) == 403
        assert await cluster.status(name, "PUT", "/v1/kv/b", token=token) == 403
        assert await cluster.status(name, "PUT", "/v1/agent/reload", token=token) == 403
    for method, path, body, status in (
        ("PUT", "/v1/txn", b"{", 400),
        ("PUT", "/v1/session/create", {"Node": "none"}, 500),
        ("GET", "/v1/kv/a?dc=none", b"", 500),
        ("GET", "/v1/kv/a?index=99999&wait=1s", b"", 404),
    ):
        assert await cluster.status(name, method, path, body, token=ROOT) == status
    await cluster.dns(name, "web.service.none.consul")
    for path in ("/v1/kv/a?index=99999", "/v1/lictor/stream?kv=a"):
        _, connection = await cluster.connect(name, KeepAlive)
        connection.send("GET", path, ROOT)
        await asyncio.sleep(0.5)
        connection.close()


@with_acls(2)
async def test_failed_requests_and_lost_connections_leave_no_cycles(cluster, world):
    with dead_cycles() as cycles:
        for _ in range(REPEATS + 1):
            for name in cluster.agents:
                await fail_requests(cluster, name)
            for stream in list(world.host("c").runtime.network.streams):
                stream.abort()
            await asyncio.sleep(5.0)
    assert not recurring(cycles), recurring(cycles)


@with_acls(1)
async def test_a_restore_frees_the_replaced_state_at_once(cluster):
    archive = await cluster.snapshot("s0", token=ROOT)
    with dead_cycles() as cycles:
        for _ in range(REPEATS + 1):
            await cluster.call("s0", "PUT", "/v1/snapshot", archive, token=ROOT)
            await asyncio.sleep(1.0)
    assert not [name for name in cycles if "lictor.registry.state." in name], recurring(cycles)

"""Copies of Consul's tokens and intentions stop granting access when they are too old."""

import asyncio
import json

import pytest
from support import consul_snapshots as saved
from support.polling import eventually
from support.scripted_consul import SECRET
from support.scripted_migration import (
    ACLS,
    LIST,
    MIGRATION,
    ROOT,
    beside_consul,
    findings,
    records,
    replace_parts,
    scheduled_snapshot,
    start,
    status,
    step,
)
from support.simulated_cluster import SimulatedCluster

from lictor.registry.compat.encoding import encode_json
from lictor.registry.errors import Refused
from lictor.registry.hosts.agent_ca import make_root
from lictor.registry.model.commands.migration import HaltMigration
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.state.consul_owned import refuse_signing_when_stale

APP = "bbbbbbbb-1111-1111-1111-111111111111"
RULES = 'operator = "read" agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
NODES = "/v1/catalog/nodes"


@pytest.fixture(autouse=True)
def _parts(monkeypatch):
    replace_parts(monkeypatch)


async def begin(cluster):
    policy = saved.POLICY | {"Rules": RULES, "Datacenters": None}
    token = saved.TOKEN | {"AccessorID": ROOT, "SecretID": APP}
    cluster.consul.records += [saved.record(19, policy), saved.record(17, token)]
    assert (await step(cluster, "start?max-stale=100s", token=ROOT)).status == 200
    await start(cluster, token=SECRET)  # without the parameter, the bound stays
    await asyncio.sleep(2)


def fail(cluster):
    cluster.consul.statuses[LIST] = 500
    cluster.consul.set_index(cluster.consul.index + 1)


async def answers(cluster, at="s0"):
    paths = (NODES, f"{NODES}?stale", "/v1/catalog/services?cached", "/v1/agent/self")
    return {await cluster.status(at, "GET", path, token=APP) for path in paths}


@beside_consul(3)
async def test_tokens_stop_at_the_bound_despite_restarts_and_come_back(cluster):
    await begin(cluster)
    await cluster.start_client("c", **{"acl.down_policy": "allow"})
    fail(cluster)
    await asyncio.sleep(40)
    deadline = (await status(cluster))["ClosesAt"]
    await cluster.restart(await cluster.leader())
    await asyncio.sleep(35)
    assert (await status(cluster))["ClosesAt"] == deadline > 0
    watches = []
    for at in cluster.agents:
        assert await answers(cluster, at) == {200}
        index = (await cluster.response(at, "GET", NODES, token=APP)).headers["x-consul-index"]
        watch = cluster.status(at, "GET", f"{NODES}?index={index}", token=APP)
        watches.append(asyncio.create_task(watch))
    await asyncio.sleep(30)
    assert {each.result() for each in watches} == {403}
    for at in cluster.agents:
        assert await answers(cluster, at) == {403}
        assert await cluster.status(at, "GET", NODES, token="") == 403
    assert (await findings(cluster))["migration-stopped"] == "error"
    with pytest.raises(Refused):
        refuse_signing_when_stale(cluster.servers["s0"].machine.state)
    cluster.consul.statuses.clear()
    await asyncio.sleep(40)
    for at in cluster.agents:
        assert await answers(cluster, at) == {200}
    assert (await findings(cluster), (await status(cluster))["ClosesAt"]) == ({}, 0)


@beside_consul(1)
async def test_health_writes_nothing_and_short_outages_do_not_add_up(cluster):
    await begin(cluster)
    before = records(cluster)
    await cluster.restart("s0")
    await asyncio.sleep(300)
    assert records(cluster) == before
    for _ in range(4):
        fail(cluster)
        await asyncio.sleep(40)
        cluster.consul.statuses.clear()
        await asyncio.sleep(40)
    assert not records(cluster)[0].closure_index


@pytest.mark.parametrize("cause", ["outage", "halt"])
@beside_consul(1)
async def test_a_management_token_can_only_steer_the_migration(cluster, cause):
    await begin(cluster)
    if cause == "halt":
        await cluster.apply(HaltMigration(records(cluster)[0].id, "why", 0))
    else:
        cluster.consul.host.crash()
    await asyncio.sleep(105)
    assert (await status(cluster, "?compare"))["Closed"]
    assert await cluster.status("s0", "GET", "/v1/acl/tokens", token=SECRET) == 403
    assert await cluster.status("s0", "PUT", f"{MIGRATION}/finish", token=SECRET) == 403
    for name in ("start?max-stale=1h", "abort?abandon"):
        assert (await step(cluster, name, token=APP)).status == 403
    for bad in ("0s", "-1h", "soon", "", "9000h"):
        assert (await step(cluster, f"start?max-stale={bad}")).status == 400
    assert await answers(cluster) == {403}
    assert (await step(cluster, "start?max-stale=200s")).status == 200
    assert await answers(cluster) == {200}
    await asyncio.sleep(100)
    assert await answers(cluster) == {403}
    assert (await step(cluster, "abort?abandon")).json()["Phase"] == "aborted"
    assert await answers(cluster) == {403}


@beside_consul(1)
async def test_an_aborted_cluster_closes_and_can_start_again(cluster):
    await begin(cluster)
    await step(cluster, "abort")
    await asyncio.sleep(50)
    assert await answers(cluster) == {200}
    await cluster.restart("s0")
    await asyncio.sleep(55)
    assert await answers(cluster) == {403}
    await start(cluster, token=SECRET)
    assert await answers(cluster) == {200}


@beside_consul(1)
async def test_a_restored_snapshot_is_as_stale_as_it_is_old(cluster, world):
    await begin(cluster)
    archive = await scheduled_snapshot(cluster)
    cluster.crash("s0")
    rebuilt = SimulatedCluster(world, prefix="t")
    await rebuilt.form(1, **ACLS)
    await asyncio.sleep(110)
    await rebuilt.call("t0", "PUT", "/v1/snapshot", archive, token=ROOT)
    assert await answers(rebuilt, "t0") == {403}
    await rebuilt.close()


@beside_consul(1)
async def test_a_round_that_never_ends_counts_as_a_failure(cluster):
    await begin(cluster)
    cluster.agents["s0"].migration.driver._routines["replication"].cancel()
    await asyncio.sleep(120)
    await eventually(lambda: records(cluster)[0].closed)


@beside_consul(1)
async def test_a_large_ca_bundle_does_not_lock_the_operator_out(cluster):
    root, _ = make_root(now=cluster.world.host("s0").runtime.clock.wall(), days=365)
    access = json.loads(encode_json(ConsulAccess(ca_pem=root.certificate * 40)))
    bundle = {name: value for name, value in access.items() if value}
    await begin(cluster)
    await start(cluster, token=SECRET, **bundle)
    cluster.consul.host.crash()
    await asyncio.sleep(105)
    assert await answers(cluster) == {403}
    assert (await step(cluster, "start?max-stale=1h", **bundle)).status == 200
    assert await answers(cluster) == {200}


@beside_consul(1)
async def test_a_closed_management_token_gets_a_denial_and_no_empty_list(cluster):
    """A template or a load balancer would drop its backends."""
    await begin(cluster)
    await cluster.start_client("c")
    fail(cluster)
    await asyncio.sleep(60)
    lists = (NODES, "/v1/catalog/services", "/v1/health/service/consul", "/v1/health/state/any")
    reads = [(at, path) for at in cluster.agents for path in lists]
    watches = []
    for at, path in reads:
        index = (await cluster.response(at, "GET", path, token=SECRET)).headers["x-consul-index"]
        watch = cluster.status(at, "GET", f"{path}?index={index}", token=SECRET)
        watches.append(asyncio.create_task(watch))
    await asyncio.sleep(45)
    assert {each.result() for each in watches} == {403}
    for at, path in reads:
        for mode in ("", "?stale", "?cached"):
            assert await cluster.status(at, "GET", path + mode, token=SECRET) == 403
    filtered = "/v1/catalog/services?filter=Node!=x"
    assert await cluster.status("c", "GET", filtered, token=SECRET) == 403

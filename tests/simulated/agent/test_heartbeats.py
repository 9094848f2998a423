"""The registrations of ``lictor run`` at an agent: heartbeats over a restart, and jobs."""

import asyncio
import json

import pytest
from support.polling import eventually
from support.simulated_client import SimulatedTransport
from support.simulated_cluster import simulated

from lictor.client.core.registration import KeptRegistration
from lictor.run.definition import Definition

PASS = "/v1/agent/check/pass/beat"


async def register(cluster, name, body):
    path = "/v1/agent/service/register"
    assert await cluster.status(name, "PUT", path, json.dumps(body).encode()) == 200


@pytest.mark.parametrize("downtime", [8.0, 20.0])
@pytest.mark.parametrize("is_alive", [True, False])
@simulated(1)
async def test_a_restarted_agent_waits_for_heartbeats_of_the_mesh(cluster, *, downtime, is_alive):
    name = await cluster.leader()
    sidecar = {"SidecarService": {"Check": {"Name": "alias", "AliasService": "web"}}}
    check = {"CheckID": "beat", "TTL": "10s"}
    await register(cluster, name, {"Name": "web", "Port": 80, "Check": check, "Connect": sidecar})
    assert await cluster.status(name, "PUT", PASS) == 200
    await asyncio.sleep(1)
    before = await cluster.get(name, "/v1/health/checks/web")
    cluster.crash(name)
    await asyncio.sleep(downtime)
    await cluster.start(name)
    await asyncio.sleep(2.2)
    if is_alive:
        assert await cluster.status(name, "PUT", PASS) == 200
    await asyncio.sleep(6)
    after = await cluster.get(name, "/v1/health/checks/web")
    assert after == before if is_alive else after[0]["Status"] == "critical"


@pytest.mark.parametrize(
    ("downtime", "status"), [(9, "passing"), (30, "passing"), (60, "critical")]
)
@simulated(1)
async def test_a_short_restart_does_not_count_against_a_heartbeat_of_run(cluster, downtime, status):
    name = await cluster.leader()
    made = Definition({"Name": "web", "Port": 80}, "", suffix="1", address="")
    kept = KeptRegistration(made.body(), ttl=15)
    await SimulatedTransport(cluster).driver.run(kept.register())
    await asyncio.sleep(1)
    cluster.crash(name)
    await asyncio.sleep(downtime)
    await cluster.start(name)
    for expected in (status, "critical"):
        await asyncio.sleep(10)
        assert (await cluster.get(name, "/v1/agent/checks"))["service:web-1:ttl"][
            "Status"
        ] == expected


async def start_host_with_program(cluster, status):
    """Returns the agent, and the ID of the check of its program."""
    agent = await cluster.start_client("c")
    made = Definition({"Name": "web", "Port": 80}, "builtin", suffix="1", address="")
    await register(cluster, "c", made.body())
    check, report = made.ready_check["CheckID"], json.dumps({"Status": status}).encode()
    assert await cluster.status("c", "PUT", f"/v1/agent/check/update/{check}", report) == 200
    await asyncio.sleep(10)
    return agent, check


async def node_health(cluster):
    checks = await cluster.get(await cluster.leader(), "/v1/health/node/c")
    return next(each for each in checks if each["CheckID"] == "serfHealth")


@simulated(3)
async def test_a_slow_restart_keeps_programs_in_discovery_but_a_later_crash_does_not(cluster):
    agent, _ = await start_host_with_program(cluster, "passing")
    before = await node_health(cluster)
    for _ in range(2):
        await agent.host.announce_restart()
        await cluster.stop("c")
        await asyncio.sleep(25)
        agent = await cluster.start_client("c")
        await asyncio.sleep(20)
    assert await node_health(cluster) == before
    cluster.crash("c")
    await asyncio.sleep(20)
    assert (await node_health(cluster))["Status"] == "critical"


@pytest.mark.parametrize(
    ("status", "then", "seconds"),
    [("passing", "pass", 50), ("passing", "fail", 20), ("critical", "fail", 20)],
)
@simulated(3)
async def test_a_stopped_agent_fails_late_only_if_a_program_serves(
    cluster, *, status, then, seconds
):
    agent, check = await start_host_with_program(cluster, status)
    update = cluster.status("c", "PUT", f"/v1/agent/check/{then}/{check}")
    await asyncio.gather(agent.host.announce_restart(), update)
    await cluster.stop("c")
    await asyncio.sleep(seconds)
    assert (await node_health(cluster))["Status"] == "critical"


@simulated(1)
async def test_a_job_is_not_discovered_beside_the_service_of_its_name(cluster):
    name = await cluster.leader()
    for suffix, port in (("job", 0), ("server", 80)):
        made = Definition({"Name": "web", "Port": port}, "builtin", suffix=suffix, address="")
        await register(cluster, name, made.body())
    await eventually(lambda: cluster.get(name, "/v1/health/service/web-sidecar-proxy?passing"))
    for path in ("health/connect", "health/service", "catalog/connect", "catalog/service"):
        (row,) = await cluster.get(name, f"/v1/{path}/web")
        assert "web-job" not in json.dumps(row)


@simulated(1)
async def test_an_outbound_only_sidecar_is_healthy_without_a_listener(cluster):
    name, meta = await cluster.leader(), {"lictor-outbound-only": "true"}
    await register(cluster, name, {"Name": "cron", "Meta": meta, "Connect": {"SidecarService": {}}})
    await asyncio.sleep(30)
    assert await cluster.get(name, "/v1/health/service/cron-sidecar-proxy?passing")
    assert await cluster.get(name, "/v1/health/connect/cron") == []

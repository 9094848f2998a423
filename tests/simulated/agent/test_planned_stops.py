"""A restart of the agent keeps its services in discovery, and a shutdown withdraws them."""

import asyncio

import pytest
from support.agent_sync import REGISTER, WEB, WRITES_WEB, set_agent_token
from support.polling import eventually
from support.simulated_acl import with_acls
from support.simulated_cluster import simulated

from lictor.registry.errors import InvalidConfig

pytestmark = pytest.mark.slow

HEALTHY = "/v1/health/service/web?passing"
HEARTBEAT = "/v1/agent/check/pass/service:web"
MAINTENANCE = "/v1/agent/maintenance?enable=true"


async def start_program(cluster, kind):
    if kind == "TTL":
        await cluster.call("c", "PUT", HEARTBEAT)
    else:
        host = cluster.world.host("c")
        await host.runtime.network.serve_stream(asyncio.Protocol, host.address, 80)
    await eventually(lambda: cluster.get("s0", HEALTHY))


async def start_host(cluster, kind):
    agent = await cluster.start_client("c")
    probe = {"TCP": f"{cluster.world.host('c').address}:80", "Interval": "20s"}
    check = {"TTL": "20s"} if kind == "TTL" else probe
    await cluster.call("c", "PUT", REGISTER, {"Name": "web", "Port": 80, "Check": check})
    await start_program(cluster, kind)
    return agent


@pytest.mark.parametrize("kind", ["TCP", "TTL"])
@simulated(1)
async def test_a_slow_restart_changes_nothing_in_the_catalog(cluster, kind):
    agent = await start_host(cluster, kind)
    before = await cluster.get("s0", HEALTHY)
    await agent.host.prepare_restart()
    await cluster.stop("c")
    await asyncio.sleep(25)
    await cluster.start_client("c")
    await asyncio.sleep(10)
    assert await cluster.get("s0", HEALTHY) == before


@pytest.mark.parametrize("kind", ["TCP", "TTL"])
@simulated(1)
async def test_a_rebooted_service_is_out_of_discovery_until_it_serves(cluster, kind):
    agent = await start_host(cluster, kind)
    await agent.host.prepare_shutdown(is_reboot=True)
    assert await cluster.get("s0", HEALTHY) == []
    await cluster.stop("c")
    await cluster.restart("c")
    checks = cluster.servers["s0"].machine.state.checks.rows
    for _ in range(5000):  # not even between two writes
        assert any(each.status == "critical" for each in checks.values())
        await asyncio.sleep(0.001)
    await start_program(cluster, kind)


@pytest.mark.parametrize("when", ["before", "during"])
@simulated(1)
async def test_an_operators_maintenance_outlasts_a_reboot(cluster, when):
    agent = await start_host(cluster, "TCP")
    if when == "before":
        await cluster.call("c", "PUT", MAINTENANCE)
    await agent.host.prepare_shutdown(is_reboot=True)
    if when == "during":
        await cluster.call("c", "PUT", MAINTENANCE)
    await cluster.restart("c")
    assert "_node_maintenance" in await cluster.get("c", "/v1/agent/checks")


@pytest.mark.parametrize("maintenance", ["never", "before", "during"])
@simulated(1)
async def test_no_heartbeat_of_a_service_outlasts_a_reboot(cluster, maintenance):
    agent = await start_host(cluster, "TTL")
    for name, service in (("daily", "web"), ("backup", "")):
        check = {"Name": name, "ServiceID": service, "TTL": "24h"}
        await cluster.call("c", "PUT", "/v1/agent/check/register", check)
        await cluster.call("c", "PUT", f"/v1/agent/check/pass/{name}")
    if maintenance == "before":
        await cluster.call("c", "PUT", MAINTENANCE)
    await agent.host.prepare_shutdown(is_reboot=True)
    if maintenance == "during":
        await cluster.call("c", "PUT", MAINTENANCE)
    await cluster.call("c", "PUT", HEARTBEAT)
    await cluster.stop("c")
    await cluster.restart("c")
    checks = await cluster.get("c", "/v1/agent/checks")
    assert [name for name, it in checks.items() if it["Status"] == "passing"] == ["backup"]


@with_acls(1)
async def test_the_agent_token_is_enough_to_withdraw_and_return(cluster):
    await set_agent_token(cluster, "node identity")
    token = await cluster.create_token(WRITES_WEB)
    await cluster.call("c", "PUT", REGISTER, WEB, token=token)
    await eventually(lambda: cluster.manage("GET", HEALTHY))
    await cluster.agents["c"].host.prepare_shutdown(is_reboot=False)
    assert await cluster.manage("GET", HEALTHY) == []
    await cluster.restart("c")
    await eventually(cluster.agents["c"].servers)
    await cluster.call("c", "PUT", "/v1/agent/check/pass/ttl", token=token)
    await eventually(lambda: cluster.manage("GET", HEALTHY))


@simulated(1)
async def test_a_shutdown_does_not_wait_long_for_servers_that_are_down(cluster):
    agent = await start_host(cluster, "TTL")
    cluster.crash("s0")
    async with asyncio.timeout(12):
        await agent.host.prepare_shutdown(is_reboot=False)


@pytest.mark.parametrize(("is_reboot", "voters"), [(True, 4), (False, 3)])
@simulated(3)
async def test_a_spare_server_stays_a_voter_for_the_time_of_a_reboot(
    cluster, monkeypatch, *, is_reboot, voters
):
    monkeypatch.setattr("lictor.registry.cluster.autopilot_loop.RETURN_GRACE", 40.0)
    agent = await cluster.start("s3")
    await cluster.until_voters(4)
    await agent.host.prepare_shutdown(is_reboot=is_reboot)
    cluster.crash("s3")
    await asyncio.sleep(35)
    assert len(await cluster.peers()) == voters
    await cluster.until_voters(3)


@simulated(1)
async def test_the_doctor_reports_a_failed_reload_until_one_succeeds(cluster):
    errors = [InvalidConfig("near hunter2")]

    def read_config():
        if errors:
            raise errors.pop()
        return agent.config

    async def report_after_reload(status, seconds):
        assert await cluster.status("c", "PUT", "/v1/agent/reload") == status
        await asyncio.sleep(seconds)
        return str(await cluster.get("s0", "/v1/lictor/doctor"))

    agent = await cluster.start_client("c", hooks={"read_config": read_config})
    report = await report_after_reload(500, 90)
    assert ("last reload" in report, "hunter2" in report) == (True, False)
    assert "last reload" not in await report_after_reload(200, 20)

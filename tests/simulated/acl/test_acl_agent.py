"""What an authorized caller does at an agent reaches the catalog, whatever tokens the agent has."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from support.agent_sync import REGISTER, WEB, WRITES_WEB, agent_tokens, checks, set_agent_token
from support.polling import eventually
from support.simulated_acl import ROOT, with_acls


async def restart(cluster):
    await cluster.restart("c")
    await asyncio.sleep(10.0)


async def services(cluster):
    return set((await cluster.manage("GET", "/v1/catalog/node/c"))["Services"])


@agent_tokens
@with_acls(1)
async def test_maintenance_reaches_the_catalog_and_ends_there_without_the_first_token(
    cluster, agent_token
):
    await set_agent_token(cluster, agent_token)
    job = await cluster.create_token(WRITES_WEB)
    operator = await cluster.create_token(WRITES_WEB + ' node "c" { policy = "write" }')
    await cluster.call("c", "PUT", REGISTER, WEB, token=job)
    await cluster.revoke_token(job)
    paths = ("/v1/agent/service/maintenance/web", "/v1/agent/maintenance")
    for path in paths:
        await cluster.call("c", "PUT", f"{path}?enable=true", token=operator)
    assert await checks(cluster) == {
        "ttl": "passing",
        "_service_maintenance:web": "critical",
        "_node_maintenance": "critical",
    }
    await cluster.revoke_token(operator)
    await restart(cluster)
    for path in paths:
        await cluster.call("c", "PUT", f"{path}?enable=false", token=ROOT)
    assert set(await checks(cluster)) == {"ttl"}


@agent_tokens
@pytest.mark.parametrize("restarts", [False, True])
@with_acls(1)
async def test_updates_and_removals_do_not_depend_on_the_token_that_registered(
    cluster, agent_token, restarts
):
    await set_agent_token(cluster, agent_token)
    job, other = await cluster.create_token(WRITES_WEB), await cluster.create_token(WRITES_WEB)
    await cluster.call("c", "PUT", REGISTER, {**WEB, "Connect": {"SidecarService": {}}}, token=job)
    extra = {"Name": "extra", "TTL": "1h", "ServiceID": "web"}
    await cluster.call("c", "PUT", "/v1/agent/check/register", extra, token=job)
    assert await services(cluster) == {"web", "web-sidecar-proxy"}
    await cluster.revoke_token(job)
    if restarts:
        await restart(cluster)
    await cluster.call("c", "PUT", "/v1/agent/check/warn/ttl", token=other)
    assert (await checks(cluster))["ttl"] == "warning"
    await cluster.call("c", "PUT", "/v1/agent/check/deregister/extra", token=other)
    assert "extra" not in await checks(cluster)
    await cluster.call("c", "PUT", "/v1/agent/service/deregister/web", token=other)
    assert (await services(cluster), await checks(cluster)) == (set(), {})


@with_acls(1, services=[{"name": "web", "token": ROOT}])
async def test_maintenance_and_checks_of_a_service_from_the_configuration_survive_a_restart(
    cluster,
):
    await cluster.call("c", "PUT", "/v1/agent/service/maintenance/web?enable=true", token=ROOT)
    extra = {"Name": "extra", "TTL": "1h", "ServiceID": "web"}
    await cluster.call("c", "PUT", "/v1/agent/check/register", extra, token=ROOT)
    await cluster.call("c", "PUT", "/v1/agent/check/pass/extra", token=ROOT)
    await restart(cluster)
    assert await checks(cluster) == {"_service_maintenance:web": "critical", "extra": "passing"}
    await cluster.call("c", "PUT", "/v1/agent/service/maintenance/web?enable=false", token=ROOT)
    assert await checks(cluster) == {"extra": "passing"}


@with_acls(1)
async def test_full_syncs_in_quick_succession_leave_no_watch_for_the_server_to_answer_at_each_write(
    cluster,
):
    agent = cluster.agents["c"]
    for _ in range(3):
        agent.host.sync.request_full()
        await asyncio.sleep(1.0)
    assert len(agent.server.copies) == 0


@with_acls(1)
async def test_a_registration_that_finds_its_node_deregistered_does_not_wait_for_the_periodic_sync(
    cluster,
):
    await set_agent_token(cluster, "node")
    job = await cluster.create_token(WRITES_WEB)
    await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "c"})
    await cluster.call("c", "PUT", REGISTER, WEB, token=job)
    await eventually(lambda: cluster.manage("GET", "/v1/catalog/service/web"), within=20.0)


@with_acls(1)
async def test_a_status_that_was_denied_is_written_when_a_caller_reports_the_same(cluster):
    job = await cluster.create_token(WRITES_WEB)
    await cluster.call(
        "c", "PUT", REGISTER, {**WEB, "Check": {**WEB["Check"], "TTL": "2s"}}, token=job
    )
    await cluster.revoke_token(job)
    await asyncio.sleep(3.0)
    (gossiped,) = await cluster.manage("GET", "/v1/health/checks/web")
    await cluster.call("c", "PUT", "/v1/agent/check/fail/ttl", token=ROOT)
    await asyncio.sleep(0.5)
    (written,) = await cluster.manage("GET", "/v1/health/checks/web")
    assert gossiped["Status"] == written["Status"] == "critical"
    assert gossiped["Output"] != written["Output"]


@with_acls(1)
async def test_registering_again_replaces_checks_and_outlives_a_bad_token_in_the_definition(
    cluster,
):
    job = await cluster.create_token(WRITES_WEB)
    await cluster.call("c", "PUT", REGISTER, WEB, token=job)
    await cluster.revoke_token(job)
    again = {**WEB, "Token": job, "Check": {"CheckID": "new", "TTL": "1h"}}
    await cluster.call("c", "PUT", f"{REGISTER}?replace-existing-checks", again, token=ROOT)
    assert await checks(cluster) == {"new": "critical"}


@with_acls(1)
async def test_a_removal_while_no_server_answers_survives_a_restart_of_an_agent_without_a_token(
    cluster,
):
    job = await cluster.create_token(WRITES_WEB)
    await cluster.call("c", "PUT", REGISTER, WEB, token=job)
    await cluster.revoke_token(job)
    await cluster.call("c", "GET", "/v1/agent/services", token=ROOT)  # its rights are cached now
    cluster.world.cut("c", "s0")
    assert (
        await cluster.status("c", "GET", "/v1/kv/a", token=ROOT) == 500
    )  # the connection has ended
    await cluster.call("c", "PUT", "/v1/agent/service/deregister/web", token=ROOT)
    cluster.crash("c")
    cluster.world.heal()
    await asyncio.sleep(5.0)
    assert await services(cluster) == {"web"}
    await cluster.start_client()
    await asyncio.sleep(10.0)
    assert await services(cluster) == set()
    assert not cluster.world.host("c").runtime.disk.names(Path("/data/removals"))


@with_acls(1)
async def test_a_sidecar_is_authorized_and_registered_with_its_own_token(cluster):
    job = await cluster.create_token('service "web" { policy = "write" }')
    proxy = await cluster.create_token(WRITES_WEB)
    for token, status in ((job, 403), ("unknown", 403), (proxy, 200)):
        body = {**WEB, "Connect": {"SidecarService": {"Token": token}}}
        assert await cluster.status("c", "PUT", REGISTER, body, token=job) == status
    assert await services(cluster) == {"web", "web-sidecar-proxy"}
    await cluster.call("c", "PUT", "/v1/agent/service/deregister/web", token=job)
    assert await services(cluster) == set()


@with_acls(1)
async def test_a_registration_takes_neither_the_checks_nor_the_traffic_of_another_service(cluster):
    await cluster.call("c", "PUT", "/v1/agent/token/agent", {"Token": ROOT}, token=ROOT)
    await cluster.call(
        "c", "PUT", REGISTER, {"Name": "db", "Check": {"CheckID": "dbs", "TTL": "1h"}}, token=ROOT
    )
    job = await cluster.create_token(WRITES_WEB)
    for check_id in ("dbs", "serfHealth", "_node_maintenance", "_service_maintenance:db"):
        body = {**WEB, "Check": {"CheckID": check_id, "TTL": "1h"}}
        assert await cluster.status("c", "PUT", REGISTER, body, token=job) == 403, check_id
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "db"}}
    assert await cluster.status("c", "PUT", REGISTER, {"Name": "web", **proxy}, token=job) == 403
    service = {"Service": "web", **proxy}
    body = {"Node": "c", "Address": "10.0.0.9", "SkipNodeUpdate": True, "Service": service}
    assert await cluster.status("c", "PUT", "/v1/catalog/register", body, token=job) == 403


@pytest.mark.parametrize("path", ["maintenance", "service/maintenance/web"])
@pytest.mark.parametrize("web", [WEB, {"Name": "web"}], ids=["checked", "unchecked"])
@with_acls(1, **{"acl.tokens.agent": ROOT})
async def test_no_state_of_the_catalog_has_an_instance_without_its_maintenance(cluster, path, web):
    job, machine = await cluster.create_token(WRITES_WEB), cluster.agents["s0"].server.machine
    await cluster.call("c", "PUT", REGISTER, web, token=job)
    await cluster.call("c", "PUT", f"/v1/agent/{path}?enable=true", token=ROOT)
    hidden = []

    def look(_):
        if ("c", "web") in machine.state.services.rows:
            hidden.append(any("maintenance" in id_ for _, id_ in machine.state.checks.rows))

    machine.listen(look)
    for restarts in (True, False):
        await cluster.manage("PUT", "/v1/catalog/deregister", {"Node": "c"})
        await (
            restart(cluster) if restarts else cluster.call("c", "PUT", REGISTER, web, token=ROOT)
        )
        assert await services(cluster) == {"web"}
    assert set(hidden) == {True}

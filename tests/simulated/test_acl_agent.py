"""What an authorized caller does at an agent reaches the catalog, whatever tokens the agent has."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from support.acl_cluster import NODE_IDENTITY, ROOT, with_acls

REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Check": {"CheckID": "ttl", "TTL": "1h", "Status": "passing"}}
WRITES_WEB = 'service_prefix "web" { policy = "write" }'

agent_tokens = pytest.mark.parametrize("agent_token", ["none", "node identity", "deleted"])


async def set_agent_token(cluster, kind):
    if kind != "none":
        secret = await cluster.token(NODE_IDENTITY)
        await cluster.do(ROOT, "/v1/agent/token/agent", {"Token": secret})
        if kind == "deleted":
            await cluster.revoke(secret)
    await asyncio.sleep(5.0)  # the full sync that a new token causes


async def restart(cluster):
    cluster.crash("c")
    await cluster.start_client()
    await asyncio.sleep(10.0)


async def checks(cluster):
    found = await cluster.read("/v1/health/node/c")
    return {each["CheckID"]: each["Status"] for each in found if each["CheckID"] != "serfHealth"}


async def services(cluster):
    return set((await cluster.read("/v1/catalog/node/c"))["Services"])


@agent_tokens
def test_maintenance_reaches_the_catalog_and_ends_there_without_the_first_token(agent_token):
    async def story(cluster):
        await set_agent_token(cluster, agent_token)
        job = await cluster.token(WRITES_WEB)
        operator = await cluster.token(WRITES_WEB + ' node "c" { policy = "write" }')
        await cluster.do(job, REGISTER, WEB)
        await cluster.revoke(job)
        paths = ("/v1/agent/service/maintenance/web", "/v1/agent/maintenance")
        for path in paths:
            await cluster.do(operator, f"{path}?enable=true")
        assert await checks(cluster) == {
            "ttl": "passing",
            "_service_maintenance:web": "critical",
            "_node_maintenance": "critical",
        }
        await cluster.revoke(operator)
        await restart(cluster)
        for path in paths:
            await cluster.do(ROOT, f"{path}?enable=false")
        assert set(await checks(cluster)) == {"ttl"}

    with_acls(story, **{"acl.enable_token_persistence": True})


@agent_tokens
@pytest.mark.parametrize("restarts", [False, True])
def test_updates_and_removals_do_not_depend_on_the_token_that_registered(agent_token, restarts):
    async def story(cluster):
        await set_agent_token(cluster, agent_token)
        job, other = await cluster.token(WRITES_WEB), await cluster.token(WRITES_WEB)
        await cluster.do(job, REGISTER, {**WEB, "Connect": {"SidecarService": {}}})
        extra = {"Name": "extra", "TTL": "1h", "ServiceID": "web"}
        await cluster.do(job, "/v1/agent/check/register", extra)
        assert await services(cluster) == {"web", "web-sidecar-proxy"}
        await cluster.revoke(job)
        if restarts:
            await restart(cluster)
        await cluster.do(other, "/v1/agent/check/warn/ttl")
        assert (await checks(cluster))["ttl"] == "warning"
        await cluster.do(other, "/v1/agent/check/deregister/extra")
        assert "extra" not in await checks(cluster)
        await cluster.do(other, "/v1/agent/service/deregister/web")
        assert (await services(cluster), await checks(cluster)) == (set(), {})

    with_acls(story, **{"acl.enable_token_persistence": True})


def test_maintenance_and_checks_of_a_service_from_the_configuration_survive_a_restart():
    async def story(cluster):
        await cluster.do(ROOT, "/v1/agent/service/maintenance/web?enable=true")
        extra = {"Name": "extra", "TTL": "1h", "ServiceID": "web"}
        await cluster.do(ROOT, "/v1/agent/check/register", extra)
        await cluster.do(ROOT, "/v1/agent/check/pass/extra")
        await restart(cluster)
        assert await checks(cluster) == {"_service_maintenance:web": "critical", "extra": "passing"}
        await cluster.do(ROOT, "/v1/agent/service/maintenance/web?enable=false")
        assert await checks(cluster) == {"extra": "passing"}

    with_acls(story, services=[{"name": "web", "token": ROOT}])


def test_full_syncs_in_quick_succession_leave_no_watch_for_the_server_to_answer_at_each_write():
    async def story(cluster):
        agent = cluster.agents["c"]
        for _ in range(3):
            agent.host.sync.request_full()
            await asyncio.sleep(1.0)
        assert len(agent.server.copies) == 0

    with_acls(story)


def test_a_registration_that_finds_its_node_deregistered_does_not_wait_for_the_periodic_sync():
    async def story(cluster):
        await set_agent_token(cluster, "node")
        job = await cluster.token(WRITES_WEB)
        await cluster.do(ROOT, "/v1/catalog/deregister", {"Node": "c"}, at="s0")
        await cluster.do(job, REGISTER, WEB)
        await cluster.until(lambda: cluster.read("/v1/catalog/service/web"), within=20.0)

    with_acls(story)


def test_a_status_that_was_denied_is_written_when_a_caller_reports_the_same():
    async def story(cluster):
        job = await cluster.token(WRITES_WEB)
        await cluster.do(job, REGISTER, {**WEB, "Check": {**WEB["Check"], "TTL": "2s"}})
        await cluster.revoke(job)
        await asyncio.sleep(3.0)
        assert await checks(cluster) == {"ttl": "passing"}  # no token could write the expiry
        await cluster.do(ROOT, "/v1/agent/check/fail/ttl")
        await asyncio.sleep(0.5)
        assert await checks(cluster) == {"ttl": "critical"}

    with_acls(story)


def test_registering_again_replaces_checks_and_outlives_a_bad_token_in_the_definition():
    async def story(cluster):
        job = await cluster.token(WRITES_WEB)
        await cluster.do(job, REGISTER, WEB)
        await cluster.revoke(job)
        again = {**WEB, "Token": job, "Check": {"CheckID": "new", "TTL": "1h"}}
        await cluster.do(ROOT, f"{REGISTER}?replace-existing-checks", again)
        assert await checks(cluster) == {"new": "critical"}

    with_acls(story)


def test_a_removal_while_no_server_answers_survives_a_restart_of_an_agent_without_a_token():
    async def story(cluster):
        job = await cluster.token(WRITES_WEB)
        await cluster.do(job, REGISTER, WEB)
        await cluster.revoke(job)
        await cluster.do(ROOT, "/v1/agent/services", method="GET")  # its rights are cached now
        cluster.world.cut("c", "s0")
        assert (await cluster.call(ROOT, "GET", "/v1/kv/a"))[0] == 500  # the connection has ended
        await cluster.do(ROOT, "/v1/agent/service/deregister/web")
        cluster.crash("c")
        cluster.world.heal()
        await asyncio.sleep(5.0)
        assert await services(cluster) == {"web"}
        await cluster.start_client()
        await asyncio.sleep(10.0)
        assert await services(cluster) == set()
        assert not cluster.world.host("c").runtime.disk.names(Path("/data/removals"))

    with_acls(story)


def test_a_sidecar_is_authorized_and_registered_with_its_own_token():
    async def story(cluster):
        job = await cluster.token('service "web" { policy = "write" }')
        proxy = await cluster.token(WRITES_WEB)
        for token, status in ((job, 403), ("unknown", 403), (proxy, 200)):
            body = {**WEB, "Connect": {"SidecarService": {"Token": token}}}
            assert (await cluster.call(job, "PUT", REGISTER, body))[0] == status
        assert await services(cluster) == {"web", "web-sidecar-proxy"}
        await cluster.do(job, "/v1/agent/service/deregister/web")
        assert await services(cluster) == set()

    with_acls(story)


def test_a_registration_takes_neither_the_checks_nor_the_traffic_of_another_service():
    async def story(cluster):
        await cluster.do(ROOT, "/v1/agent/token/agent", {"Token": ROOT})
        await cluster.do(ROOT, REGISTER, {"Name": "db", "Check": {"CheckID": "dbs", "TTL": "1h"}})
        job = await cluster.token(WRITES_WEB)
        for check_id in ("dbs", "serfHealth", "_node_maintenance", "_service_maintenance:db"):
            body = {**WEB, "Check": {"CheckID": check_id, "TTL": "1h"}}
            assert (await cluster.call(job, "PUT", REGISTER, body))[0] == 403, check_id
        proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "db"}}
        assert (await cluster.call(job, "PUT", REGISTER, {"Name": "web", **proxy}))[0] == 403
        service = {"Service": "web", **proxy}
        body = {"Node": "c", "Address": "10.0.0.9", "SkipNodeUpdate": True, "Service": service}
        assert (await cluster.call(job, "PUT", "/v1/catalog/register", body))[0] == 403

    with_acls(story)

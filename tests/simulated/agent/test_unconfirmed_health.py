"""An instance whose token is gone cannot stay passing once its check fails."""

import asyncio

import pytest
from msgspec.structs import replace
from support.agent_sync import REGISTER, WEB, WRITES_WEB, agent_tokens, checks, set_agent_token
from support.simulated_acl import NODE_IDENTITY, with_acls

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import RegisterEntity

pytestmark = pytest.mark.slow


async def register(cluster, *definitions):
    token = await cluster.create_token(WRITES_WEB)
    for each in definitions:
        await cluster.call("c", "PUT", REGISTER, each, token=token)
    return token


async def findings(cluster):
    found = (await cluster.manage("GET", "/v1/lictor/doctor"))["Checks"]
    return [it["Cause"] for each in found for it in each.get("Findings") or () if "web" in str(it)]


@agent_tokens
@with_acls(1)
async def test_only_the_failing_checks_become_critical(cluster, agent_token):
    await set_agent_token(cluster, agent_token)
    names = [f"web-{number}" for number in range(20)]
    dying = [
        WEB | {"ID": name, "Check": {"CheckID": name, "TTL": "10s", "Status": "passing"}}
        for name in names
    ]
    await cluster.revoke_token(await register(cluster, WEB, *dying))
    await asyncio.sleep(11.0 if agent_token == "node identity" else 30.0)
    assert await checks(cluster) == {"ttl": "passing"} | dict.fromkeys(names, "critical")
    new = await cluster.create_token(WRITES_WEB)
    for name in names:
        await cluster.call(
            "c",
            "PUT",
            REGISTER,
            WEB | {"ID": name, "Check": {"CheckID": name, "TTL": "1h"}},
            token=new,
        )
        await cluster.call("c", "PUT", f"/v1/agent/check/pass/{name}", token=new)
    await asyncio.sleep(70.0)
    assert set((await checks(cluster)).values()) == {"passing"}


@with_acls(1)
async def test_the_doctor_names_it_while_it_is_healthy(cluster):
    await set_agent_token(cluster, "node identity")
    token = await register(cluster, WEB)
    await asyncio.sleep(40.0)
    assert await findings(cluster) == []
    await cluster.revoke_token(token)
    await asyncio.sleep(100.0)
    (cause,) = await findings(cluster)
    assert "1m" in cause
    await register(cluster, WEB)
    await asyncio.sleep(10.0)
    assert await findings(cluster) == []


@with_acls(1)
async def test_a_restart_of_the_agent_is_no_failure_of_the_check(cluster):
    await set_agent_token(cluster, "node identity")
    await cluster.revoke_token(await register(cluster, WEB))
    await cluster.restart("c")
    await asyncio.sleep(20.0)
    assert await checks(cluster) == {"ttl": "passing"}


@with_acls(1)
async def test_a_token_for_the_node_can_only_make_an_existing_check_worse(cluster):
    await register(cluster, WEB)
    agent = cluster.agents["c"]
    own, other = [
        await cluster.create_token(NODE_IDENTITY.replace('"c"', n)) for n in ('"c"', '"d"')
    ]

    async def write(token, **fields):
        check = replace(agent.host.local.checks["ttl"].record, **fields)
        command = RegisterEntity(agent.host.sync.node, None, (check,), skip_node_update=True)
        await agent.server.with_token(token).write(command, SERVER)

    await write(own, status="warning")
    await write(own, status="critical", notes="more than its status")
    for token, fields in (
        (own, {"status": "warning"}),
        (own, {"status": "passing"}),
        (own, {"status": "critical", "check_id": "new"}),
        (other, {"status": "critical"}),
    ):
        with pytest.raises(PermissionDenied):
            await write(token, **fields)
    (stored,) = await cluster.manage("GET", "/v1/health/checks/web")
    assert (stored["Status"], stored["Notes"]) == ("critical", "")


@pytest.mark.parametrize(("reporter", "status"), [("web", "passing"), ("other", "critical")])
@with_acls(1)
async def test_the_new_token_of_its_proxy_confirms_an_instance(cluster, reporter, status):
    await set_agent_token(cluster, "node identity")
    rules = 'service_prefix "" { policy = "write" }'
    old, new = [await cluster.create_token(rules) for _ in range(2)]
    sidecar = {"Checks": [{"CheckID": "proxy", "TTL": "1h"}]}
    web = {"Name": "web", "Check": {"CheckID": "app", "TTL": "1h"}}
    await cluster.call(
        "c", "PUT", REGISTER, web | {"Connect": {"SidecarService": sidecar}}, token=old
    )
    await asyncio.sleep(1.0)
    await cluster.revoke_token(old)
    for check in ("app", "proxy"):
        await cluster.agents["c"].host.update_ttl(check, "passing", "", token=old)  # as a probe
    await asyncio.sleep(1.0)
    report = {"ProxyID": "web-sidecar-proxy", "Service": reporter, "DataPlane": "builtin"}
    await cluster.call("c", "PUT", "/v1/lictor/proxies", report, token=new)
    await asyncio.sleep(1.0)
    assert await checks(cluster) == {"app": status, "proxy": status}

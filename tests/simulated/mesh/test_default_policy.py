"""The stricter of the servers' and a client agent's default intention policy decides."""

import asyncio

import pytest
from support.mesh.watching import Following
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.connect.xds.local_agent import SharedCalls, TokenAPI
from lictor.registry.errors import RegistryError

CALLER = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/api"
PAIR = "source=api&destination=web"
MESH = {"connect.enabled": True}


def policy(value):
    return {"default_intention_policy": value}


async def form(cluster, servers, client, *, count=1, **shared):
    await cluster.form(count, **MESH, **shared, **servers)
    await cluster.start_client(**dict.fromkeys(servers) | client, **{"ui_config.enabled": True})
    await asyncio.sleep(5)
    body = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}
    await cluster.call("c", "PUT", "/v1/agent/service/register", body, token=ROOT)


def proxy(cluster):
    """The watcher that every kind of proxy and a native service uses."""
    clock = cluster.world.host("c").runtime.clock
    calls = SharedCalls(cluster.agents["c"]._http.local_calls, clock)
    return Following(TokenAPI(calls, ROOT), clock=clock)


async def older_proxys_default(cluster):
    settings = (await cluster.get("c", "/v1/agent/self", token=ROOT))["DebugConfig"]
    if settings["DefaultIntentionPolicy"]:
        return settings["DefaultIntentionPolicy"] == "allow"
    return not settings["ACLsEnabled"] or settings["ACLDefaultPolicy"] != "deny"


async def decisions(cluster):
    """What each route of the client agent decides for a call without an intention."""

    async def get(path):
        return await cluster.get("c", path, token=ROOT)

    body = {"Target": "web", "ClientCertURI": CALLER}
    authorized = await cluster.call("c", "POST", "/v1/agent/connect/authorize", body, token=ROOT)
    return {
        authorized["Authorized"],
        (await get(f"/v1/connect/intentions/check?{PAIR}"))["Allowed"],
        (await get(f"/v1/lictor/intentions/explain?{PAIR}"))["Allowed"],
        await older_proxys_default(cluster),
        (await get(f"/v1/lictor/intentions/explain?{PAIR}"))["DefaultAllow"],
    }


async def change(cluster, server, value):
    await cluster.stop(server)
    await cluster.start(server, **policy(value))
    await asyncio.sleep(15)


@pytest.mark.parametrize(
    ("servers", "client", "allowed"),
    [
        (policy("deny"), {}, False),
        (policy("deny"), policy("allow"), False),
        (policy("allow"), policy("deny"), False),
        (policy("allow"), {}, True),
        ({"acl.default_policy": "deny"}, {}, False),
        ({"acl.default_policy": "deny"} | policy("allow"), {}, True),
    ],
)
@simulated()
async def test_the_stricter_default_decides(cluster, servers, client, allowed):
    shared = MANAGED | {"acl.tokens.agent": ROOT} if "acl.default_policy" in servers else {}
    shared = {name: value for name, value in shared.items() if name not in servers}
    await form(cluster, servers, client, **shared)
    assert await decisions(cluster) == {allowed}
    async with proxy(cluster) as following:
        assert {each.policy.default_allow for each in following.published} == {allowed}


@pytest.mark.parametrize("count", [1, 3])
@simulated()
async def test_a_running_proxy_follows_a_rolling_change_without_flapping(cluster, count):
    await form(cluster, policy("allow"), {}, count=count)
    async with proxy(cluster) as following:
        for value in ("deny", "allow"):
            following.published[:] = following.published[-1:]
            for server in cluster.names[:count]:
                await change(cluster, server, value)
            allowed = value == "allow"
            assert await decisions(cluster) == {allowed}
            seen = [each.policy.default_allow for each in following.published]
            assert seen[-1] is allowed
            assert seen == sorted(seen, reverse=not allowed)


@simulated()
async def test_the_deny_outlasts_an_outage_and_a_restart_in_it(cluster):
    await form(cluster, policy("deny"), {})
    async with proxy(cluster):
        await asyncio.sleep(5)
    cluster.crash("s0")
    await asyncio.sleep(30)
    async with proxy(cluster) as following:
        await asyncio.sleep(5)
        assert not following.newest.policy.default_allow
    await cluster.restart("c")
    assert not await older_proxys_default(cluster)


@simulated()
async def test_an_agent_decides_nothing_until_a_server_has_answered(cluster):
    await cluster.form(1, **MESH)
    cluster.crash("s0")
    agent = await cluster.start_client()
    with pytest.raises(RegistryError):
        await agent._http.context.default_allow()

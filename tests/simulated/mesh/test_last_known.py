"""A proxy that starts during an outage gets what its agent last knew for its token."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
from support.mesh.watching import Following
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.connect.proxycfg import agent_api
from lictor.connect.xds.client import Client
from lictor.connect.xds.feed import Feed
from lictor.connect.xds.local_agent import AgentFacts, LocalAgent, SharedCalls, TokenAPI
from lictor.connect.xds.resource import ENDPOINTS, LISTENER
from lictor.connect.xds.stream import Request, Stream
from lictor.registry.agent import last_known
from lictor.runtime.tasks import cancel_and_wait

READ = """service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }
key_prefix "" { policy = "read" }"""
WEB = READ + ' service "web" { policy = "write" }'
KEY = "/v1/kv/a?last-known=allow"
MATCH = "/v1/connect/intentions/match?by=destination&name=web&last-known=allow"
LEAF = "/v1/agent/connect/ca/leaf/web"


async def form(cluster, servers=1, at="c", **settings):
    """``web``, which ``api`` may call, and its upstream ``db``. Returns the token of ``web``."""
    own = {"connect.enabled": True, "acl.tokens.agent": ROOT}
    await cluster.form(servers, **MANAGED | own | settings)
    if at == "c":
        await cluster.start_client()
    await asyncio.sleep(5)
    await register(cluster, at, "db")
    upstream = {"DestinationName": "db", "LocalBindPort": 9001}
    await register(cluster, at, "web", Proxy={"Upstreams": [upstream]})
    await intend(cluster, "allow")
    await cluster.manage("PUT", "/v1/kv/a", b"1")
    return await cluster.create_token(WEB)


async def register(cluster, at, name, suffix="", **sidecar):
    sidecar["Checks"] = [{"TTL": "10h", "Status": "passing"}]
    body = {"Name": name, "ID": name + suffix, "Port": 80, "Connect": {"SidecarService": sidecar}}
    await cluster.call(at, "PUT", "/v1/agent/service/register", body, token=ROOT)
    path = f"/v1/agent/service/{name}{suffix}-sidecar-proxy"
    return (await cluster.get(at, path, token=ROOT))["Port"]


async def intend(cluster, action, at="s0"):
    path = "/v1/connect/intentions/exact?source=api&destination=web"
    await cluster.call(at, "PUT", path, {"Action": action}, token=ROOT)


def proxy(cluster, token, at="c", **options):
    clock = cluster.world.host(at).runtime.clock
    calls = SharedCalls(cluster.agents[at]._http.local_calls, clock)
    return Following(TokenAPI(calls, token), clock=clock, **options)


async def snapshot(cluster, token, at="c", **options):
    """What a new proxy has after five seconds."""
    async with proxy(cluster, token, at, **options) as following:
        await asyncio.sleep(3)
        return following.feed.snapshot


def size(cluster):
    return cluster.agents["c"]._http.context.last_known.size_bytes


@pytest.mark.parametrize(
    ("servers", "at", "pause"), [(1, "c", 0), (1, "c", 400), (2, "c", 10), (2, "s1", 10)]
)
@simulated()
async def test_a_proxy_restarts_and_follows_the_servers_afterwards(cluster, servers, at, pause):
    token = await form(cluster, servers, at)
    before = await snapshot(cluster, token, at)
    assert before.upstreams[0].serving.endpoints
    cluster.crash("s0")
    await asyncio.sleep(pause)
    async with proxy(cluster, token, at) as following:
        await asyncio.sleep(3)
        for part in ("policy", "leaf", "roots_pem", "upstreams", "public"):
            assert getattr(following.newest, part) == getattr(before, part)
        assert following.feed.status().stale == pytest.approx(pause + 5, abs=2)
        await cluster.start("s0")
        await eventually(lambda: not following.feed.status().stale, within=120)
        await intend(cluster, "deny")
        await eventually(lambda: following.newest.policy.rules[0].action == "deny")


@simulated()
async def test_a_restart_does_not_delay_failing_closed(cluster):
    token = await form(cluster)
    await snapshot(cluster, token)
    cluster.crash("s0")
    await asyncio.sleep(20)
    async with proxy(cluster, token, fail_closed_after=30) as following:
        await asyncio.sleep(4)
        assert not following.newest.policy.closed
        await asyncio.sleep(5)
        assert following.newest.policy.closed
    async with proxy(cluster, token, fail_closed_after=30) as following:
        await eventually(lambda: following.published)
        assert all(each.policy.closed for each in following.published)


@pytest.mark.parametrize("is_older", [False, True])
@simulated()
async def test_a_proxy_that_reads_stale_fails_closed_on_time(cluster, monkeypatch, is_older):
    for name in ("KEEP_LAST_KNOWN", "ALLOW_LAST_KNOWN"):
        usual = {} if is_older else getattr(agent_api, name)
        monkeypatch.setattr(agent_api, name, usual | {"stale": ""})
    async with proxy(cluster, await form(cluster), fail_closed_after=30) as following:
        await asyncio.sleep(3)
        assert not following.newest.policy.closed
        cluster.crash("s0")
        await asyncio.sleep(45)  # the agent takes up to 13 s to fail a waiting query
        assert following.newest.policy.closed


@simulated()
async def test_what_is_withdrawn_while_the_proxy_is_stopped_stays_withdrawn(cluster):
    token = await form(cluster)
    deleted, narrowed = [await cluster.create_token(WEB) for _ in range(2)]
    before, *_ = [await snapshot(cluster, each) for each in (token, deleted, narrowed)]
    await intend(cluster, "deny")
    await cluster.revoke_token(deleted)
    await narrow(cluster, "p2")
    config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
    await cluster.manage("PUT", "/v1/connect/ca/configuration", config)
    await asyncio.sleep(1)
    cluster.crash("s0")
    await asyncio.sleep(10)
    after = await snapshot(cluster, token)
    assert after.policy.rules[0].action == "deny"
    assert after.roots_pem != before.roots_pem
    for each in (deleted, narrowed):
        assert await snapshot(cluster, each) is None
        assert await cluster.status("c", "GET", LEAF, token=each) == 403


async def narrow(cluster, name, at="s0"):
    policy = await cluster.get(at, f"/v1/acl/policy/name/{name}", token=ROOT)
    body = {"Name": name, "Rules": READ}
    await cluster.call(at, "PUT", f"/v1/acl/policy/{policy['ID']}", body, token=ROOT)


@simulated()
async def test_a_server_that_lags_brings_nothing_back(cluster, world):
    token = await form(cluster, 3, **{"autopilot.cleanup_dead_servers": False})
    await snapshot(cluster, token)
    leader, lagging = await cluster.leader(), await cluster.follower()
    others = [name for name in cluster.names if name != lagging]
    for name in others:
        world.cut(name, lagging)
    await asyncio.sleep(10)
    await intend(cluster, "deny", leader)
    await narrow(cluster, "p0", leader)
    await asyncio.sleep(2)
    cluster.crash(*others)

    async def reaches_it():
        path = MATCH.replace("last-known=allow", "stale")
        return b'"allow"' in (await cluster.request("c", "GET", path, token=ROOT))[1]

    await eventually(reaches_it, within=120, interval=1)
    await asyncio.sleep(15)
    assert (await cluster.get("c", MATCH, token=token))["web"][0]["Action"] == "deny"
    assert await cluster.status("c", "GET", LEAF, token=token) == 403


@pytest.mark.parametrize("policy", ["extend-cache", "allow", "deny"])
@simulated()
async def test_a_copy_is_only_for_its_own_valid_token(cluster, policy):
    token = await form(cluster, **{"acl.down_policy": policy})
    other = await cluster.create_token(WEB)
    body = {"Policies": [{"Name": "p0"}], "ExpirationTTL": "1m"}
    expiring = (await cluster.manage("PUT", "/v1/acl/token", body))["SecretID"]
    for each in (token, expiring):
        assert await cluster.status("c", "GET", KEY, token=each) == 200
    await asyncio.sleep(1)
    cluster.crash("s0")
    served = 500 if policy == "deny" else 200
    assert await cluster.status("c", "GET", KEY, token=expiring) == served
    await asyncio.sleep(60)
    assert await cluster.status("c", "GET", KEY, token=token) == served
    assert await cluster.status("c", "GET", KEY, token=expiring) == 403
    for each in (other, ROOT, ""):
        assert await cluster.status("c", "GET", KEY, token=each) == 500
    for path in ("/v1/kv/a", "/v1/kv/a?last-known=keep", f"{KEY}&index=1"):
        assert await cluster.status("c", "GET", path, token=token) == 500


@simulated()
async def test_a_new_instance_gets_the_port_and_the_leaf_of_the_old_one(cluster):
    token = await form(cluster)
    before = await snapshot(cluster, token)
    cluster.crash("s0")
    for name in ("db", "web"):
        await cluster.call("c", "PUT", f"/v1/agent/service/deregister/{name}", token=ROOT)
    await asyncio.sleep(100)
    ports = [await register(cluster, "c", name, "2") for name in ("new", "web", "db")]
    assert ports == [21002, 21001, 21000]
    assert (await snapshot(cluster, token, proxy="web2-sidecar-proxy")).leaf == before.leaf


@simulated()
async def test_two_versions_that_restart_together_do_not_swap_their_ports(cluster):
    async def start(version, number):
        body = {
            "ID": f"{version}-{number}",
            "Name": "api",
            "Port": 80,
            "Meta": {"version": version},
        }
        body = json.dumps(body | {"Connect": {"SidecarService": {}}}).encode()
        await cluster.call("c", "PUT", "/v1/agent/service/register", body, token=ROOT)
        path = f"/v1/agent/service/{version}-{number}-sidecar-proxy"
        return (await cluster.get("c", path, token=ROOT))["Port"]

    await form(cluster)
    before = {version: await start(version, 1) for version in ("v1", "v2")}
    await asyncio.sleep(5)
    cluster.crash("s0")
    for version in before:
        await cluster.call("c", "PUT", f"/v1/agent/service/deregister/{version}-1", token=ROOT)
    assert {version: await start(version, 2) for version in ("v2", "v1")} == before


@simulated()
async def test_a_flood_evicts_its_own_copies_and_unread_ones_go(cluster, monkeypatch):
    monkeypatch.setattr(last_known, "MAX_BYTES", 30_000)
    token = await form(cluster)
    await cluster.status("c", "GET", KEY, token=token)
    await asyncio.sleep(last_known.IDLE_TIMEOUT + 31)
    assert size(cluster) == 0
    await cluster.status("c", "GET", KEY, token=token)
    for number in range(20):
        await cluster.status("c", "GET", f"/v1/kv/{number}?last-known=keep", token=ROOT)
    assert size(cluster) <= 30_000
    cluster.crash("s0")
    assert await cluster.status("c", "GET", KEY, token=token) == 200


@simulated()
async def test_many_tokens_stay_within_the_limit_beside_a_running_proxy(cluster, monkeypatch):
    async with proxy(cluster, await form(cluster)):
        await asyncio.sleep(3)
        monkeypatch.setattr(last_known, "MAX_BYTES", size(cluster) + 10_000)
        for _ in range(20):
            await cluster.status("c", "GET", KEY, token=await cluster.create_token(READ))
        assert size(cluster) <= last_known.MAX_BYTES


@asynccontextmanager
async def envoy_feed(cluster, *, reconnects):
    """The feed of the sidecar of ``web``, 30 seconds after its Envoy has connected."""
    http, host = cluster.agents["c"]._http, cluster.agents["c"].host
    agent = LocalAgent(
        AgentFacts(node_name="c", datacenter="dc1", down_policy="extend-cache"),
        http.context.runtime,
        calls=http.local_calls,
        local=host.local,
        backend=http.context.server,
        tokens=None,
        acls=None,
        leaf_postdated_to=host.leaf_postdated_to,
        refusals=host.proxy_refusals,
        lost_streams=host.lost_streams,
        proxy_reported=host.proxy_reported,
    )
    feed, stream = Feed(agent, Client(node_id="web-sidecar-proxy")), Stream(delta=True)
    stream.receive(Request(type_url=LISTENER, held={"public": "1"} if reconnects else {}))
    feed.streams.append(stream)
    try:
        await asyncio.sleep(30)
        yield feed
    finally:
        await cancel_and_wait(feed.task)


@pytest.mark.parametrize("unknown", ["", "evicted", "remote query", "failover", "missing query"])
@simulated()
async def test_an_envoy_that_reconnects_keeps_what_the_agent_does_not_know(cluster, unknown):
    await cluster.form(1, **{"connect.enabled": True, "primary_datacenter": "dc1"})
    await cluster.add_datacenter()
    await cluster.start_client()
    await asyncio.sleep(10)
    is_query = unknown not in {"", "evicted"}
    service = {"Service": "db", "Port": 80, "Connect": {"Native": True}}
    body = {"Node": "n", "Address": "10.9.9.9", "Service": service}
    await cluster.call("far" if is_query else "c", "PUT", "/v1/catalog/register", body)
    where = "dc2" if unknown == "remote query" else "dc1"
    query = {"Name": "db", "Service": {"Service": "db", "Failover": {"Datacenters": ["dc2"]}}}
    if unknown != "missing query":
        await cluster.call("far" if where == "dc2" else "c", "POST", "/v1/query", query)
    upstream = {"DestinationName": "db", "LocalBindPort": 9001, "Datacenter": where}
    upstream["DestinationType"] = "prepared_query" if is_query else "service"
    await register(cluster, "c", "web", Proxy={"Upstreams": [upstream]})
    async with envoy_feed(cluster, reconnects=False) as feed:
        before = feed.resources[ENDPOINTS]
    assert any(b"10.9.9.9" in it.body for it in before.values()) == (unknown != "missing query")
    cluster.crash("s0")
    if unknown == "evicted":
        copies = cluster.agents["c"]._http.context.last_known
        for key in [it for it in copies._tokens[""].copies if "ServiceHealth" in repr(it)]:
            copies.discard("", key)
    async with envoy_feed(cluster, reconnects=True) as feed:
        assert (feed.resources is None) == bool(unknown)
        if unknown == "failover":
            path = "/v1/query/db/execute?connect=true&last-known=allow"
            assert await cluster.status("c", "GET", path) == 500
        async with envoy_feed(cluster, reconnects=False) as new:
            assert new.resources[LISTENER]
        await cluster.start("s0")
        await eventually(lambda: feed.resources, within=120)
        assert feed.resources[ENDPOINTS] == before


@simulated(1)
async def test_the_instances_of_another_datacenter_are_kept_apart(cluster):
    await cluster.add_datacenter()
    await cluster.start_client()
    await asyncio.sleep(10)
    paths = [f"/v1/lictor/health/service/consul?last-known=allow&dc=dc{n}" for n in (1, 2)]
    paths.append("/v1/catalog/datacenters?last-known=allow")
    before = [await cluster.call("c", "GET", path) for path in paths]
    assert before[0] != before[1]
    cluster.crash("s0")
    assert [await cluster.call("c", "GET", path) for path in paths] == before


@simulated(1)
async def test_a_conflicting_request_is_refused(cluster):
    for more in ("x", "&cached", "&consistent", "&max_stale=1s", "&at=1"):
        assert await cluster.status("s0", "GET", KEY + more) == 400
    assert await cluster.status("s0", "PUT", KEY) == 400


@pytest.mark.parametrize(("servers", "at", "pause"), [(1, "c", 0), (1, "c", 30), (2, "s1", 5)])
@simulated()
async def test_an_agent_that_has_a_leaf_gives_anybody_the_latest_roots(cluster, servers, at, pause):
    token, path = await form(cluster, servers, at), "/v1/agent/connect/ca/roots"
    await cluster.get(at, LEAF, token=token)
    await asyncio.sleep(last_known.IDLE_TIMEOUT + 31 if at == "c" else 0)
    config = {"Provider": "consul", "Config": {"PrivateKeyType": "ec", "PrivateKeyBits": 384}}
    await cluster.manage("PUT", "/v1/connect/ca/configuration", config)
    await asyncio.sleep(1)
    roots = await cluster.get("s0", path)
    cluster.crash("s0")
    await asyncio.sleep(pause)
    for query in ("", "?stale", "?cached", "?stale&index=1"):
        for each in (token, "", "unknown"):
            assert await cluster.get(at, path + query, token=each) == roots
    assert await cluster.status(at, "GET", f"{path}?consistent") == 500

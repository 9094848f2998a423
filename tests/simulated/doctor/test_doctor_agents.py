"""Agents' reports reach the doctor, are bounded, and show a token only what it may read."""

import asyncio

import pytest
import structlog
from support.network_client import resolve
from support.polling import eventually
from support.simulated_acl import AGENT, READER, WRITER, grant, with_tokens
from support.simulated_cluster import DNS, simulated

from lictor.registry.cluster import tags
from lictor.registry.errors import InvalidRequest, PermissionDenied, Unavailable
from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.operator.agents import ListAgents, ReportAgent
from lictor.runtime.conditions import COLLECTOR, CURRENT

pytestmark = pytest.mark.slow

LOGS_ONLY = "aaaaaaaa-0000-0000-0000-00000000000e"


async def check(cluster, code, at="s0", token=""):
    found = await cluster.call(at, "GET", "/v1/lictor/doctor", token=token)
    return next(each for each in found["Checks"] if each["Code"] == code)


async def until(cluster, code, status, **options):
    async def has_it():
        found = await check(cluster, code, **options)
        return found if found["Status"] == status else None

    return await eventually(has_it, interval=4.0, within=200)


def keep_logging(cluster, world, name, **fields):
    """Log an error that no check knows every five seconds, as a task of that agent."""

    async def repeat():
        CURRENT.set(cluster.agents[name].host.reporter.conditions)
        for _ in range(100):
            structlog.get_logger("agent").error("the widget is stuck", **fields)
            await asyncio.sleep(5)

    return world.host(name).spawn(repeat())


@with_tokens(1)
async def test_any_logged_error_of_a_client_is_shown_as_far_as_the_token_may_read(cluster, world):
    await grant(cluster, LOGS_ONLY, 'agent_prefix "" { policy = "read" }')
    await cluster.start_client("other")
    await until(cluster, "agent-keeps-logging", "ok", token=READER)
    logging = [keep_logging(cluster, world, each, service="payroll") for each in ("c", "other")]
    await asyncio.sleep(20)

    (found,) = (await check(cluster, "agent-keeps-logging", token=READER))["Findings"]
    assert (found["Subject"], found["Severity"]) == ("c, other", "error")
    assert "the widget is stuck" in found["Cause"]
    assert "payroll" in found["Cause"]
    for at in ("s0", "c"):
        bare = str(await check(cluster, "agent-keeps-logging", at, LOGS_ONLY))
        assert ("widget" in bare, "payroll" in bare) == (True, False)
        assert (await check(cluster, "agent-keeps-logging", at, WRITER))["Status"] == "skipped"
    servers = cluster.agents["c"].server
    for request in (ListAgents(), ListAgents(local=True)):
        assert (await servers.with_token(WRITER).operate(request)).agents == ()

    for each in logging:
        each.cancel()
    await asyncio.sleep(40)
    assert (await check(cluster, "agent-keeps-logging", token=READER))["Status"] == "ok"

    forged = AgentHealth(dns_fault="forged")
    with pytest.raises(PermissionDenied):
        await servers.with_token("").operate(ReportAgent("other", health=forged))
    with pytest.raises(InvalidRequest):
        await servers.with_token(AGENT).operate(
            ReportAgent("c", health=AgentHealth(dns_fault="x" * 20_000))
        )
    with pytest.raises(Unavailable):
        await servers.with_token("").operate(ReportAgent("nobody"))
    await servers.with_token("").operate(ReportAgent("other"))
    assert (await check(cluster, "agent-not-syncing", token=READER))["Status"] == "ok"

    for path in ("/v1/lictor/traffic", "/v1/lictor/xds"):
        for token, is_filtered in (("", True), (READER, False)):
            headers = str((await cluster.response("c", "GET", path, token=token)).headers).lower()
            assert ("filtered-by-acls" in headers) is is_filtered
            assert ("x-lictor-hidden" in headers) is (is_filtered and "traffic" in path)


@with_tokens(1)
async def test_a_refused_proxy_is_a_finding_unless_it_is_a_stranger(cluster, monkeypatch):
    # a simulated connection does not inherit the context of its listener
    monkeypatch.setattr(COLLECTOR, "of_process", cluster.agents["c"].host.reporter.conditions)

    async def report_for_a_while(*callers):
        for _ in range(7):
            for proxy, token in callers:
                body = {"ProxyID": proxy, "Service": "web", "DataPlane": "builtin"}
                await cluster.request("c", "PUT", "/v1/lictor/proxies", body, token=token)
            await asyncio.sleep(5)
        return await check(cluster, "agent-keeps-logging", token=READER)

    service = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}}
    await cluster.call("c", "PUT", "/v1/agent/service/register", service, token=WRITER)
    own, deleted = "web-sidecar-proxy", LOGS_ONLY
    found = await report_for_a_while((own, WRITER), (own, deleted), ("other", deleted))
    assert found["Status"] == "ok"
    assert (await check(cluster, "proxy-token-denied", token=READER))["Status"] == "ok"

    await asyncio.sleep(20)
    (found,) = (await report_for_a_while((own, deleted)))["Findings"]
    assert own in found["Cause"]
    assert own in (await check(cluster, "proxy-token-denied", token=READER))["Reason"]


@with_tokens(1)
async def test_bad_requests_are_no_finding(cluster, monkeypatch):
    monkeypatch.setattr(COLLECTOR, "of_process", cluster.agents["c"].host.reporter.conditions)
    for _ in range(12):
        for path in ("/v1/kv/x", "/v1/agent/service/register", "/v1/config", "/v1/txn"):
            status, *_ = await cluster.request("c", "PUT", path, b"{", token=READER)
            assert status >= 400
        await asyncio.sleep(5)
    assert (await check(cluster, "agent-keeps-logging", token=READER))["Status"] == "ok"


@simulated(1, recursors=["10.99.0.1"])
async def test_a_silent_recursor_is_a_finding(cluster, world, monkeypatch):
    monkeypatch.setattr(COLLECTOR, "of_process", cluster.agents["s0"].host.reporter.conditions)
    for _ in range(12):
        await resolve(cluster.network, (world.host("s0").address, DNS), "outside.test", "A")
        await asyncio.sleep(4)
    (found,) = (await check(cluster, "agent-keeps-logging"))["Findings"]
    assert "10.99.0.1" in found["Cause"]


@simulated(1)
async def test_an_older_agent_is_not_seen_and_a_mute_one_is_a_finding(cluster, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(tags, "FORMAT_VERSION", 7)
        await cluster.start_client("old")
    await asyncio.sleep(10)
    for code in ("agent-not-syncing", "dns-not-answering", "agent-keeps-logging", "http-api-open"):
        found = await check(cluster, code)
        assert (found["Status"] != "ok", "old: " in found["Reason"]) == (True, True)

    async def lost():
        raise Unavailable("the server port is blocked")

    monkeypatch.setattr((await cluster.start_client("mute")).host.reporter, "_report", lost)
    await asyncio.sleep(10)
    assert (await check(cluster, "agent-not-syncing"))["Status"] == "skipped"
    (found,) = (await until(cluster, "agent-not-syncing", "error"))["Findings"]
    assert found["Subject"] == "mute"


@simulated(1)
async def test_a_sidecar_without_a_mesh_is_a_finding(cluster):
    service = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}}
    await cluster.call("s0", "PUT", "/v1/agent/service/register", service)
    (found,) = (await until(cluster, "ca-not-initialized", "error"))["Findings"]
    assert "connect { enabled = true }" in found["Fix"]


@simulated(1, **{"connect.enabled": True})
async def test_an_upstream_is_followed_into_another_datacenter(cluster):
    async def register(at, name, status="passing", **proxy):
        proxy["DestinationServiceName"] = name
        service = {"Service": "proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
        health = {"Name": "up", "ServiceID": "proxy", "Status": status}
        body = {"Node": "apps", "Address": "10.9.0.1", "Service": service, "Check": health}
        await cluster.call(at, "PUT", "/v1/catalog/register", body)

    await cluster.add_datacenter(primary_datacenter="dc1")
    upstream = {"DestinationName": "api", "Datacenter": "dc2", "LocalBindPort": 9191}
    await register("s0", "web", Upstreams=[upstream])
    await until(cluster, "upstream-not-found", "warning")
    await register("far", "api", "critical")
    (found,) = (await until(cluster, "upstream-dead-end", "error"))["Findings"]
    assert "api in dc2" in found["Cause"]
    await register("far", "api")
    await until(cluster, "upstream-dead-end", "ok")
    cluster.crash("far")
    await until(cluster, "upstream-dead-end", "skipped")


@simulated(3)
async def test_a_new_leader_soon_knows_every_client(cluster):
    await cluster.start_client()
    await until(cluster, "agent-not-syncing", "ok")
    old = await cluster.leader()
    await cluster.call(old, "POST", "/v1/operator/raft/transfer-leader")
    await asyncio.sleep(10)
    assert (await check(cluster, "agent-not-syncing", old))["Status"] == "ok"

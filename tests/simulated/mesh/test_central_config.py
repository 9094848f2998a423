"""``?merge-central-config``: proxies with the defaults of the mesh filled in."""

import asyncio

import msgspec
import pytest
from support.newer_api import NODES, as_user, reading
from support.simulated_cluster import simulated

from lictor.connect.proxycfg import settings
from lictor.connect.proxycfg.agent_responses import ProxyDefaultsEntry, ServiceDefaultsEntry

MERGED = "?merge-central-config"
PROXY_IN = {
    "/catalog/service/web-proxy": lambda found: found[0]["ServiceProxy"],
    "/catalog/connect/web": lambda found: found[0]["ServiceProxy"],
    "/catalog/node-services/n": lambda found: found["Services"][1]["Proxy"],
    "/health/service/web-proxy": lambda found: found[0]["Service"]["Proxy"],
    "/health/connect/web": lambda found: found[0]["Service"]["Proxy"],
}


@pytest.mark.parametrize(("path", "proxy_in"), PROXY_IN.items(), ids=list(PROXY_IN))
@as_user()
async def test_a_blocking_query_wakes_when_defaults_change(user, path, proxy_in):
    await user.proxy("web", "db")
    await asyncio.sleep(5.0)  # until the proxy has its virtual address
    plain = await user.get(path)
    assert await user.get(path + MERGED) == plain
    found = await user.woken(path + MERGED, user.entry("proxy-defaults", "global", Mode="direct"))
    assert proxy_in(found)["Mode"] == "direct"
    assert await user.get(f"{path}{MERGED}&cached") == found
    assert await user.get(f"{path}?cached") == plain
    assert "direct" not in str(
        await user.get(path + MERGED, token=await user.guest(NODES + reading("web")))
    )
    gone = user.ask("DELETE", "/config/proxy-defaults/global")
    assert await user.woken(path + MERGED, gone) == plain


@as_user()
async def test_more_specific_settings_win_as_in_the_sidecar(user):
    own, of_db = {"a": 1}, {"connect_timeout_ms": 1}
    await user.proxy(
        "web",
        {"DestinationName": "db", "Config": of_db},
        "api",
        Config=own,
        TransparentProxy={"DialedDirectly": True},
    )
    await user.entry(
        "proxy-defaults",
        "global",
        Config={"a": 3, "b": 3, "max_inbound_connections": 3, "protocol": "http"},
        Mode="direct",
        MeshGateway={"Mode": "local"},
        TransparentProxy={"OutboundListenerPort": 3},
        Expose={"Checks": True},
    )
    calling = {
        "Defaults": {"ConnectTimeoutMs": 3, "Limits": {"MaxConnections": 3}},
        "Overrides": [
            {"Name": "db", "Limits": {"MaxConnections": 0}, "MeshGateway": {"Mode": "none"}}
        ],
    }
    await user.entry(
        "service-defaults",
        "web",
        Protocol="grpc",
        Mode="transparent",
        MaxInboundConnections=2,
        UpstreamConfig=calling,
    )
    await user.entry("service-defaults", "db", Protocol="tcp")
    (found,) = await user.get(f"/catalog/connect/web{MERGED}&filter=ServiceProxy.Mode==transparent")
    proxy = found["ServiceProxy"]
    db, api = proxy["Upstreams"]
    assert proxy["TransparentProxy"] == {"OutboundListenerPort": 3, "DialedDirectly": True}
    assert proxy["Expose"] == {"Checks": True}
    assert [
        (each["Config"].pop("protocol"), each["MeshGateway"]["Mode"]) for each in (proxy, db, api)
    ] == [("grpc", "local"), ("tcp", "none"), ("http", "local")]
    assert proxy["Config"] == {"a": 1, "b": 3, "max_inbound_connections": 2}
    assert db["Config"] == {"connect_timeout_ms": 1, "limits": {"max_connections": 0}}
    assert await user.get(f"/catalog/service/web{MERGED}") == await user.get("/catalog/service/web")

    web = msgspec.convert(await user.get("/config/service-defaults/web"), ServiceDefaultsEntry)
    usual = msgspec.convert(await user.get("/config/proxy-defaults/global"), ProxyDefaultsEntry)
    assert proxy["Config"] == settings.of_proxy(own, web, usual)
    assert api["Config"] == settings.of_upstream("api", {}, web)
    assert db["Config"].items() <= settings.of_upstream("db", of_db, web).items()


@simulated(1)
async def test_an_agent_merges_the_defaults_unless_asked_not_to(cluster):
    async def read(query="", program="Go-http-client/1.1"):
        async with cluster.session("c") as session:
            response = await session.get(path + query, headers={"User-Agent": program})
            return await response.json()

    async def write(kind, name, **fields):
        await cluster.call("s0", "PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})

    await cluster.start_client()
    path = "/v1/agent/service/web-sidecar-proxy"
    web = {"Name": "web", "Port": 1, "Connect": {"SidecarService": {"Proxy": {"Config": {"a": 1}}}}}
    await cluster.call("c", "PUT", "/v1/agent/service/register", web)
    plain = await read()
    waiting = asyncio.ensure_future(read(f"?hash={plain['ContentHash']}"))
    await asyncio.sleep(12)
    assert not waiting.done()
    central = {"Mode": "transparent", "MeshGateway": {"Mode": "local"}}
    central["TransparentProxy"] = {"DialedDirectly": True}
    await write("proxy-defaults", "global", Config={"a": 2, "b": 2, "protocol": "http"})
    await write("service-defaults", "web", **central)
    found = await asyncio.wait_for(waiting, 11)
    central["Config"] = {"a": 1, "b": 2, "protocol": "http"}
    assert found["Proxy"] == plain["Proxy"] | central
    assert await read(f"?hash={found['ContentHash']}&wait=1s") == found
    assert await cluster.get("c", path) == await read(program="lictor-cli") == found
    assert await read("?as-registered") == plain
    cluster.crash("s0")
    assert await read() == plain


@simulated(1, **{"connect.enabled": True})
async def test_defaults_without_a_protocol_warn_of_callers_with_permissions(cluster):
    source = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathExact": "/"}}]}
    intentions = {"Kind": "service-intentions", "Name": "api", "Sources": [source]}
    await cluster.call("s0", "PUT", "/v1/config", intentions)
    for kind, name in (("service-defaults", "api"), ("proxy-defaults", "global")):
        response = await cluster.response("s0", "PUT", "/v1/config", {"Kind": kind, "Name": name})
        assert "web" in response.headers["x-lictor-warnings"]

"""Writes over HTTP that reach another owner's records, or put code and paths in a proxy."""

from __future__ import annotations

import asyncio

from support.catalog import node
from support.simulated_acl import NODE_IDENTITY, ROOT, with_acls

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity

AGENT, CATALOG = "/v1/agent/service/register", "/v1/catalog/register"
WEB = 'service_prefix "web" { policy = "write" } service_prefix "" { policy = "read" } '
ANY_NODE = 'node_prefix "" { policy = "write" } '
ID = "11111111-2222-3333-4444-555555555555"
LUA = [{"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- a"}}]
UPSTREAM = {"DestinationName": "db", "LocalBindPort": 9000}
PRIVILEGED = [
    {"EnvoyExtensions": LUA},
    {"envoy_extensions": [{"name": "builtin/wasm"}]},
    {"Config": {"envoy_public_listener_json": "{}"}},
    {"Config": {"ENVOY_Extra_Static_Clusters_JSON": "{}"}},
    {"Config": {"envoy_bootstrap_json_tpl": "{}"}},
    {"Config": {"envoy_dogstatsd_url": "${HOST_IP}unix:///run/a"}},
    {"AccessLogs": {"Enabled": True, "Type": "file", "Path": "/var/a"}},
    {"AccessLogs": {"Enabled": True, "JSONFormat": '{"a": "%\\u0045NVIRONMENT(A)%"}'}},
    {"AccessLogs": {"Enabled": True, "TextFormat": '%COALESCE({"operators": []})%'}},
    {"LocalServiceSocketPath": "/run/a"},
    {"Upstreams": [UPSTREAM | {"Config": {"envoy_listener_json": "{}"}}]},
    {"Upstreams": [{"DestinationName": "db", "LocalBindSocketPath": "/run/a"}]},
]
ORDINARY = {
    "Config": {"protocol": "http", "envoy_statsd_url": "udp://127.0.0.1:8125"},
    "AccessLogs": {"Enabled": True, "TextFormat": "%START_TIME(%s)% %REQ(:PATH)% %PROTOCOL%"},
    "Upstreams": [UPSTREAM | {"Config": {"connect_timeout_ms": 5}}],
    "EnvoyExtensions": [{"Name": "builtin/ext-authz"}],
}


def with_sidecar(proxy, **fields):
    return {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Proxy": proxy}}} | fields


def ways_in(settings):
    proxy = {
        "Kind": "connect-proxy",
        "Port": 81,
        "Proxy": {"DestinationServiceName": "web"} | settings,
    }
    listed = {"Node": "n", "Service": proxy | {"Service": "web-proxy"}}
    return [
        (AGENT, proxy | {"Name": "web-proxy"}),
        (AGENT, with_sidecar(settings)),
        (CATALOG, listed | {"Address": "10.9.0.1"}),
        (CATALOG, listed | {"SkipNodeUpdate": True}),
        ("/v1/txn", [{"Service": listed | {"Verb": "set"}}]),
    ]


async def is_denied(cluster, token, path, body, *, lacking="", method="PUT", at="c"):
    status, text = await cluster.request(at, method, path, body, token=token)
    assert status in {200, 409 if path == "/v1/txn" else 403}, (path, body, text)
    return f"lacks permission '{lacking}".encode() in text


@with_acls(1)
async def test_code_and_paths_need_mesh_write_on_every_way_in(cluster):
    owner = await cluster.create_token(WEB + ANY_NODE)
    operator = await cluster.create_token(WEB + ANY_NODE + 'mesh = "write"')
    for path, body in ways_in(ORDINARY):
        await cluster.call("c", "PUT", path, body, token=owner)
    defaults = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
    raw = {"EnvoyClusterJSON": "{}"}
    headers = {"RequestHeaders": {"Set": {"a": "%ENVIRONMENT(A)%"}}}
    entries = [
        defaults | {"EnvoyExtensions": LUA},
        defaults | {"UpstreamConfig": {"Defaults": raw}},
        defaults | {"UpstreamConfig": {"Overrides": [raw | {"Name": "db"}]}},
        {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": headers}]},
        {"Kind": "service-splitter", "Name": "web", "Splits": [headers | {"Weight": 100}]},
    ]
    for settings in PRIVILEGED:
        for path, body in ways_in(settings):
            assert await is_denied(cluster, owner, path, body, lacking="mesh:write"), body
        for path, body in ways_in(settings):
            await cluster.call("c", "PUT", path, body, token=operator)
            await cluster.call("c", "PUT", path, body, token=owner)  # unchanged
    for entry in entries:
        assert await is_denied(cluster, owner, "/v1/config", entry, lacking="mesh:write")
        await cluster.call("c", "PUT", "/v1/config", entry, token=operator)
        await cluster.call("c", "PUT", "/v1/config", entry | {"Meta": {"a": "b"}}, token=owner)
    inherited = with_sidecar({}, Port=0, SocketPath="/run/a")
    assert await is_denied(cluster, owner, AGENT, inherited, lacking="mesh:write")
    await cluster.call("c", "PUT", AGENT, {"Name": "web2", "SocketPath": "/run/a"}, token=owner)
    logs = PRIVILEGED[6]["AccessLogs"]
    await cluster.call("c", "PUT", AGENT, with_sidecar({"AccessLogs": logs}), token=operator)
    reworded = with_sidecar({"AccessLogs": logs | {"TextFormat": "chosen"}})
    assert await is_denied(cluster, owner, AGENT, reworded, lacking="mesh:write")
    await cluster.call("c", "PUT", AGENT, with_sidecar({}), token=owner)


@with_acls(1)
async def test_a_proxy_that_its_agent_has_accepted_syncs_without_mesh_write(cluster):
    secret = "dddddddd-0000-0000-0000-000000000000"  # the first that the cluster makes
    proxy = {"config": {"envoy_local_cluster_json": "{}", "protocol": "http"}}
    configured = {
        "name": "web",
        "port": 80,
        "token": secret,
        "connect": {"sidecar_service": {"proxy": proxy}},
    }

    async def synced():
        found = await cluster.manage("GET", "/v1/catalog/service/web-sidecar-proxy")
        return found and found[0]["ServiceProxy"]["Config"]

    async def restart():
        cluster.crash("c")
        await cluster.start_client(services=[configured])
        await asyncio.sleep(10.0)

    assert await cluster.create_token(WEB + NODE_IDENTITY + ' mesh = "write"') == secret
    await restart()
    assert await synced() == proxy["config"]
    policy = await cluster.manage("GET", "/v1/acl/policy/name/p0")
    await cluster.call(
        "c", "PUT", f"/v1/acl/policy/{policy['ID']}", {"Name": "p0", "Rules": WEB}, token=ROOT
    )
    await restart()
    assert await synced() == proxy["config"]
    await cluster.agents["s0"].server.write(DeregisterEntity("c", "web-sidecar-proxy"))
    await restart()
    assert await synced() == proxy["config"]
    proxy["config"]["envoy_local_cluster_json"] = '{"name": "changed"}'
    await restart()
    assert await synced() == {"protocol": "http"}
    local = await cluster.call("c", "GET", "/v1/agent/service/web-sidecar-proxy", token=secret)
    assert local["Proxy"]["Config"] == proxy["config"]


@with_acls(1)
async def test_a_node_id_is_neither_taken_nor_erased_without_write_on_its_node(cluster):
    token = await cluster.create_token(WEB + 'node "mine" { policy = "write" }')
    safe = {"Node": "safe", "Address": "10.9.0.1"}
    await cluster.call("c", "PUT", CATALOG, safe | {"ID": ID}, token=ROOT)
    taken = {"Node": "mine", "Address": "10.9.0.2", "ID": ID}
    assert await is_denied(cluster, token, CATALOG, taken)
    assert await is_denied(cluster, token, "/v1/txn", [{"Node": {"Verb": "set", "Node": taken}}])
    for at in ("c", "s0"):
        await cluster.call(at, "PUT", CATALOG, safe | {"Service": {"Service": "web"}}, token=token)
    assert (await cluster.manage("GET", "/v1/catalog/node/safe"))["Node"]["ID"] == ID
    await cluster.call("c", "PUT", CATALOG, taken, token=await cluster.create_token(ANY_NODE))
    assert await cluster.manage("GET", "/v1/catalog/node/safe") is None


@with_acls(1)
async def test_of_two_concurrent_claims_to_an_id_the_second_is_denied(cluster):
    names = ("a", "b")
    tokens = [await cluster.create_token(f'node "{name}" {{ policy = "write" }}') for name in names]
    server = cluster.agents["s0"].server
    claims = [
        server.with_token(token).write(RegisterEntity(node(name, id=ID)))
        for name, token in zip(names, tokens, strict=True)
    ]
    first, second = await asyncio.gather(*claims, return_exceptions=True)
    assert (first, type(second)) == (True, PermissionDenied)


@with_acls(1)
async def test_another_letter_case_does_not_get_around_a_rule(cluster):
    denied = await cluster.create_token(
        ANY_NODE + 'service_prefix "" { policy = "write" intentions = "write" } '
        'session_prefix "" { policy = "write" } session "safe" { policy = "read" } '
        'service "db" { policy = "deny" } node "safe" { policy = "deny" }'
    )
    upper = await cluster.create_token(
        'service "DB" { policy = "write" intentions = "write" } '
        'node "SAFE" { policy = "write" } session "SAFE" { policy = "write" }'
    )
    instance = {"Node": "c", "SkipNodeUpdate": True, "Service": {"Service": "DB"}}
    sources = [{"Name": "web", "Action": "allow"}]
    writes = [
        (CATALOG, instance),
        ("/v1/config", {"Kind": "service-intentions", "Name": "DB", "Sources": sources}),
        ("/v1/config", {"Kind": "service-defaults", "Name": "DB"}),
        ("/v1/connect/intentions/exact?source=web&destination=DB", {"Action": "allow"}),
        ("/v1/session/create", {"Node": "SAFE", "NodeChecks": []}),
        ("/v1/catalog/deregister", {"Node": "SAFE"}),
    ]
    for path, body in (*writes, (AGENT, {"Name": "DB"})):  # before there is a record
        assert await is_denied(cluster, denied, path, body), path
    explain = "/v1/lictor/acl/explain?resource=service&access=write&name=DB"
    assert not (await cluster.call("c", "GET", explain, token=denied))["Allowed"]
    stored = {"Node": "safe", "Address": "10.9.0.1", "Service": {"Service": "db"}}
    await cluster.call("c", "PUT", CATALOG, stored, token=ROOT)
    for path, body in writes:
        assert await is_denied(cluster, upper, path, body), path
    await cluster.call(
        "c", "PUT", CATALOG, instance | {"Service": {"Service": "Billing"}}, token=denied
    )


@with_acls(1)
async def test_a_proxy_exposes_only_the_checks_of_the_service_that_it_is_authorized_for(cluster):
    check = {"CheckID": "ping", "HTTP": "http://127.0.0.1:1/", "Interval": "1h"}

    def proxy(name):
        destination = {"DestinationServiceName": name, "DestinationServiceID": "db"}
        settings = destination | {"Expose": {"Checks": True}}
        return {"Name": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": settings}

    async def exposed():
        found = await cluster.call("c", "GET", "/v1/agent/checks", token=ROOT)
        return bool(found["ping"].get("ExposedPort"))

    other = await cluster.create_token(WEB)
    await cluster.call("c", "PUT", AGENT, proxy("web"), token=other)
    await cluster.call("c", "PUT", AGENT, {"Name": "db", "Port": 80, "Check": check}, token=ROOT)
    assert not await exposed()
    await cluster.call("c", "PUT", AGENT, proxy("db"), token=ROOT)
    await cluster.call("c", "PUT", AGENT, proxy("web"), token=other)
    await cluster.call("c", "PUT", "/v1/agent/service/deregister/web-proxy", token=other)
    assert await exposed()


@with_acls(1)
async def test_a_node_id_cannot_be_taken_in_upper_case(cluster):
    token = await cluster.create_token('node "mine" { policy = "write" }')
    taken = (await cluster.manage("GET", "/v1/catalog/node/c"))["Node"]["ID"].upper()
    body = {"Node": "mine", "Address": "10.9.0.1", "ID": taken}
    assert await is_denied(cluster, token, CATALOG, body)

"""Writes over HTTP that reach another owner's records, or put code and paths in a proxy."""

from __future__ import annotations

import asyncio

from support.acl_cluster import NODE_IDENTITY, ROOT, with_acls
from support.catalog import node

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.commands import DeregisterEntity, RegisterEntity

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
    status, text = await cluster.call(token, method, path, body, at=at)
    assert status in {200, 409 if path == "/v1/txn" else 403}, (path, body, text)
    return f"lacks permission '{lacking}".encode() in text


def test_code_and_paths_need_mesh_write_on_every_way_in():
    async def story(cluster):
        owner = await cluster.token(WEB + ANY_NODE)
        operator = await cluster.token(WEB + ANY_NODE + 'mesh = "write"')
        for path, body in ways_in(ORDINARY):
            await cluster.do(owner, path, body)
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
                await cluster.do(operator, path, body)
                await cluster.do(owner, path, body)  # unchanged
        for entry in entries:
            assert await is_denied(cluster, owner, "/v1/config", entry, lacking="mesh:write")
            await cluster.do(operator, "/v1/config", entry)
            await cluster.do(owner, "/v1/config", entry | {"Meta": {"a": "b"}})
        inherited = with_sidecar({}, Port=0, SocketPath="/run/a")
        assert await is_denied(cluster, owner, AGENT, inherited, lacking="mesh:write")
        await cluster.do(owner, AGENT, {"Name": "web2", "SocketPath": "/run/a"})
        logs = PRIVILEGED[6]["AccessLogs"]
        await cluster.do(operator, AGENT, with_sidecar({"AccessLogs": logs}))
        reworded = with_sidecar({"AccessLogs": logs | {"TextFormat": "chosen"}})
        assert await is_denied(cluster, owner, AGENT, reworded, lacking="mesh:write")
        await cluster.do(owner, AGENT, with_sidecar({}))

    with_acls(story)


def test_a_proxy_that_its_agent_has_accepted_syncs_without_mesh_write():
    secret = "dddddddd-0000-0000-0000-000000000000"  # the first that the cluster makes
    proxy = {"config": {"envoy_local_cluster_json": "{}", "protocol": "http"}}
    configured = {
        "name": "web",
        "port": 80,
        "token": secret,
        "connect": {"sidecar_service": {"proxy": proxy}},
    }

    async def story(cluster):
        async def synced():
            found = await cluster.read("/v1/catalog/service/web-sidecar-proxy")
            return found and found[0]["ServiceProxy"]["Config"]

        async def restart():
            cluster.crash("c")
            await cluster.start("c", server=None, bootstrap_expect=None, services=[configured])
            await asyncio.sleep(10.0)

        assert await cluster.token(WEB + NODE_IDENTITY + ' mesh = "write"') == secret
        await restart()
        assert await synced() == proxy["config"]
        policy = await cluster.read("/v1/acl/policy/name/p0")
        await cluster.do(ROOT, f"/v1/acl/policy/{policy['ID']}", {"Name": "p0", "Rules": WEB})
        await restart()
        assert await synced() == proxy["config"]
        await cluster.agents["s0"].server.write(DeregisterEntity("c", "web-sidecar-proxy"))
        await restart()
        assert await synced() == proxy["config"]
        proxy["config"]["envoy_local_cluster_json"] = '{"name": "changed"}'
        await restart()
        assert await synced() == {"protocol": "http"}
        local = await cluster.do(secret, "/v1/agent/service/web-sidecar-proxy", method="GET")
        assert local["Proxy"]["Config"] == proxy["config"]

    with_acls(story)


def test_a_node_id_is_neither_taken_nor_erased_without_write_on_its_node():
    async def story(cluster):
        token = await cluster.token(WEB + 'node "mine" { policy = "write" }')
        safe = {"Node": "safe", "Address": "10.9.0.1"}
        await cluster.do(ROOT, CATALOG, safe | {"ID": ID})
        taken = {"Node": "mine", "Address": "10.9.0.2", "ID": ID}
        assert await is_denied(cluster, token, CATALOG, taken)
        assert await is_denied(
            cluster, token, "/v1/txn", [{"Node": {"Verb": "set", "Node": taken}}]
        )
        for at in ("c", "s0"):
            await cluster.do(token, CATALOG, safe | {"Service": {"Service": "web"}}, at=at)
        assert (await cluster.read("/v1/catalog/node/safe"))["Node"]["ID"] == ID
        await cluster.do(await cluster.token(ANY_NODE), CATALOG, taken)
        assert await cluster.read("/v1/catalog/node/safe") is None

    with_acls(story)


def test_of_two_concurrent_claims_to_an_id_the_second_is_denied():
    async def story(cluster):
        names = ("a", "b")
        tokens = [await cluster.token(f'node "{name}" {{ policy = "write" }}') for name in names]
        server = cluster.agents["s0"].server
        claims = [
            server.with_token(token).write(RegisterEntity(node(name, id=ID)))
            for name, token in zip(names, tokens, strict=True)
        ]
        first, second = await asyncio.gather(*claims, return_exceptions=True)
        assert (first, type(second)) == (True, PermissionDenied)

    with_acls(story)


def test_another_letter_case_does_not_get_around_a_rule():
    async def story(cluster):
        denied = await cluster.token(
            ANY_NODE + 'service_prefix "" { policy = "write" intentions = "write" } '
            'session_prefix "" { policy = "write" } session "safe" { policy = "read" } '
            'service "db" { policy = "deny" } node "safe" { policy = "deny" }'
        )
        upper = await cluster.token(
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
        assert not (await cluster.do(denied, explain, method="GET"))["Allowed"]
        stored = {"Node": "safe", "Address": "10.9.0.1", "Service": {"Service": "db"}}
        await cluster.do(ROOT, CATALOG, stored)
        for path, body in writes:
            assert await is_denied(cluster, upper, path, body), path
        await cluster.do(denied, CATALOG, instance | {"Service": {"Service": "Billing"}})

    with_acls(story)


def test_a_proxy_exposes_only_the_checks_of_the_service_that_it_is_authorized_for():
    check = {"CheckID": "ping", "HTTP": "http://127.0.0.1:1/", "Interval": "1h"}

    def proxy(name):
        destination = {"DestinationServiceName": name, "DestinationServiceID": "db"}
        settings = destination | {"Expose": {"Checks": True}}
        return {"Name": f"{name}-proxy", "Kind": "connect-proxy", "Port": 81, "Proxy": settings}

    async def story(cluster):
        async def exposed():
            found = await cluster.do(ROOT, "/v1/agent/checks", method="GET")
            return bool(found["ping"].get("ExposedPort"))

        other = await cluster.token(WEB)
        await cluster.do(other, AGENT, proxy("web"))
        await cluster.do(ROOT, AGENT, {"Name": "db", "Port": 80, "Check": check})
        assert not await exposed()
        await cluster.do(ROOT, AGENT, proxy("db"))
        await cluster.do(other, AGENT, proxy("web"))
        await cluster.do(other, "/v1/agent/service/deregister/web-proxy")
        assert await exposed()

    with_acls(story)


def test_a_node_id_cannot_be_taken_in_upper_case():
    async def story(cluster):
        token = await cluster.token('node "mine" { policy = "write" }')
        taken = (await cluster.read("/v1/catalog/node/c"))["Node"]["ID"].upper()
        body = {"Node": "mine", "Address": "10.9.0.1", "ID": taken}
        assert await is_denied(cluster, token, CATALOG, body)

    with_acls(story)

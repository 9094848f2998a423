"""The answers that ``api_compatibility`` selects, from a client agent whose server differs."""

import json

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.config import InvalidConfig
from lictor.registry.http.api.compatibility import CHANGES, REMOVED
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.routing.routes import Router

ROOT = "11111111-0000-0000-0000-000000000000"
UNKNOWN = "22222222-0000-0000-0000-000000000000"
CALLER = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web"
ACLS = {
    "acl.enabled": True,
    "acl.default_policy": "deny",
    "acl.tokens.initial_management": ROOT,
    "acl.tokens.agent": ROOT,
}
LARGE = b" " * 512 * 1024
AUTHORIZE = {"Target": "db", "ClientCertURI": CALLER}
TTL = {"Name": "c", "TTL": "1h"}

both = pytest.mark.parametrize("version", ["1.8", "1.22"])

# the request, its body, and the status with 1.8 and with 1.22
WITHOUT_ACLS = [
    ("PUT /agent/service/deregister/x", b"", 200, 404),
    ("PUT /agent/check/deregister/x", b"", 200, 404),
    ("PUT /agent/service/maintenance/x?enable=true", b"", 404, 404),
    ("PUT /agent/check/pass/x", b"", 500, 404),
    ("PUT /agent/check/warn/x", b"", 500, 404),
    ("PUT /agent/check/fail/x", b"", 500, 404),
    ("PUT /agent/check/update/x", {"Status": "passing"}, 500, 404),
    ("PUT /agent/check/update/x", {"Status": "fine"}, 400, 400),
    ("PUT /agent/check/register", {**TTL, "ServiceID": "x"}, 500, 404),
    ("PUT /agent/check/register", TTL, 200, 200),
    ("PUT /agent/check/pass/c", b"", 200, 200),
    ("PUT /agent/check/deregister/c", b"", 200, 200),
    ("PUT /agent/service/register", {"Name": "s"}, 200, 200),
    ("PUT /agent/service/deregister/s", b"", 200, 200),
    ("PUT /agent/service/register", b'{"Name": "s"}' + LARGE, 200, 413),
    ("PUT /agent/check/register", json.dumps(TTL).encode() + LARGE, 200, 413),
    ("POST /agent/connect/authorize", json.dumps(AUTHORIZE).encode() + LARGE, 200, 413),
    ("PUT /event/fire/e", b"x" * 300, 200, 200),
    ("PUT /event/fire/e", b"x" * 301, 200, 413),
    ("GET /session/info/dummy", b"", 500, 200),
    ("PUT /session/destroy/dummy", b"", 500, 200),
    ("PUT /session/renew/dummy", b"", 500, 404),
    ("GET /session/info/", b"", 400, 400),
    ("GET /health/connect/x", b"", 200, 200),
    ("PUT /config", {"Kind": "service-defaults", "Name": "*"}, 200, 500),
    ("PUT /config", {"kind": "service-defaults", "name": "x"}, 200, 200),
    ("PUT /config", b"{", 400, 400),
]
AS_ROOT = [
    ("PUT /agent/service/deregister/x", b"", 500, 404),
    ("PUT /agent/service/maintenance/x?enable=true", b"", 500, 404),
    ("PUT /agent/check/deregister/x", b"", 500, 404),
    ("PUT /agent/check/pass/x", b"", 500, 404),
    (f"GET /acl/token/{UNKNOWN}", b"", 403, 403),
    (f"GET /acl/token/{UNKNOWN}?expanded=true", b"", 403, 403),
    (f"GET /acl/policy/{UNKNOWN}", b"", 403, 404),
    ("GET /acl/policy/name/x", b"", 403, 404),
    ("GET /acl/policy/name/global-management", b"", 200, 200),
    ("GET /acl/token/self", b"", 200, 200),
    *(
        (f"DELETE /acl/{what}/{UNKNOWN}", b"", 200, 404)
        for what in ("token", "policy", "role", "binding-rule", "auth-method")
    ),
    ("DELETE /acl/policy/x", b"", 500, 500),
    ("PUT /acl/token", {"AccessorID": UNKNOWN}, 200, 200),
    (f"DELETE /acl/token/{UNKNOWN}", b"", 200, 200),
    (f"GET /acl/token/{UNKNOWN}", b"", 403, 403),
    ("GET /acl/tokens?servicename=x", b"", 200, 200),
    ("GET /acl/tokens?servicename=x&authmethod=y", b"", 200, 500),
    ("GET /health/connect/x", b"", 200, 200),
    ("PUT /acl/create", {"ID": "old"}, 200, 404),
    ("PUT /acl/update", {"ID": "old"}, 200, 404),
    ("GET /acl/info/old", b"", 200, 404),
    ("PUT /acl/clone/old", b"", 200, 404),
    ("GET /acl/list", b"", 200, 404),
    ("PUT /acl/destroy/old", b"", 200, 404),
    ("POST /acl/rules/translate", b"", 200, 404),
]
ANONYMOUS = [
    ("GET /health/connect/x", b"", 200, 403),
    ("GET /health/ingress/x", b"", 200, 403),
    ("GET /health/service/x", b"", 200, 200),
    ("GET /lictor/health/connect/x", b"", 200, 200),
    ("POST /acl/logout", b"", 403, 401),
    # a denial comes first, so that no 404 shows what exists
    ("PUT /agent/service/deregister/x", b"", 403, 403),
    ("PUT /agent/check/pass/x", b"", 403, 403),
    ("PUT /agent/check/register", {**TTL, "ServiceID": "x"}, 403, 403),
    (f"GET /acl/policy/{UNKNOWN}", b"", 403, 403),
    (f"DELETE /acl/policy/{UNKNOWN}", b"", 403, 403),
    (f"DELETE /acl/token/{UNKNOWN}", b"", 403, 403),
    ("GET /acl/tokens?servicename=x&authmethod=y", b"", 403, 403),
    ("PUT /config", {"Kind": "service-defaults", "Name": "*"}, 403, 403),
]


async def start(cluster, version, **settings):
    other = "1.22" if version == "1.8" else "1.8"
    await cluster.form(1, api_compatibility=other, **{"connect.enabled": True}, **settings)
    await cluster.start_client(api_compatibility=version)

    async def has_roots():
        status, body = await cluster.request("c", "GET", "/v1/connect/ca/roots")
        return status == 200 and json.loads(body)["Roots"]

    await eventually(has_roots)


async def check(cluster, version, rows, token=""):
    for request, body, old, new in rows:
        method, path = request.split()
        status, text = await cluster.request("c", method, f"/v1{path}", body, token=token)
        assert status == (old if version == "1.8" else new), (request, text)


@both
@simulated()
async def test_status_codes_without_acls(cluster, version):
    await start(cluster, version)
    await check(cluster, version, WITHOUT_ACLS)


@both
@simulated()
async def test_status_codes_and_messages_with_acls(cluster, version):
    await start(cluster, version, **ACLS)
    await check(cluster, version, AS_ROOT, ROOT)
    await check(cluster, version, ANONYMOUS)
    _, denial = await cluster.request("c", "GET", "/v1/acl/tokens")
    assert denial.endswith(b"'acl:read'" if version == "1.8" else b"does not specify a token.")
    for what in ("token", "policy"):  # Terraform looks for the phrase
        _, text = await cluster.request("c", "GET", f"/v1/acl/{what}/{UNKNOWN}", token=ROOT)
        assert text.endswith(b"ACL not found")
        assert (b"does not exist" in text) == (version == "1.22")


@both
@simulated()
async def test_a_server_says_that_acls_are_not_bootstrapped(cluster, version):
    settings = {"acl.enabled": True, "acl.default_policy": "deny"}
    await cluster.form(1, api_compatibility=version, **settings)
    for path in ("/v1/acl/tokens", "/v1/agent/self"):
        status, text = await cluster.request("s0", "GET", path, token=UNKNOWN)
        assert (status, b"bootstrapped" in text) == (403, version == "1.22")
        assert text.endswith(b"ACL not found")
    await cluster.call("s0", "PUT", "/v1/acl/bootstrap")
    answer = await cluster.request("s0", "GET", "/v1/acl/tokens", token=UNKNOWN)
    assert answer == (403, b"ACL not found")


@both
@simulated()
async def test_bodies(cluster, version):
    await start(cluster, version)
    is_old = version == "1.8"

    async def call(request, body=b""):
        method, path = request.split()
        return await cluster.call("c", method, f"/v1{path}", body)

    reason = (await call("POST /agent/connect/authorize", AUTHORIZE))["Reason"]
    assert reason.startswith("ACLs disabled" if is_old else "Default behavior")

    pair = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
    made = await call("POST /connect/intentions", pair | {"Description": ',"Meta":{}'})
    shown = [
        *await call("GET /connect/intentions"),
        *await call("GET /connect/intentions?limit=1"),
        await call(f"GET /connect/intentions/{made['ID']}"),
        await call("GET /connect/intentions/exact?source=a&destination=b"),
        *(await call("GET /connect/intentions/match?by=source&name=a"))["a"],
    ]
    assert [("Meta" in each, each["Description"]) for each in shown] == [(is_old, ',"Meta":{}')] * 5

    (server,) = (await call("GET /operator/raft/configuration"))["Servers"]
    assert bool(server.get("LastIndex")) != is_old

    authority = await call("GET /connect/ca/configuration")
    assert ("RotationPeriod" in authority["Config"]) == is_old
    authority["Config"] |= {"RotationPeriod": "2160h", "LeafCertTTL": "48h"}
    await call("PUT /connect/ca/configuration", authority)
    assert (await call("GET /connect/ca/configuration"))["Config"] == authority["Config"]


@both
@simulated()
async def test_names_in_a_discovery_chain(cluster, version):
    await start(cluster, version)
    for entry in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
        {
            "Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {}},
            "Failover": {"v1": {"Datacenters": ["dc2"]}},
        },
        {"Kind": "service-splitter", "Name": "web",
         "Splits": [{"Weight": 100, "ServiceSubset": "v1"}]},
        {"Kind": "service-router", "Name": "web",
         "Routes": [{"Destination": {"Mirror": {"Service": "m"}}}]},
    ):  # fmt: skip
        await cluster.call("c", "PUT", "/v1/config", entry)
    where = "default" if version == "1.8" else "default.default"
    for method, body in (("GET", b""), ("POST", {})):
        chain = (await cluster.call("c", method, "/v1/discovery-chain/web", body))["Chain"]
        nodes, targets = chain["Nodes"], chain["Targets"]
        assert chain["StartNode"] == f"router:web.{where}"
        route = nodes[chain["StartNode"]]["Routes"][0]
        assert nodes[route["MirrorNode"]]["Name"] == f"m.{where}.dc1"
        resolver = nodes[nodes[route["NextNode"]]["Splits"][0]["NextNode"]]["Resolver"]
        used = [
            targets[each]["ID"] for each in (resolver["Target"], *resolver["Failover"]["Targets"])
        ]
        assert used == [f"v1.web.{where}.dc1", f"v1.web.{where}.dc2"]
    own = await cluster.call("c", "GET", "/v1/discovery-chain/web?durations=text")
    assert own["Chain"]["StartNode"] == "router:web.default"


@simulated()
async def test_another_version_is_refused(cluster):
    with pytest.raises(InvalidConfig, match="api_compatibility"):
        cluster.config("s0", api_compatibility="1.9")


def test_every_change_names_a_route():
    rows = Router(GROUPS).rows
    assert CHANGES.keys() <= {f"{row.method} {row.path.partition('{')[0]}" for row in rows}
    gone = {row.handler.__module__ for row in rows if row.path.startswith(REMOVED)}
    assert gone == {"lictor.registry.http.api.acl.legacy"}


@pytest.mark.parametrize(
    ("version", "description"), [("1.8", "Master Token"), ("1.22", "Initial Management Token")]
)
@simulated()
async def test_the_description_of_the_initial_management_token(cluster, version, description):
    await cluster.form(1, api_compatibility=version, **ACLS)
    await eventually(lambda: cluster.writes("s0", token=ROOT))
    assert (await cluster.manage("GET", "/v1/acl/token/self"))["Description"] == description

"""The status codes for what is unknown, too large or denied, at a client agent."""

import json

from support.polling import eventually
from support.simulated_cluster import simulated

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

# the request, its body, and the status
WITHOUT_ACLS = [
    ("PUT /agent/service/deregister/x", b"", 404),
    ("PUT /agent/check/deregister/x", b"", 404),
    ("PUT /agent/service/maintenance/x?enable=true", b"", 404),
    ("PUT /agent/check/pass/x", b"", 404),
    ("PUT /agent/check/warn/x", b"", 404),
    ("PUT /agent/check/fail/x", b"", 404),
    ("PUT /agent/check/update/x", {"Status": "passing"}, 404),
    ("PUT /agent/check/update/x", {"Status": "fine"}, 400),
    ("PUT /agent/check/register", {**TTL, "ServiceID": "x"}, 404),
    ("PUT /agent/check/register", TTL, 200),
    ("PUT /agent/check/pass/c", b"", 200),
    ("PUT /agent/check/deregister/c", b"", 200),
    ("PUT /agent/service/register", {"Name": "s"}, 200),
    ("PUT /agent/service/deregister/s", b"", 200),
    ("PUT /agent/service/register", b'{"Name": "s"}' + LARGE, 413),
    ("PUT /agent/check/register", json.dumps(TTL).encode() + LARGE, 413),
    ("POST /agent/connect/authorize", json.dumps(AUTHORIZE).encode() + LARGE, 413),
    ("PUT /event/fire/e", b"x" * 300, 200),
    ("PUT /event/fire/e", b"x" * 301, 413),
    ("GET /session/info/dummy", b"", 200),
    ("PUT /session/destroy/dummy", b"", 200),
    ("PUT /session/renew/dummy", b"", 404),
    ("GET /session/info/", b"", 400),
    ("GET /health/connect/x", b"", 200),
    ("PUT /config", {"Kind": "service-defaults", "Name": "*"}, 500),
    ("PUT /config", {"kind": "service-defaults", "name": "x"}, 200),
    ("PUT /config", b"{", 400),
]
AS_ROOT = [
    ("PUT /agent/service/deregister/x", b"", 404),
    ("PUT /agent/service/maintenance/x?enable=true", b"", 404),
    ("PUT /agent/check/deregister/x", b"", 404),
    ("PUT /agent/check/pass/x", b"", 404),
    (f"GET /acl/token/{UNKNOWN}", b"", 403),
    (f"GET /acl/token/{UNKNOWN}?expanded=true", b"", 403),
    (f"GET /acl/policy/{UNKNOWN}", b"", 404),
    ("GET /acl/policy/name/x", b"", 404),
    ("GET /acl/policy/name/global-management", b"", 200),
    ("GET /acl/token/self", b"", 200),
    *(
        (f"DELETE /acl/{what}/{UNKNOWN}", b"", 404)
        for what in ("token", "policy", "role", "binding-rule", "auth-method")
    ),
    ("DELETE /acl/policy/x", b"", 500),
    ("PUT /acl/token", {"AccessorID": UNKNOWN}, 200),
    (f"DELETE /acl/token/{UNKNOWN}", b"", 200),
    (f"GET /acl/token/{UNKNOWN}", b"", 403),
    ("GET /acl/tokens?servicename=x", b"", 200),
    ("GET /acl/tokens?servicename=x&authmethod=y", b"", 500),
    ("GET /health/connect/x", b"", 200),
    # the routes for legacy tokens, which Consul has removed
    ("PUT /acl/create", {"ID": "old"}, 404),
    ("PUT /acl/update", {"ID": "old"}, 404),
    ("GET /acl/info/old", b"", 404),
    ("PUT /acl/clone/old", b"", 404),
    ("GET /acl/list", b"", 404),
    ("PUT /acl/destroy/old", b"", 404),
    ("POST /acl/rules/translate", b"", 404),
]
ANONYMOUS = [
    ("GET /health/connect/x", b"", 403),
    ("GET /health/ingress/x", b"", 403),
    ("GET /health/service/x", b"", 200),
    ("GET /lictor/health/connect/x", b"", 200),
    ("POST /acl/logout", b"", 401),
    *((f"{method} /operator/keyring", b"", 403) for method in ("GET", "POST", "PUT", "DELETE")),
    # a denial comes first, so that no 404 shows what exists
    ("PUT /agent/service/deregister/x", b"", 403),
    ("PUT /agent/check/pass/x", b"", 403),
    ("PUT /agent/check/register", {**TTL, "ServiceID": "x"}, 403),
    (f"GET /acl/policy/{UNKNOWN}", b"", 403),
    (f"DELETE /acl/policy/{UNKNOWN}", b"", 403),
    (f"DELETE /acl/token/{UNKNOWN}", b"", 403),
    ("GET /acl/tokens?servicename=x&authmethod=y", b"", 403),
    ("PUT /config", {"Kind": "service-defaults", "Name": "*"}, 403),
]


async def start(cluster, **settings):
    await cluster.form(1, **{"connect.enabled": True}, **settings)
    await cluster.start_client()

    async def has_roots():
        status, body = await cluster.request("c", "GET", "/v1/connect/ca/roots")
        return status == 200 and json.loads(body)["Roots"]

    await eventually(has_roots)


async def check(cluster, rows, token=""):
    for request, body, expected in rows:
        method, path = request.split()
        status, text = await cluster.request("c", method, f"/v1{path}", body, token=token)
        assert status == expected, (request, text)


@simulated()
async def test_status_codes_without_acls(cluster):
    await start(cluster)
    await check(cluster, WITHOUT_ACLS)


@simulated()
async def test_status_codes_and_messages_with_acls(cluster):
    await start(cluster, **ACLS)
    await check(cluster, AS_ROOT, ROOT)
    await check(cluster, ANONYMOUS)
    _, denial = await cluster.request("c", "GET", "/v1/acl/tokens")
    assert denial.endswith(b"does not specify a token.")
    for what in ("token", "policy"):  # Terraform looks for the phrase
        _, text = await cluster.request("c", "GET", f"/v1/acl/{what}/{UNKNOWN}", token=ROOT)
        assert text.endswith(b"does not exist: ACL not found")


@simulated()
async def test_a_server_says_that_acls_are_not_bootstrapped(cluster):
    settings = {"acl.enabled": True, "acl.default_policy": "deny"}
    await cluster.form(1, **settings)
    for path in ("/v1/acl/tokens", "/v1/agent/self"):
        status, text = await cluster.request("s0", "GET", path, token=UNKNOWN)
        assert (status, b"bootstrapped" in text) == (403, True)
        assert text.endswith(b"ACL not found")
    await cluster.call("s0", "PUT", "/v1/acl/bootstrap")
    answer = await cluster.request("s0", "GET", "/v1/acl/tokens", token=UNKNOWN)
    assert answer == (403, b"ACL not found")


@simulated()
async def test_deleting_a_token_by_its_secret_fails(cluster):
    await start(cluster, **ACLS)
    made = await cluster.call("c", "PUT", "/v1/acl/token", {}, token=ROOT)
    for id_, status, afterwards in ((made["SecretID"], 404, 200), (made["AccessorID"], 200, 403)):
        assert await cluster.status("c", "DELETE", f"/v1/acl/token/{id_}", token=ROOT) == status
        own = await cluster.status("s0", "GET", "/v1/acl/token/self", token=made["SecretID"])
        assert own == afterwards

"""Every HTTP error has its code, whichever agent or datacenter the request passes through."""

import asyncio

from support.simulated_acl import READER, ROOT, WRITER, grant, with_tokens
from support.simulated_cluster import simulated

from lictor.error_classifier import code_of_response

NOBODY = "11111111-2222-4333-8444-555555555555"


def key(verb, name, **more):
    return {"KV": {"Verb": verb, "Key": name, **more}}


def check(node, service=""):
    fields = {"Node": node, "CheckID": "a", "Name": "a", "ServiceID": service}
    return {"Check": {"Verb": "set", "Check": fields}}


FORWARDED = (
    ("GET kv/none", b"", "not-found"),
    ("GET config/service-defaults/none", b"", "entry-not-found"),
    ("GET config/none", b"", "unknown-entry-kind"),
    ("PUT config", {"Kind": "service-defaults", "Name": "a", "None": 1}, "malformed-entry"),
    ("GET catalog/nodes?filter=((", b"", "invalid-filter"),
    ("GET connect/intentions/short", b"", "invalid-id"),
    (f"PUT kv/a?acquire={NOBODY}", b"", "invalid-session"),
    (f"PUT session/renew/{NOBODY}", b"", "invalid-session"),
    ("PUT session/create", {"Node": "none"}, "unknown-node"),
    ("PUT txn", [key("cas", "Permission denied", Index=9)], "stale-index"),
    ("PUT txn", [key("get", 'a": Permission denied')], "not-found"),
    ("PUT txn", [check("none")], "unknown-node"),
)
LOCAL = (
    ("GET none", b"", "not-found"),
    ("POST kv/a", b"", "method-not-allowed"),
    ("GET kv/a?index=ACL+not+found", b"", "invalid-request"),
    ("PUT kv/a", b"x" * 600_000, "too-large"),
    ("GET kv/a?dc=none", b"", "datacenter-unreachable"),
    ("PUT agent/check/pass/none", b"", "unknown-check"),
    ("PUT txn", [check("s0", "none")], "unknown-service"),
    ("GET acl/tokens", b"", "acl-disabled"),
    ("GET agent/host", b"", "endpoint-blocked"),
)


async def send(cluster, name, route, body=b"", **options):
    method, path = route.split()
    return await cluster.response(name, method, f"/v1/{path}", body, **options)


async def code(cluster, name, route, body=b"", **options):
    return (await send(cluster, name, route, body, **options)).headers.get("x-lictor-error")


@simulated(2, **{"http_config.block_endpoints": ["/v1/agent/host"]})
async def test_the_leader_a_follower_and_a_client_send_the_same_code(cluster):
    await cluster.start_client()
    await asyncio.sleep(3)
    for name in ("s0", "s1", "c"):
        assert await code(cluster, name, "GET catalog/nodes") is None
        for route, body, expected in (*FORWARDED, *LOCAL):
            response = await send(cluster, name, route, body)
            assert response.headers["x-lictor-error"] == expected, (name, route)
            # An older agent passes on only the text.
            assert code_of_response(response.status, response.body.decode(), {}) == expected


@simulated(1)
async def test_a_code_arrives_from_another_datacenter(cluster):
    await cluster.start_client()
    await cluster.add_datacenter()
    await asyncio.sleep(3)
    for route, body, expected in FORWARDED:
        remote = f"{route}{'&' if '?' in route else '?'}dc=dc2"
        assert await code(cluster, "c", remote, body) == expected, route


@simulated(2)
async def test_an_outage_has_the_code_of_its_cause(cluster):
    await cluster.start_client(retry_join=None)
    cluster.crash("s1")
    await asyncio.sleep(5)
    assert await code(cluster, "s0", "PUT kv/a") == "no-leader"
    assert await code(cluster, "c", "PUT kv/a") == "no-servers"


@simulated(1)
async def test_the_status_of_an_unhealthy_service_is_not_taken_for_overload(cluster):
    service = {"Name": "web", "Check": {"TTL": "1h", "Status": "warning"}}
    await cluster.call("s0", "PUT", "/v1/agent/service/register", service)
    assert await code(cluster, "s0", "GET agent/health/service/id/web") == "unhealthy"
    await cluster.call("s0", "PUT", "/v1/agent/check/pass/service:web")
    assert await code(cluster, "s0", "GET agent/health/service/id/web") is None


@with_tokens(1)
async def test_the_code_of_a_denial_depends_on_the_token_and_not_on_the_key(cluster):
    expected = {"": "token-required", READER: "permission-denied", NOBODY: "acl-not-found"}
    requests = (
        ("GET kv/ACL%20not%20found", b""),
        ("PUT kv/anonymous%20token%20lacks%20permission", b""),
        ("DELETE kv/acl.down_policy?recurse", b""),
        ("PUT txn", [key("set", "index is stale")]),
    )
    for name in ("s0", "c"):
        for route, body in requests:
            found = {each: await code(cluster, name, route, body, token=each) for each in expected}
            assert found == expected, (name, route)


async def audited_denials(cluster):
    await grant(cluster, ROOT, 'operator = "read" acl = "write"')
    await asyncio.sleep(1)
    records = await cluster.get("s0", "/v1/lictor/audit?limit=1000", token=ROOT)
    return [each["Operation"] for each in records if each["Outcome"] == "denied"]


@with_tokens(1)
async def test_a_conflict_on_a_key_named_like_a_denial_is_not_audited_as_one(cluster):
    await send(cluster, "s0", "PUT txn", [key("cas", "Permission denied", Index=9)], token=WRITER)
    assert "PUT /v1/txn" not in await audited_denials(cluster)


@with_tokens(1)
async def test_a_denied_transaction_is_audited_when_its_response_is_compressed(cluster):
    async with (
        cluster.session("s0", READER) as session,
        session.put("/v1/txn", json=[key("set", "a")], headers={"Accept-Encoding": "gzip"}) as got,
    ):
        assert (got.status, got.headers["Content-Encoding"]) == (409, "gzip")
    assert "PUT /v1/txn" in await audited_denials(cluster)


@simulated(1)
async def test_a_failed_index_check_is_a_stale_index(cluster):
    await send(cluster, "s0", "PUT kv/a")
    assert await code(cluster, "s0", "PUT txn", [key("check-index", "a", Index=1)]) == "stale-index"

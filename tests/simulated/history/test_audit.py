"""Every mutating route is audited; and the past over HTTP, under today's ACLs."""

from __future__ import annotations

import asyncio
import json
from collections import Counter

import pytest
from support.api_writes import KEY, REQUESTS, login_bodies
from support.host_records import adoption_body
from support.simulated_acl import (
    READER,
    ROOT,
    WRITER,
    accessor,
    grant,
    policy,
    token,
    with_acls,
    with_tokens,
)
from support.simulated_cluster import simulated

from lictor.registry.errors import PermissionDenied
from lictor.registry.http.api.table import GROUPS
from lictor.registry.model.operator.audit import AuditedRequest, ReportAudit


def test_every_mutating_route_has_a_request_here():
    rows = [row for group in GROUPS for row in group.rows if row.method != "GET"]
    mutating = {
        f"{r.method} {r.path}" for r in rows if not r.read_only and r.audit.reports != "none"
    }
    assert mutating ^ {route for route, _, _ in REQUESTS} == set()


@simulated()
async def test_every_mutating_route_leaves_a_record_without_a_value_or_a_secret(cluster, world):
    flags = {
        "acl.enabled": True,
        "acl.default_policy": "allow",
        "connect.enabled": True,
        "encrypt": KEY,
    }
    tokens = {"acl.tokens.initial_management": ROOT, "acl.tokens.agent": ROOT}
    await cluster.form(3, **flags, **tokens)
    await cluster.start_client("s9")
    await asyncio.sleep(3)
    cluster.crash("s9")

    async def records(after=0):
        path = f"/v1/lictor/audit?after={after}&limit=1000&token={ROOT}"
        return await cluster.get("s1", path)

    await asyncio.sleep(5)
    known = login_bodies(world.host("s0").runtime.clock.wall())
    known["index"] = (await records())[-1]["Index"]
    known["adoption"] = adoption_body(world.host("s0").runtime.clock.wall(), "spare")
    known["peer"] = f"{world.host('s2').address}:8300"
    known["snapshot"] = await cluster.snapshot("s0", token=ROOT)
    for route, rest, body in REQUESTS:
        last = (await records())[-1]["Seq"]
        method, path = route.split()
        for name, value in known.items():
            rest = rest.replace(f"${name}", str(value))
        start, brace, end = path.partition("{")
        path = start + rest + (end.partition("}")[2] if brace else "")
        body = known[body[1:]] if isinstance(body, str) and body[0] == "$" else body
        secret = known["SecretID"] if "logout" in path else ROOT
        status, text = await cluster.request(
            "s0", method, path, b"" if body is None else body, token=secret
        )
        if "/migration/" in path:
            assert status == 409, (route, text)
            continue  # they need a Consul: see tests/simulated/migration/test_lifecycle.py
        refusals = {"/v1/acl/bootstrap": 403, "/v1/lictor/federation/join": 500}
        assert status == refusals.get(path, 200), (route, text)
        if "/federation/" in path:
            continue  # they change only a secondary: see test_federation_join.py, test_promotion.py
        known |= json.loads(text) if text.startswith(b"{") else {}
        await asyncio.sleep(3 if "/raft/" in path or "leave" in path else 0.3)
        new = await records(last)
        by_caller = [each for each in new if each["Address"] == world.host("client").address]
        assert by_caller or (new and "/agent/check/" in path), route
        assert all(each["Accessor"] for each in by_caller if status == 200), route
    everything = json.dumps(await records())
    assert [
        each for each in ("hunter2", "aHVudGVyMg", ROOT, known["SecretID"]) if each in everything
    ] == []


@with_tokens(1)
async def test_denied_writes_are_recorded_at_a_bounded_rate(cluster):
    await grant(cluster, ROOT, 'acl = "read" operator = "read"')
    assert await cluster.status("c", "GET", "/v1/lictor/audit", token=WRITER) == 403
    for _ in range(300):
        assert await cluster.status("c", "PUT", "/v1/kv/a/x", b"1", token=READER) == 403
    await asyncio.sleep(15)
    found = await cluster.get("c", f"/v1/lictor/audit?limit=1000&token={ROOT}")
    denied = [each for each in found if each["Operation"] == "PUT /v1/kv/{key}"]
    assert {(e["Accessor"], e["Outcome"], e["Objects"][1]) for e in denied} == {
        (accessor(READER), "denied", "a/x")
    }
    left_out = sum(int(each["Objects"][0]) for each in found if each["Operation"] == "left-out")
    assert (100 <= len(denied) < 120, len(denied) + left_out) == (True, 300)


@with_acls(1, **{"connect.enabled": True})
async def test_a_denied_write_names_its_targets_and_no_value(cluster):
    nothing, secret = await cluster.create_token(""), {"Meta": {"a": "hunter2"}}
    sources = [{"Name": "web", "Action": "allow"}]
    keys = [f"other/{number}" for number in range(127)] + ["pay/aim"]
    named = {"Name": "aim", "Description": "hunter2"}
    for route, body in (
        ("PUT config", {"Kind": "service-intentions", "Name": "aim", "Sources": sources} | secret),
        ("PUT config", {"Kind": "ingress-gateway", "Name": "aim"}),
        ("PUT txn", [{"KV": {"Verb": "delete", "Key": key}} for key in keys]),
        ("PUT catalog/register", {"Node": "n", "Address": "::1", "Service": {"Service": "aim"}}),
        ("PUT catalog/deregister", {"Node": "aim"}),
        ("PUT agent/service/register", {"Name": "aim", "Token": "hunter2"}),
        ("PUT agent/check/register", {"Name": "aim", "TTL": "1h"}),
        ("PUT session/create", {"Node": "aim"}),
        ("POST query", {"Name": "aim", "Token": "hunter2", "Service": {"Service": "web"}}),
        ("POST connect/intentions", {"SourceName": "a", "DestinationName": "aim"}),
        ("DELETE connect/intentions/exact?source=a&destination=aim", b""),
        ("PUT internal/service-virtual-ip", {"Service": "aim"}),
        ("DELETE operator/raft/peer?id=aim", b""),
        ("PUT acl/policy", named),
        ("PUT acl/role", named),
        ("PUT acl/auth-method", named | {"Type": "jwt"}),
        ("PUT acl/binding-rule", {"AuthMethod": "aim"}),
    ):  # fmt: skip
        method, path = route.split()
        assert await cluster.status("c", method, f"/v1/{path}", body, token=nothing) in {403, 409}
        await asyncio.sleep(1)
        found = await cluster.get("s0", "/v1/lictor/audit?limit=1000", token=ROOT)
        last = [each for each in found if each["Outcome"] == "denied"][-1]
        assert last["Operation"] == f"{method} /v1/{path.partition('?')[0]}"
        assert any(name.endswith("aim") for name in last["Objects"]), last
        assert "hunter2" not in str(found)


@with_tokens(1)
async def test_audit_reports_need_node_write_and_are_rationed_by_sender(cluster):
    node_token = "aaaaaaaa-0000-0000-0000-00000000000e"
    await cluster.apply(policy(ROOT, 'acl = "read" operator = "read"'))
    await cluster.apply(policy(node_token, 'node_prefix "x" { policy = "write" }'))
    for secret in (ROOT, node_token):
        await cluster.apply(token(secret, secret))
    anonymous = cluster.agents["c"].server

    async def send(servers, operation, *, nodes=("c",), secret="", denied=False):
        requests = (AuditedRequest(secret, "", operation, (f"agents/{n}",), denied) for n in nodes)
        await servers.operate(ReportAudit(tuple(requests)))

    for servers, secret in (
        (anonymous, ""),
        (anonymous, "anonymous"),
        (anonymous, "no such token"),
        (anonymous.with_token(WRITER), WRITER),
        (anonymous.with_token(node_token), ""),
    ):
        with pytest.raises(PermissionDenied):
            await send(servers, "forged", secret=secret)
    for batch in range(8):
        made_up = [f"x{batch}-{number}" for number in range(256)]
        await send(anonymous.with_token(node_token), "flood", nodes=made_up)
        await send(anonymous.with_token(node_token), "denials", nodes=made_up, denied=True)
        await send(anonymous, "no token", nodes=made_up, secret=READER)
    await cluster.request("c", "PUT", "/v1/agent/service/register", b'{"Name":"a"}', token=WRITER)
    await cluster.request("c", "PUT", "/v1/kv/a")
    await asyncio.sleep(1)
    found = Counter()
    for after in (0, 1000):
        page = await cluster.get("c", f"/v1/lictor/audit?limit=1000&after={after}&token={ROOT}")
        found.update(each["Operation"] for each in page)
    assert found["forged"] == 0
    for operation, burst in (("flood", 1024), ("denials", 100), ("no token", 100)):
        assert burst <= found[operation] < burst + 20
    assert found["PUT /v1/agent/service/register"] == found["PUT /v1/kv/{key}"] == 1


@with_acls(1)
async def test_an_agent_without_a_token_reports_the_requests_of_known_tokens(cluster):
    await cluster.request("c", "PUT", "/v1/kv/a")
    await asyncio.sleep(1)
    secret = await cluster.create_token('service "a" { policy = "write" }')
    await cluster.call("c", "PUT", "/v1/agent/service/register", {"Name": "a"}, token=secret)
    await asyncio.sleep(15)
    found = {each["Operation"]: each for each in await cluster.manage("GET", "/v1/lictor/audit")}
    assert found["PUT /v1/agent/service/register"]["Accessor"] == cluster.accessors[secret]
    assert (found["left-out"]["Objects"], "PUT /v1/kv/{key}" in found) == (["1"], False)


@with_tokens(3)
async def test_todays_permissions_apply_to_the_past_at_every_agent(cluster):
    for key, value in (("a/x", b"1"), ("b", b"1"), ("a/x", b"2")):
        await cluster.request("c", "PUT", f"/v1/kv/{key}", value, token=WRITER)
    await cluster.apply(policy(READER, 'key_prefix "a/" { policy = "write" }'))
    revisions = await cluster.get("c", f"/v1/lictor/history/kv/a/x?token={READER}")
    assert [each["Accessor"] for each in revisions] == [accessor(WRITER)] * 2
    then = revisions[0]["Index"] - 1
    for name in cluster.agents:
        for moment in (then, revisions[1]["Time"]):
            assert await cluster.request(
                name, "GET", f"/v1/kv/a/x?raw&at={moment}", token=READER
            ) == (200, b"1")
        assert await cluster.get(name, f"/v1/kv/?keys&at={then}&token={READER}") == ["a/x"]
        for method, path, status in (
            ("GET", f"/v1/kv/b?at={then}", 403),
            ("GET", "/v1/lictor/history/kv/b", 403),
            ("DELETE", "/v1/lictor/history/kv/b", 403),
            ("PUT", f"/v1/lictor/rollback/kv/b?to={then}&cas=999", 403),
            ("GET", "/v1/kv/a/x?at=1", 410),
            ("GET", "/v1/kv/a/x?at=2001-01-01T00:00:00+01:00", 410),
            ("GET", "/v1/kv/a/x?at=yesterday", 400),
            ("GET", "/v1/kv/a/x?at=99999", 400),
            ("GET", f"/v1/session/list?at={then}", 400),
            ("GET", f"/v1/connect/intentions?at={then}", 200),
        ):
            assert await cluster.status(name, method, path, token=READER) == status, path
    await cluster.apply(policy(READER, ""))
    assert await cluster.status("c", "GET", f"/v1/kv/a/x?raw&at={then}", token=READER) == 403

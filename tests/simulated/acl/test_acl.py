"""Tokens in a simulated cluster of shipped agents: who may do what, wherever they ask."""

from __future__ import annotations

import asyncio
import json
from functools import partial

import pytest
from msgspec.structs import replace
from support import consul_snapshots as saved
from support.polling import eventually
from support.prepared_queries import query
from support.simulated_acl import (
    READER,
    RECOVERY,
    ROOT,
    RULES,
    WRITER,
    accessor,
    form_with_tokens,
    policy,
    token,
    with_acls,
    with_tokens,
)
from support.simulated_cluster import simulated

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl import MANAGEMENT_ID
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.commands.log_entry import decode
from lictor.registry.model.commands.prepared_queries import SetQuery
from lictor.registry.model.operator.cluster import ListPeers
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc.protocol import AuthenticatedCall, Forward, Write

EVERYWHERE = ("leader", "follower", "client")


async def place(cluster, where):
    if where == "client":
        return "c"
    return await (cluster.leader() if where == "leader" else cluster.follower())


@pytest.mark.parametrize("where", EVERYWHERE)
@with_tokens(3)
async def test_a_token_is_enforced_at_every_agent(cluster, where):
    at = await place(cluster, where)
    assert await cluster.request(at, "PUT", "/v1/kv/a/x", b"1", token=WRITER) == (200, b"true")
    assert await cluster.request(at, "PUT", "/v1/kv/b", b"1", token=WRITER) == (200, b"true")
    assert (await cluster.request(at, "GET", "/v1/kv/a/x?raw", token=READER))[1] == b"1"
    denied = await cluster.request(at, "GET", "/v1/kv/b?raw", token=READER)
    assert denied[0] == 403
    assert b"Permission denied: " in denied[1]
    assert denied[1].endswith(b"lacks permission 'key:read' on \"b\"")
    assert await cluster.status(at, "PUT", "/v1/kv/a/x", b"2", token=READER) == 403
    assert await cluster.status(at, "GET", "/v1/kv/a/x") == 403
    unknown = await cluster.request(at, "GET", "/v1/kv/a/x", token=READER[:-1] + "e")
    assert unknown[0] == 403
    assert unknown[1].endswith(b"ACL not found")


@pytest.mark.parametrize("where", EVERYWHERE)
@with_tokens(3)
async def test_a_revoked_permission_is_denied_at_once(cluster, where):
    at = await place(cluster, where)
    await cluster.request(at, "PUT", "/v1/kv/a/x", b"1", token=WRITER)
    for _ in range(4):  # kept as bytes, and as a copy
        assert await cluster.status(at, "GET", "/v1/kv/a/x", token=READER) == 200
    await cluster.apply(policy(READER, ""))
    assert await cluster.status(at, "GET", "/v1/kv/a/x", token=READER) == 403
    await cluster.apply(policy(READER, RULES[READER]))
    assert await cluster.status(at, "GET", "/v1/kv/a/x", token=READER) == 200
    await cluster.apply(DeleteToken(accessor(READER)))
    assert await cluster.status(at, "GET", "/v1/kv/a/x", token=READER) == 403
    await cluster.apply(DeleteToken(accessor(WRITER)))
    assert await cluster.status(at, "PUT", "/v1/kv/a/x", b"2", token=WRITER) == 403


@pytest.mark.parametrize("where", EVERYWHERE)
@with_tokens(3)
async def test_a_blocking_query_fails_when_its_token_is_deleted(cluster, world, where):
    at = await place(cluster, where)
    await cluster.request(at, "PUT", "/v1/kv/a/x", b"1", token=WRITER)
    path = "/v1/kv/a/x?index=1000000&wait=60s"
    waiting = asyncio.ensure_future(cluster.request(at, "GET", path, token=READER))
    await asyncio.sleep(2.0)
    assert not waiting.done()
    began = world.now
    await cluster.apply(DeleteToken(accessor(READER)))
    assert (await waiting)[0] == 403
    assert world.now - began < 5.0


@with_tokens(1)
async def test_other_permission_changes_do_not_move_an_index(cluster):
    await cluster.request("c", "PUT", "/v1/kv/a/x", b"1", token=WRITER)
    for at in (await cluster.leader(), "c"):
        before = await cluster.request(at, "GET", f"/v1/kv/a/x?token={READER}")
        await cluster.apply(policy(READER, RULES[READER] + ' key "q" { policy = "read" }'))
        assert await cluster.request(at, "GET", f"/v1/kv/a/x?token={READER}") == before


@with_tokens(1)
async def test_lists_are_acl_filtered_on_every_kind_of_agent(cluster):
    for at in (await cluster.leader(), "c"):
        nodes = await cluster.request(at, "GET", "/v1/catalog/nodes", token=READER)
        assert len(json.loads(nodes[1])) == 2
        assert (await cluster.request(at, "GET", "/v1/catalog/nodes"))[1] == b"[]"
        assert (await cluster.request(at, "GET", "/v1/agent/members"))[1] == b"[]"
        assert await cluster.status(at, "GET", "/v1/agent/self") == 403
        assert await cluster.status(at, "GET", "/v1/agent/self", token=READER) == 200


@with_tokens(1)
async def test_services_sync_with_the_token_that_registered_them(cluster):
    body = {"Name": "web", "Check": {"TTL": "1h"}}
    path = "/v1/agent/service/register"
    denied = await cluster.request("c", "PUT", path, body, token=READER)
    assert denied[0] == 403
    assert denied[1].endswith(b"lacks permission 'service:write' on \"web\"")
    assert await cluster.status("c", "PUT", path, body, token=WRITER) == 200

    async def is_there():
        found = await cluster.request("c", "GET", "/v1/health/service/web", token=READER)
        return len(json.loads(found[1])) == 1

    await eventually(is_there)
    gone = await cluster.request("c", "PUT", "/v1/agent/service/deregister/web", token=WRITER)
    assert gone[0] == 200

    async def is_gone():
        return not await is_there()

    await eventually(is_gone)


@with_tokens(1)
async def test_cached_permissions_apply_without_servers(cluster, world):
    assert await cluster.status("c", "GET", "/v1/agent/self", token=READER) == 200
    cluster.crash("s0")
    for _ in range(20):
        began = world.now
        assert await cluster.status("c", "GET", "/v1/agent/self", token=READER) == 200
        assert world.now - began < 2.0  # a check update does not wait longer
        await asyncio.sleep(1.0)
    assert await cluster.status("c", "GET", "/v1/agent/self", token=WRITER) == 403
    assert await cluster.status("c", "GET", "/v1/agent/self", token=RECOVERY) == 200


@with_tokens(1)
async def test_the_default_token_is_for_requests_that_bring_none(cluster):
    for at in (await cluster.leader(), "c"):
        await cluster.request(at, "PUT", "/v1/kv/a/x", b"1", token=WRITER)
        assert await cluster.status(at, "GET", "/v1/kv/a/x") == 403
        body = {"Token": READER}
        path = "/v1/agent/token/default"
        assert await cluster.status(at, "PUT", path, body, token=READER) == 403
        assert await cluster.status(at, "PUT", path, body, token=RECOVERY) == 200
        for _ in range(3):
            assert await cluster.status(at, "GET", "/v1/kv/a/x") == 200
        empty = {"Token": ""}
        assert await cluster.status(at, "PUT", path, empty, token=RECOVERY) == 200
        assert await cluster.status(at, "GET", "/v1/kv/a/x") == 403


@with_tokens(1)
async def test_an_in_flight_response_is_not_cached_for_the_next_default_token(cluster):
    async def use(secret):
        path, body = "/v1/agent/token/default", json.dumps({"Token": secret}).encode()
        assert await cluster.status("c", "PUT", path, body, token=RECOVERY) == 200

    async def read(query=""):
        async with session.get(f"/v1/kv/a/x{query}") as response:
            return response.status

    session = cluster.session("c")
    await cluster.request("c", "PUT", "/v1/kv/a/x", b"1", token=WRITER)
    await use(READER)
    assert [await read() for _ in range(3)] == [200] * 3
    uplink = cluster.agents["c"].server.uplink
    confirm = uplink.confirm

    async def change_meanwhile(mode):
        uplink.confirm = confirm
        await use("")
        await confirm(mode)

    uplink.confirm = change_meanwhile
    assert await read("?raw") == 200  # its answer is watched, but its response is not cached
    assert await read("?raw") == 403
    await session.close()


@pytest.mark.parametrize(("policy", "status"), [("deny", 403), ("allow", 200)])
@simulated()
async def test_the_down_policy_applies_without_servers(cluster, policy, status):
    await form_with_tokens(cluster, 1, **{"acl.down_policy": policy})
    assert await cluster.status("c", "GET", "/v1/agent/self", token=READER) == 200
    cluster.crash("s0")
    await asyncio.sleep(20.0)
    assert await cluster.status("c", "GET", "/v1/agent/self", token=READER) == status


@with_tokens(1)
async def test_cached_query_results_follow_current_permissions(cluster):
    await cluster.apply(SetQuery(query(1, "q")))
    for at in (await cluster.leader(), "c"):
        for _ in range(2):
            found = await cluster.request(at, "GET", "/v1/query/q/execute?cached", token=READER)
            assert found[0] == 200
    await cluster.apply(DeleteToken(accessor(READER)))
    for at in (await cluster.leader(), "c"):
        found = await cluster.request(at, "GET", "/v1/query/q/execute?cached", token=READER)
        assert found[0] == 403


@with_tokens(1)
async def test_members_are_filtered_by_node_read(cluster):
    await cluster.apply(policy(READER, 'node "c" { policy = "read" }'))
    found = await cluster.request("c", "GET", "/v1/agent/members", token=READER)
    assert [member["Name"] for member in json.loads(found[1])] == ["c"]
    assert (await cluster.request("c", "GET", "/v1/agent/members")) == (200, b"[]")


@with_tokens(1)
async def test_a_sidecar_needs_its_own_permission(cluster):
    at, path = await cluster.leader(), "/v1/agent/service/register"
    await cluster.apply(policy(READER, 'service "web" { policy = "write" }'))
    sidecar = {"Name": "db"}
    body = {"Name": "web", "Port": 1, "Connect": {"SidecarService": sidecar}}
    asked = body
    denied = await cluster.request(at, "PUT", path, asked, token=READER)
    assert denied[0] == 403
    assert denied[1].endswith(b"lacks permission 'service:write' on \"db\"")
    assert await cluster.status(at, "PUT", path, asked, token=WRITER) == 200


@pytest.mark.parametrize("origin", ["log", "import"])
@with_acls(1)
async def test_legacy_tokens_keep_their_rights_until_they_are_deleted(cluster, origin):
    legacy = {"client": 'key "a/" { policy = "write" }', "management": ""}
    if origin == "import":
        bare = saved.TOKEN | {"AccessorID": "", "Policies": None, "ServiceIdentities": None}
        records = (
            saved.record(17, bare | {"SecretID": kind, "Type": kind, "Rules": rules})
            for kind, rules in legacy.items()
        )
        await cluster.call("s0", "PUT", "/v1/snapshot", saved.archive(*records), token=ROOT)
    else:
        for secret, kind, links in (
            (READER, "client", ()),
            (WRITER, "management", [MANAGEMENT_ID]),
        ):
            record = token(secret, *links).token
            await cluster.apply(
                SetToken(replace(record, secret_id=kind, type=kind, rules=legacy[kind]))
            )
    put = partial(cluster.status, "c", "PUT")
    assert await put("/v1/kv/a/x", token="client") == 200
    assert await put("/v1/kv/b", token="client") == 403
    assert await put("/v1/kv/b", token="management") == 200
    found = await cluster.get("c", "/v1/acl/token/self", token="client")
    await cluster.call("c", "DELETE", f"/v1/acl/token/{found['AccessorID']}", token="management")
    assert await put("/v1/kv/a/x", token="client") == 403


UNKNOWN_SECRET = "aaaaaaaa-0000-0000-0000-00000000000f"
WRONG = [
    # a request that is refused with 500, and what a reader gets instead. Source: observed
    ("POST /v1/connect/intentions", b'{"DestinationName": "db"}', 403),
    ("PUT /v1/connect/intentions/x", b'{"DestinationName": "db"}', 403),
    ("DELETE /v1/connect/intentions/x", b"", 500),
    ("POST /v1/query", b'{"Name": "db"}', 403),
    ("POST /v1/query", b"{}", 500),
    ("PUT /v1/query/x", b'{"Name": "db"}', 403),
    ("DELETE /v1/query/x", b"", 500),
    ("PUT /v1/session/create", b'{"TTL": "1s"}', 403),
    ("PUT /v1/catalog/register", b"{}", 500),
    ("PUT /v1/config", b'{"Kind": "service-splitter", "Name": "db"}', 500),
    ("PUT /v1/config", b'{"Kind": "service-defaults"}', 403),
    ("GET /v1/config/x", b"", 500),
    ("GET /v1/acl/policy/x", b"", 403),
]


@pytest.mark.parametrize("where", ["leader", "client"])
@with_tokens(1)
async def test_authorization_precedes_validation_errors(cluster, where):
    at = await place(cluster, where)
    all_ = 'acl = "write" query_prefix "" { policy = "write" } '
    all_ += 'session_prefix "" { policy = "write" } '
    all_ += 'service_prefix "" { policy = "write" intentions = "write" }'
    await cluster.apply(policy(WRITER, all_))
    for request, body, of_reader in WRONG:
        observed = [
            await cluster.status(at, *request.split(), body, token=secret)
            for secret in (UNKNOWN_SECRET, READER, WRITER)
        ]
        assert observed == [403, of_reader, 500], request
    nowhere = await cluster.request(at, "POST", "/v1/connect/intentions", b"{}", token=WRITER)
    assert nowhere[0] == 403, "nobody has a right to no destination"


@with_tokens(1)
async def test_an_agent_says_which_rule_decides(cluster):
    path = "/v1/lictor/acl/explain?resource=key&access=read&name="
    for at in (await cluster.leader(), "c"):
        allowed = await cluster.get(at, path + "a/x", token=READER)
        assert (allowed["Allowed"], allowed["Policy"]) == (True, "pa")
        assert allowed["Rule"] == 'key_prefix "a/" read'
        denied = await cluster.get(at, path + "b", token=READER)
        assert (denied["Allowed"], denied["Rule"]) == (False, "default deny")
        other = f"{path}b&accessor={accessor(WRITER)}"
        assert await cluster.status(at, "GET", other, token=READER) == 403


@with_tokens(1)
async def test_a_change_is_audited_with_its_token(cluster):
    leader = await cluster.leader()
    for name in ("c", "c", leader):
        await cluster.request(name, "PUT", "/v1/kv/a/noted", b"1", token=WRITER)
    log = cluster.agents[leader].server.raft._driver.core.log._entries
    noted = [decode(entry.data).origin.accessor for entry in log if b"a/noted" in entry.data]
    assert noted == [accessor(WRITER)] * 3


@with_tokens(3)
async def test_an_rpc_without_a_token_is_anonymous(cluster):
    await cluster.request("c", "PUT", "/v1/kv/a/x", b"1", token=WRITER)
    servers = cluster.agents["c"].server
    write = Write(SetKey("a/x", b"2"), SERVER)
    calls = (
        servers.write(write.command),
        servers.send_call(Forward("dc1", write)),
        servers.send_call(Forward("dc1", AuthenticatedCall("", write))),
        servers.read(ReadKey("a/x")),
        servers.operate(ListPeers()),
        servers.open_snapshot(),
        servers.restore_snapshot(nothing(), SERVER),
    )
    for call in calls:
        with pytest.raises(PermissionDenied):
            await call
    assert (await cluster.request("c", "GET", "/v1/kv/a/x?raw", token=READER))[1] == b"1"


async def nothing():
    yield b""


@with_tokens(1)
async def test_dns_names_no_servers_that_its_token_may_not_see(cluster):
    at = await cluster.leader()
    reply = await cluster.dns(at, "consul", "NS")
    assert (reply.header.rcode, reply.rr, len(reply.auth), reply.ar) == (0, [], 1, [])
    body = {"Token": READER}
    await cluster.call(at, "PUT", "/v1/agent/token/dns", body, token=RECOVERY)
    assert len((await cluster.dns(at, "consul", "NS")).rr) == 1


@with_tokens(1)
async def test_dns_answers_are_filtered_by_its_token(cluster):
    at = await cluster.leader()
    assert (await cluster.dns(at, "c.node.consul")).header.rcode == 3
    body = {"Token": READER}
    await cluster.call(at, "PUT", "/v1/agent/token/dns", body, token=RECOVERY)
    assert (await cluster.dns(at, "c.node.consul")).header.rcode == 0


@pytest.mark.parametrize("where", ["leader", "client"])
@with_tokens(1)
async def test_dns_finds_a_new_service_after_many_missing_names(cluster, where):
    at = await place(cluster, where)
    body = {"Token": READER}
    await cluster.request(at, "PUT", "/v1/agent/token/dns", body, token=RECOVERY)
    dns = partial(cluster.dns, at)
    for batch in range(8):
        names = (f"s{batch}{number:02}.service.consul" for number in range(100))
        assert {it.header.rcode for it in await asyncio.gather(*map(dns, names))} == {3}
    new = json.dumps({"Name": "fine"})
    leader = await cluster.leader()
    await cluster.request(leader, "PUT", "/v1/agent/service/register", new.encode(), token=WRITER)
    await asyncio.sleep(0.3)
    assert len((await dns("fine.service.consul")).rr) == 1


@with_tokens(1)
async def test_a_lock_without_a_session_is_denied_before_it_is_refused(cluster):
    for verb in ("acquire", "release"):
        for secret, status in ((WRITER, 500), (READER, 403), (READER[:-1] + "e", 403)):
            assert await cluster.status("c", "PUT", f"/v1/kv/a/x?{verb}=", token=secret) == status

"""Tokens in a secondary datacenter: ``s0`` is the primary, ``far`` and the client ``c`` are not."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
from support.api_writes import login_bodies
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.model.questions.acl import ResolveToken
from lictor.registry.queries.lost_permissions import GRACE_PERIOD
from lictor.registry.server.acl import primary_tokens
from lictor.registry.state import remote_tokens

TTL = 5.0
OWN = "bbbbbbbb-0000-0000-0000-000000000001"
UNKNOWN = "bbbbbbbb-0000-0000-0000-000000000002"
READS = (
    'key_prefix "" { policy = "read" } node_prefix "" { policy = "read" } '
    'service_prefix "" { policy = "read" } agent_prefix "" { policy = "read" }'
)
EVERYTHING = [{"Name": "global-management"}]
AGENTS = ("far", "c")
BOTH = {"acl.token_ttl": f"{TTL}s", "primary_datacenter": "dc1"}


async def form(cluster, servers, **secondary):
    await cluster.form(servers, **MANAGED, **BOTH)
    own = {"acl.tokens.replication": ROOT, "acl.tokens.initial_management": OWN}
    await cluster.add_datacenter(**own | secondary)
    agent = {"acl.down_policy": secondary.get("acl.down_policy"), "acl.tokens.default": None}
    await cluster.start_client("c", datacenter="dc2", retry_join=["far"], **agent)
    await eventually(lambda: has_status(cluster, "c", ROOT, 404))
    if secondary.get("acl.tokens.replication", ROOT):
        await eventually(lambda: "acl" in state_of(cluster).cursors.rows)


def state_of(cluster, name="far"):
    return cluster.servers[name].machine.state


async def read(cluster, name, secret):
    """404 if the read is permitted."""
    return await cluster.status(name, "GET", "/v1/kv/a", token=secret)


async def has_status(cluster, name, secret, status):
    return await read(cluster, name, secret) == status


async def reads(cluster, secret):
    return {await read(cluster, name, secret) for name in AGENTS}


async def make(cluster, name, what, **body):
    return await cluster.call(name, "PUT", f"/v1/acl/{what}", body, token=ROOT)


async def hold(cluster, name, path, secret):
    """The task of a blocking query that is waiting."""
    index = (await cluster.response(name, "GET", path, token=secret)).headers["x-consul-index"]
    blocking = f"{path}{'&' if '?' in path else '?'}index={index}&wait=10m"
    task = asyncio.ensure_future(cluster.response(name, "GET", blocking, token=secret))
    await asyncio.sleep(0.2)
    assert not task.done()
    return task


def cut_off(world):
    world.cut("s0", "far")
    world.cut("far", "s0")


def count_lookups(cluster, monkeypatch):
    """The secrets that the secondary asks the primary for, from now on."""
    servers, asked = cluster.servers["far"].for_datacenter("dc1"), []
    read_once = servers.read_once

    async def counted(question, **options):
        if isinstance(question, ResolveToken):
            asked.append(question.secret)
        return await read_once(question, **options)

    monkeypatch.setattr(servers, "read_once", counted)
    return asked


@simulated(1, form=form)
async def test_only_the_primary_gives_out_management_tokens(cluster):
    assert await reads(cluster, OWN) == {403}
    for name in AGENTS:
        assert await cluster.status(name, "PUT", "/v1/acl/bootstrap") == 403
    archive = await cluster.snapshot("c", token=ROOT)
    assert await cluster.status("c", "PUT", "/v1/snapshot", archive, token=ROOT) == 200
    await cluster.restart("far")
    await eventually(lambda: has_status(cluster, "far", ROOT, 404))
    assert await read(cluster, "far", OWN) == 403
    local = await make(cluster, "s0", "token", Local=True, Policies=EVERYTHING)
    assert await read(cluster, "far", local["SecretID"]) == 403
    assert [token.secret_id for token in state_of(cluster).tokens.rows.values()] == ["anonymous"]


@pytest.mark.parametrize("replication_token", [ROOT, ""])
@simulated()
async def test_a_new_token_works_at_once_on_every_path(cluster, replication_token):
    cluster.settings["connect.enabled"] = True
    await form(cluster, 1, **{"acl.tokens.replication": replication_token})
    if replication_token:
        await eventually(lambda: state_of(cluster).ca_signers.rows)
    for name in AGENTS:
        writes = f'service "{name}" {{ policy = "write" }} key "{name}" {{ policy = "write" }}'
        rules = f'{READS} {writes} node "{name}" {{ policy = "write" }}'
        secret = await cluster.create_token(rules)
        assert await cluster.writes(name, name, token=secret)
        assert not await cluster.writes(name, "other", token=secret)
        assert (await make(cluster, name, "role", Name=name))["Name"] == name
        service = {"Name": name, "Address": "10.9.9.9"}
        await cluster.call(name, "PUT", "/v1/agent/service/register", service, token=secret)
        dns = {"Token": await cluster.create_token(READS)}
        await cluster.call(name, "PUT", "/v1/agent/token/dns", dns, token=ROOT)

        async def is_found(name=name):
            return (await cluster.dns(name, f"{name}.service.consul")).rr

        await eventually(is_found)
        stored = {"Token": await cluster.create_token(READS), "Service": {"Service": name}}
        query = await cluster.call(name, "POST", "/v1/query", stored | {"Name": name}, token=ROOT)
        if replication_token:
            leaf = f"/v1/agent/connect/ca/leaf/{name}"
            signer = await cluster.create_token(f'service "{name}" {{ policy = "write" }}')
            assert (await cluster.get(name, leaf, token=signer))["Service"] == name
        assert (await cluster.get(name, f"/v1/query/{query['ID']}/execute"))["Nodes"]
        revisions = await cluster.get(name, f"/v1/lictor/history/kv/{name}", token=ROOT)
        assert cluster.accessors[secret] in str(revisions)

        async def is_audited(secret=secret):
            log = await cluster.get("far", "/v1/lictor/audit", token=ROOT)
            return cluster.accessors[secret] in str(log)

        await eventually(is_audited)
        assert secret.encode() not in b"".join(written_by(state_of(cluster)))


def written_by(state):
    chunks = []
    state.snapshot().write_to(chunks.append)
    return chunks


@simulated(1, form=form)
async def test_a_change_of_a_token_reaches_held_watches_within_its_ttl(cluster):
    secret, paths = await cluster.create_token(READS), ("/v1/catalog/nodes", "/v1/catalog/services")
    held = [await hold(cluster, name, path, secret) for name in AGENTS for path in paths]
    await asyncio.sleep(3 * TTL)
    assert not any(task.done() for task in held)
    await make(cluster, "s0", f"token/{cluster.accessors[secret]}", Policies=[])
    for response in await asyncio.wait_for(asyncio.gather(*held), TTL + GRACE_PERIOD):
        assert (response.status, bool(response.json())) == (200, False)
    held = [await hold(cluster, name, path, secret) for name in AGENTS for path in paths]
    await cluster.revoke_token(secret)
    assert {each.status for each in await asyncio.wait_for(asyncio.gather(*held), TTL)} == {403}
    assert await reads(cluster, secret) == {403}


@simulated(1, form=form)
async def test_a_replicated_policy_overrides_the_one_that_came_with_the_token(cluster):
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": UNKNOWN}, token=ROOT)
    await cluster.create_token("")  # ends the read that still has the earlier token
    await asyncio.sleep(1)
    secret = await cluster.create_token(READS)
    assert await reads(cluster, secret) == {404}
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": ROOT}, token=ROOT)
    policy = await cluster.manage("GET", "/v1/acl/policy/name/p1")
    await eventually(lambda: policy["ID"] in state_of(cluster).policies.rows)
    await cluster.call("far", "DELETE", f"/v1/acl/policy/{policy['ID']}", token=ROOT)
    assert await reads(cluster, secret) == {403}


@pytest.mark.parametrize(
    ("policy", "cached", "unknown"),
    [
        ("extend-cache", 404, 403),
        ("async-cache", 404, 403),
        ("deny", 403, 403),
        ("allow", 404, 404),
    ],
)
@simulated()
async def test_the_down_policy_decides_while_the_primary_is_away(
    cluster, world, policy, cached, unknown
):
    await form(cluster, 1, **{"acl.down_policy": policy})
    secret, revoked = await cluster.create_token(READS), await cluster.create_token(READS)
    local = (await make(cluster, "far", "token", Local=True, Policies=EVERYTHING))["SecretID"]
    assert await reads(cluster, revoked) == {404}
    await cluster.revoke_token(revoked)
    await asyncio.sleep(TTL)
    held = [await hold(cluster, name, "/v1/catalog/nodes", secret) for name in AGENTS]
    cut_off(world)
    assert await reads(cluster, secret) == {404}
    await asyncio.sleep(2 * TTL)
    began = world.now
    assert await reads(cluster, secret) == {cached}
    assert await reads(cluster, UNKNOWN) == {unknown}
    assert await reads(cluster, revoked) == await reads(cluster, "") == {403}
    assert await reads(cluster, local) == {404}
    assert await cluster.writes("c", "b", token=secret) == (policy == "allow")
    assert world.now - began < 1
    assert {task.done() for task in held} == {policy == "deny"}
    for method, path in (("PUT", "/v1/acl/token"), ("GET", "/v1/snapshot")):
        assert await cluster.status("far", method, path, {"Local": True}, token=UNKNOWN) == 403
    await cluster.revoke_token(secret)
    world.heal()
    assert {each.status for each in await asyncio.wait_for(asyncio.gather(*held), 60)} == {403}
    await eventually(lambda: has_status(cluster, "c", ROOT, 404))
    assert await reads(cluster, UNKNOWN) == {403}


@pytest.mark.parametrize("replicates", [False, True])
@simulated()
async def test_a_token_expires_while_the_primary_is_away(cluster, world, replicates):
    await form(cluster, 1, **{"acl.enable_token_replication": replicates})
    made = await make(cluster, "far", "token", Policies=EVERYTHING, ExpirationTTL="1m")
    held = [await hold(cluster, name, "/v1/catalog/nodes", made["SecretID"]) for name in AGENTS]
    cut_off(world)
    await asyncio.sleep(55)
    assert not any(task.done() for task in held)
    assert {each.status for each in await asyncio.wait_for(asyncio.gather(*held), 6)} == {403}
    assert await cluster.status("far", "GET", "/v1/acl/token/self", token=made["SecretID"]) == 403
    index = state_of(cluster).index
    await asyncio.sleep(1)
    assert state_of(cluster).index < index + 3
    assert (made["AccessorID"] in state_of(cluster).tokens.rows) == replicates


@simulated(1, form=form)
async def test_lookups_are_shared_and_the_cache_is_bounded(cluster, monkeypatch):
    monkeypatch.setattr(primary_tokens, "MAX_TOKENS", 2)
    monkeypatch.setattr(primary_tokens, "MAX_LOOKUPS", 2)
    cache = state_of(cluster).remote_tokens
    cache.unknown_until = remote_tokens.LRUMap(4)
    first, *others = [await cluster.create_token(READS) for _ in range(4)]
    asked = count_lookups(cluster, monkeypatch)
    assert set(await asyncio.gather(*(read(cluster, "far", first) for _ in range(10)))) == {404}
    flood = [f"flood{number}" for number in range(20)] + ["x" * 5000, "%ff"]
    assert set(await asyncio.gather(*(read(cluster, "far", each) for each in flood))) == {403}
    assert await read(cluster, "far", first) == 404
    assert (asked.count(first), len(cache.unknown_until), cache.is_down) == (1, 4, False)
    held = await hold(cluster, "far", "/v1/catalog/nodes", first)
    assert {await read(cluster, "far", each) for each in others} == {404}
    assert len(cache.known) <= 3
    assert asked.count(first) == 1
    await cluster.revoke_token(first)
    await cluster.revoke_token(others[0])
    assert await read(cluster, "far", others[0]) == 403
    assert (await asyncio.wait_for(held, TTL)).status == 403


@simulated(1, form=form)
async def test_the_tokens_of_the_primary_count_against_the_cache_budget(cluster):
    budget = cluster.agents["far"]._runtime.caches
    before = budget.sizes()["primary_tokens"]
    secrets = [await cluster.create_token(READS) for _ in range(3)]
    assert {await read(cluster, "far", each) for each in secrets} == {404}
    filled = budget.sizes()["primary_tokens"]
    budget.max_bytes = 1
    budget.reclaim()
    assert before < filled > budget.sizes()["primary_tokens"]
    assert {await read(cluster, "far", each) for each in secrets} == {404}


@simulated(1, form=form)
async def test_global_tokens_are_read_in_the_primary(cluster):
    hidden = await make(cluster, "s0", "token", Local=True)
    local = await make(cluster, "c", "token", Local=True, Policies=EVERYTHING)
    reader = await cluster.create_token('acl = "read"')

    async def listed(name, secret):
        found = await cluster.get(name, "/v1/acl/tokens", token=secret)
        return {each["AccessorID"]: each.get("SecretID") for each in found}

    for name in AGENTS:
        made = await make(cluster, name, "token", Policies=EVERYTHING)
        path, secret = f"/v1/acl/token/{made['AccessorID']}", made["SecretID"]
        for text in ("a", "b", "c"):  # a client agent would watch a read that is repeated
            await cluster.manage("PUT", path, {"Description": text, "Policies": EVERYTHING})
            own = await cluster.get(name, "/v1/acl/token/self", token=secret)
            assert (own["Description"], own["SecretID"]) == (text, secret)
            assert await cluster.get(name, path, token=ROOT) == own
        assert (await cluster.get(name, path, token=reader))["SecretID"] == "<hidden>"
        tokens = await listed(name, reader)
        assert {made["AccessorID"], local["AccessorID"]} <= tokens.keys() - {hidden["AccessorID"]}
        assert hidden["AccessorID"] not in tokens
        assert not {secret, local["SecretID"]} & set(tokens.values())
        assert made["AccessorID"] not in await listed(name, local["SecretID"])
        assert await cluster.status(name, "GET", "/v1/acl/tokens") == 403
        explain = f"/v1/lictor/acl/explain?resource=acl&access=write&accessor={made['AccessorID']}"
        assert (await cluster.get(name, explain, token=reader))["Allowed"]
        for where, is_local in (("s0", False), ("far", True)):
            held = await hold(cluster, name, "/v1/acl/tokens", ROOT)
            new = await make(cluster, where, "token", Local=is_local)
            assert new["AccessorID"].encode() in (await asyncio.wait_for(held, 1)).body
        await cluster.call(name, "DELETE", path, token=ROOT)
        assert await reads(cluster, secret) == {403}


async def log_in(cluster, name, bodies):
    method = bodies["method"] | {"TokenLocality": "global"}
    await make(cluster, name, "auth-method", **method)
    rule = {"AuthMethod": method["Name"], "BindType": "service", "BindName": "web"}
    await make(cluster, name, "binding-rule", **rule)
    return await cluster.call(name, "POST", "/v1/acl/login", bodies["login"])


@pytest.mark.parametrize("replicates", [False, True])
@simulated()
async def test_auth_methods_belong_to_one_datacenter(cluster, world, replicates):
    await form(cluster, 1, **{"acl.enable_token_replication": replicates})
    bodies = login_bodies(world.host("s0").runtime.clock.wall())
    shared, own = await log_in(cluster, "s0", bodies), await log_in(cluster, "c", bodies)
    assert (shared["Local"], own["Local"]) == (False, True)

    async def exists(token, name="c"):
        path = "/v1/acl/token/self"
        return await cluster.status(name, "GET", path, token=token["SecretID"]) == 200

    assert [await exists(shared), await exists(own), await exists(own, "s0")] == [True, True, False]
    await asyncio.sleep(1)
    await cluster.call("c", "DELETE", "/v1/acl/auth-method/m", token=ROOT)
    assert [await exists(shared), await exists(own)] == [True, False]
    assert (shared["AccessorID"] in state_of(cluster).tokens.rows) == replicates
    await cluster.call("c", "POST", "/v1/acl/logout", token=shared["SecretID"])
    assert [await exists(shared), await exists(shared, "s0")] == [False, False]


@simulated(
    1, form=partial(form, **{"acl.enable_token_replication": True, "acl.down_policy": "allow"})
)
async def test_a_token_works_before_it_is_replicated(cluster, world):
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": UNKNOWN}, token=ROOT)
    await cluster.create_token("")  # ends the reads that still have the earlier token
    await asyncio.sleep(1)
    secret = await cluster.create_token(READS)
    assert await reads(cluster, secret) == {404}
    assert await cluster.status("c", "GET", "/v1/acl/token/self", token=secret) == 200
    assert cluster.accessors[secret] not in state_of(cluster).tokens.rows
    await cluster.call("far", "PUT", "/v1/agent/token/replication", {"Token": ROOT}, token=ROOT)
    await eventually(lambda: cluster.accessors[secret] in state_of(cluster).tokens.rows)
    await cluster.call("far", "DELETE", f"/v1/acl/token/{cluster.accessors[secret]}", token=ROOT)
    assert await reads(cluster, secret) == {403}
    cut_off(world)
    assert await reads(cluster, UNKNOWN) == {403}  # the replicated tokens are complete


@simulated(1, form=partial(form, **{"acl.enable_token_replication": True}))
async def test_a_promoted_secondary_deletes_global_tokens_itself(cluster, world):
    copied = await make(cluster, "far", "token", ExpirationTTL="1m")
    cluster.crash("s0", "c", "far")
    promoted = {"datacenter": "dc2", "primary_datacenter": "dc2", "retry_join": None}
    await cluster.start("far", bootstrap_expect=1, **promoted)
    tokens = state_of(cluster).tokens
    own = await log_in(cluster, "far", login_bodies(world.host("far").runtime.clock.wall()))
    assert not own["Local"]
    await cluster.call("far", "DELETE", "/v1/acl/auth-method/m", token=ROOT)
    assert (own["AccessorID"] in tokens.rows, copied["AccessorID"] in tokens.rows) == (False, True)
    await asyncio.sleep(61)
    assert copied["AccessorID"] not in tokens.rows


@simulated(1, form=form)
async def test_a_primary_that_comes_back_empty_revokes_no_cached_token(cluster):
    secret = await cluster.create_token(READS)
    held = await hold(cluster, "c", "/v1/catalog/nodes", secret)
    cluster.wipe("s0")
    wan = {"retry_join_wan": ["far"], "acl.tokens.initial_management": UNKNOWN}
    await cluster.start("s0", **wan)
    await eventually(lambda: has_status(cluster, "far", UNKNOWN, 404), within=200)
    await asyncio.sleep(2 * TTL)
    assert await reads(cluster, secret) == {404}
    assert not held.done()
    held.cancel()


@simulated(1, form=form)
async def test_a_query_fails_over_with_its_stored_token(cluster):
    entry = {"Node": "n", "Address": "10.9.9.9", "Service": {"Service": "db"}}
    check = {"CheckID": "probe", "Status": "passing", "Definition": {"Body": "SECRET"}}
    await cluster.manage("PUT", "/v1/catalog/register", entry | {"Check": check})
    reader, blind = await cluster.create_token(READS), await cluster.create_token("")
    local = (await make(cluster, "far", "token", Local=True))["SecretID"]
    service = {"Service": "db", "Failover": {"Datacenters": ["dc1"]}}
    for title, secret in (("reader", reader), ("blind", blind), ("local", local), ("root", ROOT)):
        query = {"Name": title, "Token": secret, "Service": service}
        await cluster.call("far", "POST", "/v1/query", query, token=ROOT)

    async def found(name, title, secret=""):
        return len((await cluster.get(name, f"/v1/query/{title}/execute", token=secret))["Nodes"])

    for name in (*AGENTS, "c", "c"):
        assert [await found(name, "reader"), await found(name, "blind", ROOT)] == [1, 0]
        assert [await found(name, "local"), await found(name, "local", ROOT)] == [0, 1]
        assert (await cluster.dns(name, "reader.query.consul")).rr
        [instance] = (await cluster.get(name, "/v1/query/root/execute"))["Nodes"]
        assert instance["Checks"][0]["Definition"]["Body"] == "hidden"


@simulated(1, form=form)
async def test_a_client_agent_saves_and_restores_another_datacenter(cluster):
    path = "/v1/snapshot?dc=dc1"
    local = (await make(cluster, "far", "token", Local=True, Policies=EVERYTHING))["SecretID"]
    assert await cluster.writes("s0", "a", token=ROOT)
    status, archive = await cluster.request("c", "GET", path, token=ROOT)
    assert status == 200
    await cluster.manage("DELETE", "/v1/kv/a")
    for secret in ("", local):
        assert await cluster.status("c", "GET", path, token=secret) == 403
        assert await cluster.status("c", "PUT", path, archive, token=secret) == 403
    assert await cluster.status("c", "GET", "/v1/snapshot?dc=dc9", token=ROOT) == 500
    assert await cluster.status("c", "PUT", path, archive, token=ROOT) == 200
    assert [await read(cluster, name, ROOT) for name in ("s0", "far")] == [200, 404]

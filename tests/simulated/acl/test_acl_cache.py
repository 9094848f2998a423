"""Cached responses and ACLs, at a leader, a follower and a client agent."""

from __future__ import annotations

import asyncio
import json

import pytest
from support.catalog import node, service
from support.simulated_acl import READER, ROOT, form_with_acls, grant, policy, with_acls
from support.simulated_cluster import simulated

from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.queries.lost_permissions import GRACE_PERIOD

READS_A = 'key_prefix "a" { policy = "read" }'
READS_B = 'key_prefix "b" { policy = "read" }'
KEYS = "/v1/kv/?keys"


class AgentClient:
    """One agent of ``cluster``, asked with the token in a header."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.cache = cluster.agents[name]._http.response_cache

    async def get(self, token, path):
        headers = {"X-Consul-Token": token}
        status, body = await self.cluster.request(self.name, "GET", path, headers=headers)
        return json.loads(body) if status == 200 else status

    async def cached(self, token, path):
        """Read ``path`` until the cache answers."""
        hits = self.cache.hits
        for _ in range(6):
            found = await self.get(token, path)
            if self.cache.hits > hits:
                return found
        raise AssertionError(f"{path} is not cached at {self.name}")

    async def write(self, path, body=b"", method="PUT"):
        return await self.cluster.manage(method, path, body)

    async def token(self, **fields):
        return await self.write("/v1/acl/token", fields)


async def no_answer_crosses_between_tokens(at):
    a, b = await at.cluster.create_token(READS_A), await at.cluster.create_token(READS_B)
    assert await at.cached(ROOT, KEYS) == ["a", "b"]
    assert await at.cached(a, KEYS) == ["a"]
    assert await at.cached(b, KEYS) == ["b"]
    assert await at.cached("", KEYS) == []
    assert await at.get("unknown", KEYS) == 403
    await at.cached(a, "/v1/kv/a")
    assert [await at.get(each, "/v1/kv/a") for each in (b, "", "unknown")] == [403] * 3
    # a token in the query takes precedence, and its answer is not the header's
    assert await at.cached(b, f"{KEYS}&token={a}") == ["a"]
    assert await at.get(b, KEYS) == ["b"]
    everything = "/v1/catalog/nodes?filter=Node!=x"
    assert await at.cached(ROOT, everything)
    assert await at.get(a, everything) == []


async def equal_tokens_share_answers_but_not_their_fate(at):
    await at.write("/v1/acl/policy", {"Name": "shared", "Rules": READS_A})
    first, second, third = [await at.token(Policies=[{"Name": "shared"}]) for _ in range(3)]
    await at.cached(first["SecretID"], KEYS)
    hits = at.cache.hits
    assert await at.get(second["SecretID"], KEYS) == ["a"]
    assert at.cache.hits - hits == (at.name != "c")
    for token in (first, second) * 4:
        own = await at.get(token["SecretID"], "/v1/acl/token/self")
        assert own["AccessorID"] == token["AccessorID"]
    for revoked in (second, first):  # one that only shared the entry, and the one that made it
        await at.cached(revoked["SecretID"], KEYS)
        await at.write(f"/v1/acl/token/{revoked['AccessorID']}", method="DELETE")
        assert await at.get(revoked["SecretID"], KEYS) == 403
        assert await at.get(third["SecretID"], KEYS) == ["a"]


async def a_change_of_policy_role_or_token_applies_at_once(at):
    policy = await at.write("/v1/acl/policy", {"Name": "changing", "Rules": READS_A})
    role = await at.write("/v1/acl/role", {"Name": "role", "Policies": [{"ID": policy["ID"]}]})
    token = await at.token(Roles=[{"ID": role["ID"]}])
    own, linked = f"/v1/acl/token/{token['AccessorID']}", {"Policies": [{"ID": policy["ID"]}]}
    before = ["a"]
    for path, body, method, after in [
        (f"/v1/acl/policy/{policy['ID']}", {"Name": "changing", "Rules": READS_B}, "PUT", ["b"]),
        (f"/v1/acl/role/{role['ID']}", {"Name": "role"}, "PUT", []),
        (own, linked, "PUT", ["b"]),
        (f"/v1/acl/policy/{policy['ID']}", b"", "DELETE", []),
    ]:
        assert await at.cached(token["SecretID"], KEYS) == before
        await at.write(path, body, method)
        assert await at.get(token["SecretID"], KEYS) == after
        before = after


async def a_new_default_token_applies_at_once(at):
    for rules, keys in ((READS_A, ["a"]), (READS_B, ["b"])):
        token = await at.cluster.create_token(rules)
        await at.cluster.call(
            at.name, "PUT", "/v1/agent/token/default", {"Token": token}, token=ROOT
        )
        assert await at.get("", KEYS) == keys
        assert await at.cached("", KEYS) == keys


async def a_revoked_token_cannot_write(at):
    token = await at.cluster.create_token('key "w" { policy = "write" }')
    await at.cluster.call(at.name, "PUT", "/v1/kv/w", b"1", token=token)
    await at.cluster.revoke_token(token)
    assert await at.cluster.status(at.name, "PUT", "/v1/kv/w", b"2", token=token) == 403


async def one_off_reads_leave_nothing_behind(at):
    def kept():
        agents = at.cluster.agents
        servers = [agent.server for name, agent in agents.items() if name != "c"]
        return len(at.cache), len(agents["c"].server.copies), [s.watches.count for s in servers]

    await asyncio.sleep(1.0)
    before = kept()
    for number in range(10):
        assert await at.get(ROOT, f"/v1/kv/absent-{number}") == 404
    assert kept() == before


@pytest.mark.parametrize("where", ["leader", "follower", "client"])
@simulated()
async def test_cached_responses_follow_the_permissions_of_each_token(cluster, where):
    await form_with_acls(cluster, 3 if where == "follower" else 1)
    at = AgentClient(cluster, "c" if where == "client" else await getattr(cluster, where)())
    for key in "ab":
        await at.write(f"/v1/kv/{key}", b"x")
    await one_off_reads_leave_nothing_behind(at)
    await no_answer_crosses_between_tokens(at)
    await equal_tokens_share_answers_but_not_their_fate(at)
    await a_change_of_policy_role_or_token_applies_at_once(at)
    await a_new_default_token_applies_at_once(at)
    await a_revoked_token_cannot_write(at)


@pytest.mark.parametrize("form", ["", "&stale", "&cached", "&cached&passing"])
@with_acls(1)
async def test_a_changed_policy_ends_a_blocking_query_and_reaches_the_cache(cluster, *, form):
    readable = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
    await cluster.apply(RegisterEntity(node("n"), service("web")))
    await grant(cluster, READER, readable)
    for name in ("s0", "c"):
        await cluster.apply(policy(READER, readable))
        await asyncio.sleep(0.1)
        path = f"/v1/health/service/web?wait=1m{form}"
        seen = await cluster.response(name, "GET", path, token=READER)
        assert len(seen.json()) == 1
        blocking = f"{path}&index={seen.headers['x-consul-index']}"
        waiting = asyncio.ensure_future(cluster.get(name, blocking, token=READER))
        await asyncio.sleep(1)
        assert not waiting.done()
        await cluster.apply(policy(READER, 'service "web" { policy = "read" }'))
        assert await asyncio.wait_for(waiting, GRACE_PERIOD + 1) == []
        assert await cluster.get(name, path, token=READER) == []

"""Concurrent writes share their way to the log, and each keeps its own decision and outcome."""

import asyncio
import json

import pytest
from support.simulated_acl import AGENT, READER, WRITER, accessor, grant, policy, with_tokens

from lictor.registry.model.commands.kv import SetKey
from lictor.registry.server.server import Server

TEAM = "aaaaaaaa-0000-0000-0000-00000000000e"
TEAM_RULES = 'key_prefix "team/" { policy = "write" }'


async def agent_in(cluster, role):
    """An agent in that role, which has a connection to the leader."""
    name = {"leader": await cluster.leader(), "follower": await cluster.follower(), "client": "c"}
    assert await cluster.writes(name[role], token=WRITER)
    return name[role]


async def commit_ahead_of_leader(cluster, write):
    """Start ``write``, and return its task once only the followers have applied it."""
    name = await cluster.leader()
    leader = cluster.servers[name]
    await asyncio.sleep(1.0)
    applier = leader.raft._driver.applier

    async def apply_slowly(core, entries):
        del applier.apply
        for _ in range(20):
            applier._keep_alive()
            await asyncio.sleep(0.025)
        await applier.apply(core, entries)

    applier.apply = apply_slowly
    writing = asyncio.ensure_future(write)
    await asyncio.sleep(0.1)
    assert leader.raft.commit_index > leader.applied_index
    return writing


@pytest.mark.parametrize("role", ["leader", "follower", "client"])
@with_tokens(3)
async def test_each_concurrent_write_has_its_own_outcome_index_and_audit_record(cluster, role):
    await grant(cluster, TEAM, TEAM_RULES)
    agent = await agent_in(cluster, role)
    kinds = [
        (WRITER, "all/{}", 200, b"true"),
        (TEAM, "team/{}", 200, b"true"),
        (TEAM, "other/{}", 403, None),
        (READER, "team/read-{}", 403, None),
        (TEAM, "team/cas-{}?cas=1", 200, b"false"),
        (WRITER, f"lock/{{}}?acquire={TEAM}", 500, None),
    ]
    writes = [(token, key.format(n), *end) for n in range(6) for token, key, *end in kinds]
    state = cluster.servers[await cluster.leader()].machine.state
    before = state.audit.last

    puts = (cluster.put(agent, key, token=token) for token, key, *_ in writes)
    responses = await asyncio.gather(*puts)

    outcomes = [(status, body if status == 200 else None) for status, body in responses]
    assert outcomes == [(status, body) for *_, status, body in writes]
    written = {key: token for token, key, _, body in writes if body == b"true"}
    assert state.kv.rows.keys() == {"k", *written}
    records = [json.loads(each.line) for each in state.audit.read(before)]
    changes = [
        (each["Index"], each["Objects"], each["Accessor"])
        for each in records
        if each["Outcome"] == "changed" and each["Objects"][0].startswith("kv/")
    ]
    assert len({index for index, *_ in changes}) == len(written)
    assert changes == sorted(
        (state.kv.rows[key].modify_index, [f"kv/{key}"], accessor(token))
        for key, token in written.items()
    )


@pytest.mark.parametrize("role", ["leader", "follower", "client"])
@with_tokens(3)
async def test_a_write_needs_no_task_while_the_leader_applies_another(cluster, role, monkeypatch):
    agent = await agent_in(cluster, role)
    earlier = await commit_ahead_of_leader(cluster, cluster.apply(SetKey("earlier", b"1")))
    secrets, execute_here = [], Server.execute_here

    def recorded(server, request):
        secrets.append(getattr(request, "secret", None))
        return execute_here(server, request)

    monkeypatch.setattr(Server, "execute_here", recorded)
    assert await cluster.writes(agent, "later", token=WRITER)
    assert WRITER not in secrets
    await earlier


@pytest.mark.parametrize(("old", "new", "status"), [(TEAM_RULES, "", 403), ("", TEAM_RULES, 200)])
@with_tokens(3)
async def test_a_committed_policy_holds_before_the_leader_applies_it(cluster, old, new, status):
    await grant(cluster, TEAM, old)
    leader = await cluster.leader()
    assert (await cluster.put(leader, "team/a", token=TEAM))[0] != status
    change = await commit_ahead_of_leader(cluster, cluster.apply(policy(TEAM, new)))
    assert (await cluster.put(leader, "team/b", token=TEAM))[0] == status
    await change


@with_tokens(3)
async def test_a_refusal_waits_for_the_committed_entries_that_may_allow_the_write(cluster):
    await grant(cluster, TEAM, 'service "web" { policy = "write" }')
    leader = await cluster.leader()

    def register(name, token):
        body = {"Node": "n", "SkipNodeUpdate": True, "Service": {"ID": "id", "Service": name}}
        return cluster.status(leader, "PUT", "/v1/catalog/register", body, token=token)

    node = {"Node": "n", "Address": "10.9.0.1"}
    await cluster.call(leader, "PUT", "/v1/catalog/register", node, token=AGENT)
    assert [await register("db", WRITER), await register("web", TEAM)] == [200, 403]
    renaming = await commit_ahead_of_leader(cluster, register("web", WRITER))
    assert [await register("web", TEAM), await renaming] == [200, 200]


@pytest.mark.parametrize("role", ["follower", "client"])
@with_tokens(3)
async def test_a_forwarded_write_whose_result_is_lost_is_not_sent_again(cluster, role):
    agent = await agent_in(cluster, role)
    leader = await cluster.leader()
    writing = await commit_ahead_of_leader(cluster, cluster.put(agent, "a?cas=0", token=WRITER))
    cluster.crash(leader)
    status, _ = await writing  # a second attempt would get "false"
    assert status == 500
    assert await cluster.get(await cluster.leader(), "/v1/kv/a?raw", token=WRITER) == 1

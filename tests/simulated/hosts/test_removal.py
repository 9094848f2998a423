"""``DELETE /v1/lictor/host/NAME``, and what a removed host can still do."""

import asyncio

import pytest
from support.managed import Managed, enrollment, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.registry.hosts import invitation_text
from lictor.registry.state.commands.hosts.lookup import trust_of

HOST = "/v1/lictor/host/"


def names_in(pool):
    return {member.name for member in pool.members()}


def voters(cluster, name):
    return len(cluster.servers[name].raft.configuration.all_voters)


async def refusal(managed, path, **options):
    response = await managed.response("DELETE", HOST + path, **options)
    return response.status, response.headers["x-lictor-error"]


async def reaches_servers(managed, name):
    return await managed.cluster.writes(name, token=managed.token)


@simulated()
async def test_a_removed_client_loses_its_connection_tokens_and_node(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["ca"])
    state = managed.state()
    await eventually(lambda: reaches_servers(managed, "ca"))
    await managed.call("PUT", "/v1/agent/service/register", {"Name": "web"}, at="ca")
    await eventually(lambda: ("ca", "web") in state.services.rows)
    accessors = state.hosts.rows["dc1", "ca"].accessors
    assert await cluster.status("s0", "DELETE", HOST + "ca") == 403

    removal = await managed.call("DELETE", HOST + "CA", at="ca")

    assert (removal["Removed"], removal["KnownSecrets"]) == (True, ["gossip-key", "mesh-root"])
    assert accessors
    assert state.tokens.rows.keys().isdisjoint(accessors)
    await asyncio.sleep(2)
    assert not await reaches_servers(managed, "ca")
    await asyncio.sleep(70)  # a full reconciliation, while it still gossips
    assert list(state.nodes.rows) == ["s0"]
    assert not (await managed.call("DELETE", HOST + "ca"))["Removed"]
    assert await refusal(managed, "typo") == (404, "not-found")
    cluster.crash("ca")
    await eventually(lambda: names_in(cluster.agents["s0"].cluster.pool) == {"s0"})


@simulated()
async def test_a_removed_client_is_refused_under_another_name(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    cluster.wipe("c")
    await managed.call("DELETE", HOST + "c")

    await managed.start("c", node_name="other", **{"acl.tokens.agent": managed.token})

    await eventually(lambda: "other" in names_in(cluster.agents["s0"].cluster.pool))
    assert not await reaches_servers(managed, "c")
    await asyncio.sleep(5)
    assert list(managed.state().nodes.rows) == ["s0"]


@pytest.mark.slow
@simulated()
async def test_a_copy_of_a_removed_server_gets_no_new_data(cluster, world, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3)
    await managed.until_confirmed()
    cluster.crash("s2")
    copy = world.host("s2").disk.backup()
    removal = await managed.call("DELETE", HOST + "s2", at=await cluster.leader())
    assert len(removal["KnownSecrets"]) == 4

    for data, name in ((copy, "s2"), (None, "renamed")):
        world.host("s2").disk.restore(data)
        await managed.start("s2", node_name=name)
        await cluster.servers[await cluster.leader()].hand_over()  # only the state refuses it
        await managed.call("PUT", "/v1/kv/new", b"secret")
        await asyncio.sleep(6)

        assert cluster.agents["s2"].credentials.removed.done()
        assert "new" not in managed.state("s2").kv.rows
        assert not await reaches_servers(managed, "s2")
        assert len(cluster.servers["s0"].raft.configuration.members) == 2
        assert sorted(managed.state().nodes.rows) == ["s0", "s1"]
        cluster.crash("s2")


@pytest.mark.slow
@simulated()
async def test_the_leader_is_removed_through_itself_down_to_the_last_server(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3)
    for remaining in (2, 1):
        leader = await cluster.leader()
        assert (await managed.call("DELETE", HOST + leader, at=leader))["Removed"]
        successor = await cluster.leader()
        assert successor != leader
        assert voters(cluster, successor) == remaining
        assert await reaches_servers(managed, successor)
    assert await refusal(managed, f"{successor}?force", at=successor) == (409, "quorum-needed")


@pytest.mark.slow
@simulated()
async def test_removals_that_would_cost_the_quorum_are_refused(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(4)
    leader = await cluster.leader()
    down, *others = (name for name in cluster.names if name != leader)
    cluster.crash(down)  # too recently for gossip and autopilot

    both = (managed.response("DELETE", HOST + name, at=leader) for name in others)
    done, refused = sorted(await asyncio.gather(*both), key=lambda each: each.status)

    assert (done.status, refused.status) == (200, 409)
    assert down.encode() in refused.body
    assert (await managed.hosts(at=leader)).keys() == {*cluster.names} - {done.json()["Name"]}
    await managed.call("DELETE", HOST + down, at=leader)
    assert voters(cluster, leader) == 2
    assert await reaches_servers(managed, leader)


@pytest.mark.slow
@simulated()
async def test_the_servers_of_a_secondary_are_removed_one_by_one(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, secondary=["t0", "t1", "t2"])
    await managed.call("DELETE", HOST + "t2?host-dc=dc2")
    await managed.call("DELETE", HOST + "t1", at="t0")
    assert voters(cluster, "t0") == 1
    await asyncio.sleep(2)
    assert list(managed.state("t0").nodes.rows) == ["t0"]
    assert [each.name for each in cluster.agents["s0"].cluster.wan_servers("dc2")] == ["t0.dc2"]
    assert (await managed.response("PUT", "/v1/kv/k?dc=dc1", at="t1")).status != 200
    assert await refusal(managed, "t0?host-dc=dc2&force") == (409, "quorum-needed")

    cluster.crash("t1", "t2")
    state = managed.state()
    shared = state.hosts.rows["dc2", "t0"].tokens["replication"]
    assert shared in state.tokens.rows
    await managed.call("PUT", "/v1/lictor/rotation", {"Secret": "agent-ca"})
    await eventually(lambda: trust_of(state).rotation is None, within=300)
    assert shared not in {*state.tokens.rows, *managed.state("t0").tokens.rows}

    cluster.crash("t0")

    assert await refusal(managed, "t0?host-dc=dc2&force=false") == (409, "datacenter-unreachable")
    assert (await managed.call("DELETE", HOST + "t0?host-dc=dc2&force"))["Removed"]
    wan = cluster.agents["s0"].cluster.federation.pool
    await eventually(lambda: names_in(wan) == {"s0.dc1"}, within=300, interval=1)


@simulated()
async def test_an_old_image_does_not_replace_the_next_host_of_its_name(cluster, world, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1)
    first = await managed.enroll("web")
    await managed.until_confirmed()
    image, pool = world.host("web").disk.backup(), cluster.agents["s0"].cluster.pool
    await managed.call("DELETE", HOST + "web")
    await eventually(first.credentials.removed.done, within=30)
    cluster.wipe("web")
    await eventually(lambda: names_in(pool) == {"s0"})
    second, state = await managed.enroll("web"), managed.state()
    await eventually(lambda: ("web", "serfHealth") in state.checks.rows)
    cluster.crash("web")
    await eventually(lambda: state.checks.rows["web", "serfHealth"].status == "critical")

    world.host("web").disk.restore(image)
    returned = await start_enrolled(cluster, "web")
    await asyncio.sleep(10)

    assert returned.credentials.removed.done()
    assert not await reaches_servers(managed, "web")
    assert state.nodes.rows["web"].id == second.node_id
    assert state.checks.rows["web", "serfHealth"].status == "critical"
    assert not state.removed_keys.rows


@pytest.mark.slow
@simulated()
async def test_no_agent_uses_a_removed_server_that_keeps_running(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3, clients=["c"])
    await managed.until_confirmed()
    name = await cluster.follower()
    others = [agent for each, agent in cluster.agents.items() if each != name]

    await managed.call("DELETE", HOST + name, at="c")

    await eventually(lambda: all(len(agent.servers()) == 2 for agent in others), within=10)
    await eventually(cluster.agents[name].credentials.removed.done, within=15)
    assert await reaches_servers(managed, "c")
    with pytest.raises(OSError, match="removed"):
        await cluster.agents["c"].port.callers().connected(f"{name}:8300")


@simulated()
async def test_a_removed_host_that_restarts_does_not_return_to_gossip(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    await managed.until_confirmed()
    pool = cluster.agents["s0"].cluster.pool
    await managed.call("DELETE", HOST + "c")
    cluster.crash("c")
    await eventually(lambda: names_in(pool) == {"s0"})

    returned = await managed.start("c")
    await eventually(returned.credentials.removed.done)
    await asyncio.sleep(3)

    assert names_in(pool) == {"s0"}


@simulated()
async def test_a_removal_names_the_open_invitations_that_the_host_endangers(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1)
    group, unused = await managed.invite(NamePrefix="web-"), await managed.invite()
    await cluster.apply(enrollment(group, "web-1"))
    await cluster.apply(enrollment(await managed.invite(), "db"))
    await cluster.apply(enrollment(await managed.invite(Server=True), "s1"))
    ids = [invitation_text.decode(each).id for each in (group, unused)]

    for name, expected in (("web-1", ids[:1]), ("db", []), ("s1", sorted(ids))):
        assert (await managed.call("DELETE", HOST + name))["Invitations"] == expected


@simulated(1)
async def test_an_unmanaged_cluster_removes_no_host(cluster):
    response = await cluster.response("s0", "DELETE", HOST + "s0")
    assert (response.status, response.headers["x-lictor-error"]) == (409, "hosts-unmanaged")

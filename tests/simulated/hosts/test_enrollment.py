"""A new host becomes a secured member with nothing but an invitation."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs
from support.managed import Managed, enroll_host, start_enrolled
from support.polling import eventually
from support.simulated_cluster import FEW, simulated

from lictor.daemon.hosts.enroll import enroll
from lictor.daemon.hosts.store import PENDING_KEY, save
from lictor.error_codes import ErrorCode
from lictor.registry.errors import InvalidConfig
from lictor.registry.hosts import agent_ca, invitation_text
from lictor.registry.hosts.credentials import FILE
from lictor.registry.model.commands.hosts import DeleteInvitations
from lictor.registry.model.migration.record import NodeOwner
from lictor.registry.rpc.host_channel import HostConnection


async def refusal(cluster, name, text, **settings):
    with pytest.raises(InvalidConfig) as raised:
        await enroll_host(cluster, name, text, **settings)
    assert "credentials.json" not in cluster.world.host(name).disk.names(Path("/data/host"))
    return raised.value


async def until_synced(site, name, at="s0"):
    """The agent has registered its node, which needs its own token."""
    nodes = site.state(at).nodes
    await eventually(lambda: name in nodes.rows and nodes.rows[name].tagged_addresses)


@simulated()
async def test_a_client_enrolls_serves_and_restarts_without_its_invitation(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(FEW)
    agent = await site.enroll("web")
    await until_synced(site, "web")
    await site.until_confirmed()
    assert (await cluster.dns("web", "s0.node.consul")).rr
    assert not await cluster.writes("web")
    held = agent.credentials.held
    facts = agent_ca.inspect(held.chain)
    assert facts.names == ("client.dc1.consul", "localhost")
    assert facts.addresses == (cluster.world.host("web").address, "127.0.0.1")
    assert not held.grant.root_key

    cluster.crash("web")
    again = await start_enrolled(cluster, "web")
    await eventually(lambda: cluster.writes("web", token=site.token))
    assert again.credentials.held.chain == held.chain


@pytest.mark.slow
@simulated()
async def test_enrolled_servers_vote_and_can_enroll_others(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    for name in ("s1", "s2"):
        await site.enroll(name, Server=True)
    await cluster.until_voters(3)
    text = await site.invite()
    cluster.crash("s0")
    await start_enrolled(cluster, "web", text)
    await until_synced(site, "web", "s1")


@pytest.mark.slow
@simulated()
async def test_a_new_datacenter_begins_with_invitations(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite(Datacenter="dc2", Server=True, BootstrapExpect=3, NamePrefix="t")
    for name in ("t0", "t1", "t2"):
        await start_enrolled(cluster, name, text)
    await site.until_confirmed()
    assert len(cluster.servers["t0"].raft.configuration.voters) == 3

    cluster.world.cut(cluster.world.host("web"), "s0")
    await site.enroll("web", Datacenter="dc2")
    await until_synced(site, "web", "t0")
    await site.call("PUT", "/v1/catalog/register", {"Node": "DB", "Address": "10.9.9.9"}, at="t0")
    taken = await refusal(cluster, "db", await site.invite(Datacenter="dc2"))
    assert taken.code is ErrorCode.HOST_NAME_TAKEN


@simulated()
async def test_each_unusable_invitation_has_its_own_error(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    used, withdrawn, good = [await site.invite() for _ in range(3)]
    await enroll_host(cluster, "first", used)
    await cluster.apply(DeleteInvitations((invitation_text.decode(withdrawn).id,)))
    for text, settings, code in (
        (used, {}, ErrorCode.INVITATION_USED),
        (withdrawn, {}, ErrorCode.INVITATION_UNKNOWN),
        (good[:-9], {}, ErrorCode.INVALID_CONFIG),
        (good, {"server": True}, ErrorCode.INVITATION_MISMATCH),
        (good, {"datacenter": "dc2"}, ErrorCode.INVITATION_MISMATCH),
        (good, {"node_name": "server.dc1.consul"}, ErrorCode.INVITATION_MISMATCH),
        (good, {"node_name": "s0"}, ErrorCode.HOST_NAME_TAKEN),
        (good, {"node_name": "first"}, ErrorCode.HOST_NAME_TAKEN),
    ):
        assert (await refusal(cluster, "web", text, **settings)).code is code
    cluster.world.host("s0").runtime.clock.wall_error += 3601
    assert (await refusal(cluster, "web", good)).code is ErrorCode.INVITATION_EXPIRED
    assert sorted(await site.hosts()) == ["first", "s0"]


@simulated()
async def test_only_an_invitation_by_name_replaces_a_node_of_consul(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    for name in ("web", "db"):
        await site.call("PUT", "/v1/catalog/register", {"Node": name, "Address": "10.9.9.9"})
    site.state("s0").node_owners.extend([NodeOwner(node="web", side="consul")])
    for name, invited in (("web", {}), ("web", {"NamePrefix": "w"}), ("db", {"Name": "db"})):
        taken = await refusal(cluster, name, await site.invite(**invited), node_name=name)
        assert taken.code is ErrorCode.HOST_NAME_TAKEN
    await enroll_host(cluster, "web", await site.invite(Name="web"))
    assert "web" in await site.hosts()


@simulated()
async def test_another_cluster_at_the_address_is_sent_nothing(cluster, tmp_path, monkeypatch):
    site = await Managed(cluster, tmp_path).form()
    await site.until_confirmed()
    other_root = agent_ca.public_key_of(agent_ca.make_key())
    other = replace(invitation_text.decode(await site.invite()), root_keys=(other_root,))
    received = []
    monkeypatch.setattr(HostConnection, "data_received", lambda _, data: received.append(data))
    assert "another cluster" in str(await refusal(cluster, "web", invitation_text.encode(other)))
    await asyncio.sleep(1)
    assert received == []


@simulated()
async def test_a_client_gets_no_address_of_another_host(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    claims = {"advertise_addr": cluster.world.host("s0").address, "bind_addr": "10.9.9.9"}
    held = await enroll_host(cluster, "web", await site.invite(), **claims)
    assert agent_ca.inspect(held.chain).addresses == ("127.0.0.1",)


@pytest.mark.parametrize("lost", [PENDING_KEY, FILE, "host/ca.pem", "host/agent.pem"])
@simulated()
async def test_an_interrupted_enrollment_is_completed(cluster, tmp_path, monkeypatch, lost):
    site = await Managed(cluster, tmp_path).form()
    text, disk = await site.invite(), cluster.world.host("web").disk
    write = disk.write_atomic

    def failing(path, content, **options):
        if path == Path("/data", lost):
            raise OSError("the power is off")
        write(path, content, **options)

    monkeypatch.setattr(disk, "write_atomic", failing)
    with pytest.raises(OSError, match="power"):
        await enroll_host(cluster, "web", text)
    monkeypatch.setattr(disk, "write_atomic", write)
    await start_enrolled(cluster, "web", text)
    await until_synced(site, "web")
    assert disk.names(Path("/data/host")) == ["agent.pem", "ca.pem", "credentials.json"]


@simulated()
async def test_an_enrolled_directory_keeps_its_name_and_role(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    await enroll_host(cluster, "web", await site.invite())
    for settings in ({"node_name": "db"}, {"server": True}, {"datacenter": "dc2"}):
        with pytest.raises(InvalidConfig, match="cannot change"):
            await start_enrolled(cluster, "web", **settings)


@pytest.mark.slow
@simulated()
async def test_200_hosts_enroll_at_once_without_an_election(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(3)
    await site.until_confirmed()
    text, leader = await site.invite(NamePrefix="web-"), cluster.servers[await cluster.leader()]
    term = leader.raft.term
    hosts = await asyncio.gather(*(enroll_host(cluster, f"i{n}", text) for n in range(200)))
    assert {each.grant.placement.name for each in hosts} == {f"web-i{n}" for n in range(200)}
    assert len({each.grant.tokens["agent"] for each in hosts}) == 200
    assert len({each.renew_at // 86_400 for each in hosts}) > 25
    assert {server.raft.term for server in cluster.servers.values()} == {term}


@simulated()
async def test_an_invitation_may_be_quoted_and_in_utf_16(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    host, file = cluster.world.host("web"), Path("/invitation")
    host.disk.write_atomic(file, f'"{await site.invite()}"\r\n'.encode("utf-16"))
    given = {"data_dir": "/data"}
    await enroll(file, given, host.runtime, hostname="web", interfaces=tuple, report=print)
    assert "web" in await site.hosts()


@simulated()
async def test_a_host_keeps_a_key_that_the_cluster_takes_for_new(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    held = await enroll_host(cluster, "web", await site.invite())
    save(cluster.world.host("web").disk, "/data", replace(held, key_root_id="an earlier root"))
    agent = await start_enrolled(cluster, "web")
    await site.until_confirmed()
    assert (agent.credentials.held.key, agent.credentials.held.next_key) == (held.key, "")


@simulated()
async def test_a_machine_takes_the_name_of_a_host_that_was_just_removed(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    await site.enroll("web")
    await site.until_confirmed()
    await site.call("DELETE", "/v1/lictor/host/web")
    cluster.crash("web")
    await start_enrolled(cluster, "rebuilt", await site.invite(Name="web"))
    await until_synced(site, "web")


@simulated()
async def test_the_token_of_an_old_folder_does_not_spend_the_invitation(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite()
    error = await refusal(cluster, "web", text, acl={"tokens": {"agent": "deleted"}})
    assert "acl.tokens.agent" in str(error)
    await enroll_host(cluster, "other", text)


@simulated()
async def test_retry_join_finds_servers_that_the_invitation_does_not_name(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite(Addresses=[f"{cluster.world.host('gone').address}:8300"])
    await enroll_host(cluster, "web", text, retry_join=[f"{cluster.world.host('s0').address}:8301"])
    assert "web" in await site.hosts()


@simulated()
async def test_long_host_names_that_differ_at_the_end_stay_different(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    text = await site.invite(NamePrefix="web-")
    for end in ("-aaaa", "-bbbb"):
        await enroll_host(cluster, "x" * 58 + end, text)
    assert sum(name.startswith("web-xxx") for name in await site.hosts()) == 2


@pytest.mark.parametrize(("name", "setting"), [("c0", "retry_join"), ("t0", "retry_join_wan")])
@simulated()
async def test_a_member_stops_joining_a_replaced_server(cluster, tmp_path, name, setting):
    site = await Managed(cluster, tmp_path).form(clients=["c0"], secondary=["t0"])
    await site.until_confirmed()
    cluster.crash(name)
    await site.start(name, **{setting: [cluster.world.host("gone").address]})
    await asyncio.sleep(40)
    with capture_logs() as lines:
        await asyncio.sleep(20)
    assert not [each for each in lines if each["event"] == "join failed"]

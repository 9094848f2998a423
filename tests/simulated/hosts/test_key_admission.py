"""Which keys the servers of a managed cluster admit, whatever their certificates say."""

import asyncio
import ssl

import pytest
from support.managed import ADOPT, Managed, adoption
from support.network_client import Exchange, fetch
from support.polling import eventually
from support.simulated_cluster import DAY, simulated
from support.site.folders import BEGINS, DAYS

from lictor.registry.hosts import agent_ca
from lictor.registry.hosts.identity import HostIdentity
from lictor.registry.model.commands.hosts import ConfirmHostKey, RemoveHost, ReplaceHostKey
from lictor.registry.rpc.protocol import Returned, Status
from lictor.runtime.tls import ObservedContext, Outgoing, SecuredNetwork
from lictor.runtime.tls_context import load_identity

HTTPS = 8501


def sign_anew(managed, name, *, server, key=None):
    """Give a folder a certificate like the cluster's own, as a holder of the CA's key can."""
    files, key = managed.folders.files, key or agent_ca.make_key()
    certificate = agent_ca.issue(
        agent_ca.root_of(files["ca.pem"].decode()),
        files["ca-key.pem"].decode(),
        agent_ca.public_key_of(key),
        HostIdentity("dc1", name, server),
        now=BEGINS.timestamp() + DAY,
        ttl=DAYS * DAY,
    )
    files |= {f"{name}/tls/cert.pem": certificate.encode(), f"{name}/tls/key.pem": key.encode()}


def server_port(cluster, name):
    return f"{cluster.world.host(name).address}:8300"


async def connects(cluster, name, server):
    pool = cluster.agents[name].port.callers()
    try:
        return isinstance(await pool.call(server_port(cluster, server), Status()), Returned)
    except OSError:
        return False
    finally:
        await pool.close()


@pytest.mark.parametrize("key_of", [None, "c", "s0"])
@simulated()
async def test_a_server_without_its_own_recorded_key_is_not_added(cluster, tmp_path, key_of):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    managed.folders.add(servers=["x"])
    key = key_of and managed.folders.files[f"{key_of}/tls/key.pem"].decode()
    sign_anew(managed, "x", server=True, key=key)

    await managed.start("x", bootstrap_expect=None)
    await asyncio.sleep(10)

    assert cluster.agents["s0"].cluster.pool.member("x")
    assert len(cluster.servers["s0"].raft.configuration.members) == 1
    assert managed.state("x").index == 0
    assert "x" not in managed.state().nodes.rows


@simulated()
async def test_a_server_that_started_early_joins_once_it_is_recorded(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1)
    managed.folders.add(servers=["s1"])
    await managed.start("s1", bootstrap_expect=None)
    await asyncio.sleep(5)
    assert not await connects(cluster, "s1", "s0")

    await managed.adopt()

    await eventually(lambda: "s1" in managed.state("s1").nodes.rows, within=5)


@pytest.mark.slow
@simulated()
async def test_no_leader_replicates_to_a_member_with_an_unrecorded_key(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3, adopt=False)
    cluster.crash("s2")
    await managed.call("PUT", ADOPT, adoption(managed.folders), at=await cluster.leader())
    sign_anew(managed, "s2", server=True)
    await managed.call("PUT", "/v1/kv/new", b"secret")
    await managed.start("s2")

    for _ in range(2):
        await asyncio.sleep(3)
        await cluster.servers[await cluster.leader()].hand_over()
    await asyncio.sleep(5)

    assert "new" not in managed.state("s2").kv.rows
    assert await cluster.writes("s0", token=managed.token)


@pytest.mark.slow
@simulated()
async def test_a_lagging_follower_admits_a_host_that_was_just_recorded(cluster, world, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3)
    leader, follower = await cluster.leader(), await cluster.follower()
    managed.folders.add(clients=["c"])
    sign_anew(managed, "c", server=False)
    await managed.start("c")
    assert not await connects(cluster, "c", follower)
    world.cut(leader, follower)
    await managed.call("PUT", ADOPT, adoption(managed.folders), at=leader)

    connecting = asyncio.create_task(connects(cluster, "c", follower))
    await asyncio.sleep(0.1)
    assert ("dc1", "c") not in managed.state(follower).hosts.rows
    world.heal()

    assert await connecting


@pytest.mark.slow
@simulated()
async def test_a_server_that_was_off_follows_a_leader_that_it_does_not_know(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3)
    await asyncio.sleep(2)
    cluster.crash("s2")
    managed.folders.add(servers=["s3"])
    await managed.call("PUT", ADOPT, adoption(managed.folders), at=await cluster.leader())
    raft = (await managed.start("s3", bootstrap_expect=3)).server.raft
    await eventually(lambda: raft.node_id in raft.configuration.voters)
    gone = managed.state().nodes.rows["s2"].id
    await managed.call("DELETE", f"/v1/operator/raft/peer?id={gone}")
    await cluster.servers[await cluster.leader()].raft.hand_over(raft.node_id)
    assert await cluster.leader() == "s3"

    await managed.start("s2")

    await eventually(lambda: ("dc1", "s3") in managed.state("s2").hosts.rows)


@pytest.mark.slow
@simulated()
async def test_outdated_records_do_not_prevent_an_election(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(3)
    await asyncio.sleep(2)
    cluster.crash("s2")
    managed.folders.add(servers=["s3"])
    await managed.call("PUT", ADOPT, adoption(managed.folders), at=await cluster.leader())
    raft = (await managed.start("s3", bootstrap_expect=4)).server.raft
    await eventually(lambda: raft.node_id in raft.configuration.voters)
    await managed.call("DELETE", "/v1/lictor/host/s0", at="s3")
    assert await cluster.writes("s3", token=managed.token)
    cluster.crash("s0", "s1")
    await asyncio.sleep(5)

    await managed.start("s2")

    await eventually(lambda: ("dc1", "s3") in managed.state("s2").hosts.rows, within=20)


@simulated()
async def test_a_connection_outlasts_a_new_key_but_not_its_host(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    await asyncio.sleep(5)
    caller = await cluster.agents["c"].port.callers().connected(server_port(cluster, "s0"))
    old, new = managed.state().hosts.rows["dc1", "c"].key_id, "0" * 64

    await cluster.apply(ReplaceHostKey("dc1", "c", old, new, ()))
    await cluster.apply(ConfirmHostKey("dc1", "c", new))
    await asyncio.sleep(3)
    assert caller.is_open

    await cluster.apply(RemoveHost("dc1", "c"))
    await eventually(lambda: caller.lost, within=3)


@simulated()
async def test_a_second_copy_is_refused_while_the_first_runs(cluster, world, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    await asyncio.sleep(10)
    world.host("copy").disk.restore(world.host("c").disk.backup())

    await cluster.start("copy", node_name="c", **cluster._own_settings["c"])
    await asyncio.sleep(5)

    assert not await connects(cluster, "copy", "s0")
    assert await connects(cluster, "c", "s0")
    assert managed.state().nodes.rows["c"].address == world.host("c").address
    assert cluster.agents["copy"].copy.found.done()


@pytest.mark.parametrize("agent", ["s0", "d"])
@simulated()
async def test_https_refuses_the_certificate_of_a_removed_host(cluster, world, tmp_path, agent):
    cluster.settings |= {"ports.https": HTTPS, "tls.https.verify_incoming": True}
    managed = await Managed(cluster, tmp_path).form(1, clients=["c", "d"])
    await asyncio.sleep(5)
    context = ObservedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(tmp_path / "c/ca.pem")
    context.load_cert_chain(tmp_path / "c/cert.pem", tmp_path / "c/key.pem")
    clock, address = world.host(agent).clock, (world.host(agent).address, HTTPS)
    network = SecuredNetwork(cluster.network, clock, lambda: Outgoing(context, "localhost"))
    assert (await fetch(network, address, "GET", "/v1/status/leader")).status == 200
    _, idle = await network.connect_stream(Exchange, *address, timeout=5)

    await managed.call("DELETE", "/v1/lictor/host/c")

    await eventually(idle.closed.done, within=4)
    with pytest.raises(ConnectionError):
        await fetch(network, address, "GET", "/v1/status/leader")


@simulated()
async def test_a_client_agent_refuses_a_removed_enrolled_host_on_https(cluster, world, tmp_path):
    cluster.settings |= {"ports.https": HTTPS, "tls.https.verify_incoming": True}
    managed = await Managed(cluster, tmp_path).form(1, clients=["d"])
    await managed.enroll("web")
    await managed.until_confirmed()

    async def status_for(name):
        held, context = (
            cluster.agents[name].credentials.held,
            ObservedContext(ssl.PROTOCOL_TLS_CLIENT),
        )
        context.load_verify_locations(cadata=held.authorities)
        load_identity(context, held.chain, held.key)
        host = world.host("d")
        network = SecuredNetwork(
            cluster.network, host.clock, lambda: Outgoing(context, "localhost")
        )
        return (await fetch(network, (host.address, HTTPS), "GET", "/v1/status/leader")).status

    await managed.call("DELETE", "/v1/lictor/host/web")

    assert (await status_for("d"), await status_for("s0")) == (200, 200)
    with pytest.raises(ConnectionError):
        await status_for("web")


@simulated()
async def test_failing_checks_are_gossiped_beside_all_tags_of_a_managed_server(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1)
    await managed.until_confirmed()
    state, pool = managed.state(), cluster.agents["s0"].cluster.pool
    pool.set_tags({**pool.tags, "grpc_ports_and_long_names": "x" * 70})
    identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
    token = await managed.call("PUT", "/v1/acl/token", identity)
    service = {"Name": "web", "Checks": [{"TTL": "5s", "Status": "passing"}] * 8}
    await cluster.call("s0", "PUT", "/v1/agent/service/register", service, token=token["SecretID"])

    for accessor in (token["AccessorID"], state.hosts.rows["dc1", "s0"].tokens["agent"]):
        await managed.call("DELETE", f"/v1/acl/token/{accessor}")

    await eventually(lambda: sum(it.status == "critical" for it in state.checks.rows.values()) == 8)


@simulated()
async def test_auto_encrypt_admits_any_agent_but_a_removed_one(cluster, tmp_path):
    managed = await Managed(cluster, tmp_path).form(1, clients=["c"])
    cluster.wipe("c")
    await managed.call("DELETE", "/v1/lictor/host/c")
    await cluster.stop("s0")
    await managed.start("s0", **{"auto_encrypt.allow_tls": True})
    managed.folders.add(clients=["auto"])
    settings = dict.fromkeys(
        ("tls.defaults.cert_file", "tls.defaults.key_file", "tls.internal_rpc.verify_incoming")
    ) | {"auto_encrypt.tls": True, "acl.tokens.agent": managed.token}

    for name in ("c", "auto"):
        await managed.start(name, **settings)

    await eventually(lambda: ("auto", "serfHealth") in managed.state().checks.rows)
    await eventually(lambda: cluster.agents["c"].port.security.auto_certificate)
    assert not await connects(cluster, "c", "s0")
    assert "c" not in managed.state().nodes.rows

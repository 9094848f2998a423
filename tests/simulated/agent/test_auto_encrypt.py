"""``auto_encrypt`` in a simulated cluster whose servers require certificates."""

import asyncio
import json
import time

import pytest
import trustme
from cryptography import x509
from support.polling import eventually
from support.simulated_acl import DEFAULT_DENY, MANAGED, ROOT
from support.simulated_cluster import FEW, simulated

from lictor.connect.ca import certificates, spiffe
from lictor.registry.client.client import RemoteServers
from lictor.registry.errors import RegistryError
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.rpc.tls import AutoCertificate

CA = trustme.CA()
ROOT_BY_DEFAULT = MANAGED | {"acl.tokens.default": ROOT}


@pytest.fixture
def pems(tmp_path, monkeypatch):
    """A directory with the CA's certificate, and the servers' key and certificate."""
    CA.cert_pem.write_to_path(tmp_path / "ca.pem")
    issued = CA.issue_cert("server.dc1.consul")
    issued.private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    # OpenSSL checks lifetimes by the real clock, so certificates must begin shortly before it.
    monkeypatch.setattr("lictor.raft.simulation.world.EPOCH", time.time() - 600)  # noqa: TID251
    return tmp_path


def verifying(pems):
    ca_file = str(pems / "ca.pem")
    return {"tls.defaults.ca_file": ca_file, "tls.defaults.verify_server_hostname": True}


async def start_servers(cluster, pems, count=FEW, **more):
    settings = verifying(pems) | {
        "tls.defaults.cert_file": str(pems / "server.pem"),
        "tls.defaults.key_file": str(pems / "server.pem"),
        "tls.defaults.verify_incoming": True,
        "auto_encrypt.allow_tls": True,
        "connect.ca_config": {"leaf_cert_ttl": "1h"},
    }
    cluster.expect(count)
    for name in cluster.names:
        cluster.install(name, pems.iterdir())
        await cluster.start(name, **settings | more)
    await cluster.leader()
    await asyncio.sleep(10)


async def start_client(cluster, pems, name, **more):
    cluster.install(name, pems.iterdir())
    return await cluster.start_client(name, **verifying(pems) | {"auto_encrypt.tls": True} | more)


def certificate_of(agent):
    held = agent.port.security.auto_certificate
    return held and certificates.read_certificate(held.chain)


@simulated(seed=5)
async def test_a_client_gets_a_certificate_with_its_names_and_uses_it(cluster, pems):
    await start_servers(cluster, pems, 3)
    names = {"auto_encrypt.dns_san": ["c.example"], "auto_encrypt.ip_san": ["10.9.8.7"]}
    agent = await start_client(cluster, pems, "c", **names)
    assert await cluster.writes("c")
    found = certificate_of(agent).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    uri, *others = [str(name.value) for name in found.value]
    assert spiffe.parse(uri).agent == "c"
    assert others == ["localhost", "127.0.0.1", "::1", "c.example", "10.9.8.7"]
    assert agent.port.security.https() is not None
    assert agent.port.security.grpc() is None  # without use_auto_cert

    await start_client(cluster, pems, "plain", **{"auto_encrypt.tls": False})
    await asyncio.sleep(5)
    assert not await cluster.writes("plain")


@simulated(seed=5)
async def test_the_certificate_is_replaced_after_a_rotation_and_before_it_expires(cluster, pems):
    await start_servers(cluster, pems)
    agent = await start_client(cluster, pems, "c")
    first = certificate_of(agent)
    config = {"Provider": "consul", "Config": {"LeafCertTTL": "1h", "PrivateKeyBits": 384}}
    config["Config"]["PrivateKeyType"] = "ec"
    path, body = "/v1/connect/ca/configuration", json.dumps(config).encode()
    assert await cluster.status("s0", "PUT", path, body) == 200
    await eventually(lambda: certificate_of(agent).issuer != first.issuer, within=40)
    second = certificate_of(agent)
    assert await asks(cluster, agent, agent.port.callers())  # on a new connection

    agent.auto_encrypt._clock.wall_error += 3300  # nine tenths of its life
    await eventually(lambda: certificate_of(agent) != second, within=5)


@simulated(seed=5)
async def test_the_agent_token_needs_node_write(cluster, pems):
    await start_servers(cluster, pems, **ROOT_BY_DEFAULT)
    rules = {"NodeIdentities": [{"NodeName": "c", "Datacenter": "dc1"}]}
    _, body = await cluster.request("s0", "PUT", "/v1/acl/token", rules)
    token = {"acl.tokens.agent": json.loads(body)["SecretID"]}
    assert certificate_of(await start_client(cluster, pems, "c", **DEFAULT_DENY, **token))
    assert not certificate_of(await start_client(cluster, pems, "other", **DEFAULT_DENY, **token))
    assert not certificate_of(await start_client(cluster, pems, "anonymous", **DEFAULT_DENY))


@pytest.mark.parametrize("verify_incoming", [True, False])
@simulated(seed=5)
async def test_servers_issue_nothing_without_allow_tls(cluster, pems, verify_incoming):
    settings = {"auto_encrypt.allow_tls": False, "tls.defaults.verify_incoming": verify_incoming}
    await start_servers(cluster, pems, **settings, **{"connect.enabled": True})
    assert not certificate_of(await start_client(cluster, pems, "c"))


async def asks(cluster, agent, callers):
    """Whether a read succeeds through the connection pool ``callers``."""
    host = cluster.world.host(agent.config.node_name)
    servers = RemoteServers(host.runtime, agent.servers, callers=callers, hold=1.0)
    try:
        await host.spawn(servers.read(ReadKey("k")))
    except RegistryError:
        return False
    finally:
        await servers.close()
    return True


@simulated(seed=5)
async def test_the_connect_ca_admits_only_agents_and_only_to_rpc(cluster, pems, monkeypatch):
    await start_servers(
        cluster,
        pems,
        **{"tls.defaults.verify_server_hostname": False, "tls.defaults.verify_outgoing": True},
    )
    agent = await start_client(cluster, pems, "c")
    port = agent.port
    assert not await asks(cluster, agent, port.auto_encrypt_callers())

    streams = []
    for name in cluster.names:
        security = cluster.agents[name].port.security
        admits = security.is_agent
        monkeypatch.setattr(
            security, "is_agent", lambda s, admits=admits: streams.append(s) or admits(s)
        )
    assert await asks(cluster, agent, port.callers())
    assert streams
    assert not any(map(security.is_server, streams))

    leaf, _, _ = await agent.host.leaves.get("web")
    port.security.set_auto_certificate(AutoCertificate(leaf.cert_pem, leaf.private_key_pem))
    assert not await asks(cluster, agent, port.callers())

    for name in ("server.dc1.consul", "*.dc1.consul"):
        forger = await start_client(
            cluster, pems, f"f{len(name)}", **{"auto_encrypt.dns_san": [name]}
        )
        assert not certificate_of(forger)


@pytest.mark.parametrize("clients", [["c"], []])
@simulated(seed=5)
async def test_a_certificate_from_a_clock_that_was_ahead_is_replaced(cluster, pems, clients):
    await start_servers(cluster, pems)
    await start_client(cluster, pems, "first")  # the CA is initialized
    clocks = [cluster.world.host(name).clock for name in cluster.names + clients]
    for clock in clocks:
        clock.wall_error = 4 * 86_400
    agent = await start_client(cluster, pems, "c")
    wall = cluster.world.host("c").clock.wall

    def is_valid():
        return certificate_of(agent).not_valid_before_utc.timestamp() <= wall()

    await asyncio.sleep(10)
    for clock in clocks:
        clock.wall_error = 0
    assert not is_valid()
    await eventually(is_valid, within=6)

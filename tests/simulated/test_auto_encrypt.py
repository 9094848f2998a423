"""``auto_encrypt`` in a simulated cluster whose servers require certificates."""

import asyncio
import json
import time

import pytest
import trustme
from cryptography import x509
from support.polling import eventually
from support.simulated_cluster import client_of, config_of, formed, put

from lictor.cli.daemon.assemble import start_agent
from lictor.connect.ca import certificates, spiffe
from lictor.raft.simulation import World
from lictor.registry.client.client import RemoteServers
from lictor.registry.errors import RegistryError
from lictor.registry.model.questions import ReadKey
from lictor.registry.rpc.tls import AutoCertificate

CA = trustme.CA()
ACLS = {"acl.enabled": True, "acl.default_policy": "deny"}
ROOT = {"acl.tokens.initial_management": "root", "acl.tokens.default": "root"}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs ``story(cluster)`` with three servers that have the settings ``more``."""
    CA.cert_pem.write_to_path(tmp_path / "ca.pem")
    CA.issue_cert("server.dc1.consul").private_key_and_cert_chain_pem.write_to_path(
        tmp_path / "server.pem"
    )

    # OpenSSL checks lifetimes by the real clock, so certificates must begin shortly before it.
    monkeypatch.setattr("lictor.raft.simulation.world.EPOCH", time.time() - 600)  # noqa: TID251

    def runner(story, **more):
        with World(seed=5) as world:
            world.run(Cluster(world, tmp_path).live(story, more), limit=4 * 3600)

    return runner


class Cluster:
    def __init__(self, world, directory):
        self.world = world
        self.directory = directory
        self.agents = {}
        self.verifying = {
            "tls.defaults.ca_file": str(directory / "ca.pem"),
            "tls.defaults.verify_server_hostname": True,
        }

    def host(self, name):
        host = self.world.host(name)
        for file in self.directory.iterdir():
            host.runtime.disk.write_atomic(file, file.read_bytes())
        return host

    async def live(self, story, more):
        for name in ("s0", "s1", "s2"):
            self.host(name)
        own = str(self.directory / "server.pem")
        settings = {
            "tls.defaults.cert_file": own,
            "tls.defaults.key_file": own,
            "tls.defaults.verify_incoming": True,
            "auto_encrypt.allow_tls": True,
            "connect.ca_config": {"leaf_cert_ttl": "1h"},
        }
        self.agents = await formed(self.world, **(self.verifying | settings | more))
        await asyncio.sleep(10)
        await story(self)
        for agent in self.agents.values():
            await agent.close()

    async def client(self, name, **more):
        host = self.host(name)
        settings = self.verifying | {"auto_encrypt.tls": True} | more
        config = config_of(host, server=False, **settings)
        self.agents[name] = await host.spawn(start_agent(config, host.runtime))
        return self.agents[name]

    async def writes(self, name):
        return await put(client_of(self.world, name), "k", b"v")


def certificate_of(agent):
    held = agent.port.security.auto_certificate
    return held and certificates.read_certificate(held.chain)


def test_a_client_gets_a_certificate_with_its_names_and_uses_it(run):
    async def story(cluster):
        names = {"auto_encrypt.dns_san": ["c.example"], "auto_encrypt.ip_san": ["10.9.8.7"]}
        agent = await cluster.client("c", **names)
        assert await cluster.writes("c")
        found = certificate_of(agent).extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )
        uri, *others = [str(name.value) for name in found.value]
        assert spiffe.parse(uri).agent == "c"
        assert others == ["localhost", "127.0.0.1", "::1", "c.example", "10.9.8.7"]
        assert agent.port.security.https() is not None
        assert agent.port.security.grpc() is None  # without use_auto_cert

        await cluster.client("plain", **{"auto_encrypt.tls": False})
        await asyncio.sleep(5)
        assert not await cluster.writes("plain")

    run(story)


def test_the_certificate_is_replaced_after_a_rotation_and_before_it_expires(run):
    async def story(cluster):
        agent = await cluster.client("c")
        first = certificate_of(agent)
        config = {"Provider": "consul", "Config": {"LeafCertTTL": "1h", "PrivateKeyBits": 384}}
        config["Config"]["PrivateKeyType"] = "ec"
        path, body = "/v1/connect/ca/configuration", json.dumps(config).encode()
        assert (await client_of(cluster.world, "s0").http("PUT", path, body))[0] == 200
        await eventually(lambda: certificate_of(agent).issuer != first.issuer, within=40)
        second = certificate_of(agent)
        assert await asks(cluster, agent, agent.port.callers())  # on a new connection

        agent.auto_encrypt._clock.wall_error += 3300  # nine tenths of its life
        await eventually(lambda: certificate_of(agent) != second, within=5)

    run(story)


def test_the_agent_token_needs_node_write(run):
    async def story(cluster):
        rules = {"NodeIdentities": [{"NodeName": "c", "Datacenter": "dc1"}]}
        server = client_of(cluster.world, "s0")
        _, body = await server.http("PUT", "/v1/acl/token", json.dumps(rules).encode())
        token = {"acl.tokens.agent": json.loads(body)["SecretID"]}
        assert certificate_of(await cluster.client("c", **ACLS, **token))
        assert not certificate_of(await cluster.client("other", **ACLS, **token))
        assert not certificate_of(await cluster.client("anonymous", **ACLS))

    run(story, **ACLS, **ROOT)


@pytest.mark.parametrize("verify_incoming", [True, False])
def test_servers_issue_nothing_without_allow_tls(run, verify_incoming):
    async def story(cluster):
        assert not certificate_of(await cluster.client("c"))

    settings = {"auto_encrypt.allow_tls": False, "tls.defaults.verify_incoming": verify_incoming}
    run(story, **settings, **{"connect.enabled": True})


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


def test_the_connect_ca_admits_only_agents_and_only_to_rpc(run, monkeypatch):
    async def story(cluster):
        agent = await cluster.client("c")
        port = agent.port
        assert not await asks(cluster, agent, port.auto_encrypt_callers())

        streams = []
        for name in ("s0", "s1", "s2"):
            security = cluster.agents[name].port.security
            admits = security.is_agent
            monkeypatch.setattr(
                security, "is_agent", lambda s, admits=admits: streams.append(s) or admits(s)
            )
        assert await asks(cluster, agent, port.callers())
        assert streams
        assert not any(map(security.is_server, streams))

        leaf, _, _ = await agent.host.leaf("web")
        port.security.set_auto_certificate(AutoCertificate(leaf.cert_pem, leaf.private_key_pem))
        assert not await asks(cluster, agent, port.callers())

        for name in ("server.dc1.consul", "*.dc1.consul"):
            forger = await cluster.client(f"f{len(name)}", **{"auto_encrypt.dns_san": [name]})
            assert not certificate_of(forger)

    run(
        story,
        **{"tls.defaults.verify_server_hostname": False, "tls.defaults.verify_outgoing": True},
    )


@pytest.mark.parametrize("wrong", [("s0", "s1", "s2", "c"), ("s0", "s1", "s2")])
def test_a_certificate_from_a_clock_that_was_ahead_is_replaced(run, wrong):
    async def story(cluster):
        await cluster.client("first")  # the CA is initialized
        clocks = [cluster.world.host(name).clock for name in wrong]
        for clock in clocks:
            clock.wall_error = 4 * 86_400
        agent = await cluster.client("c")
        wall = cluster.world.host("c").clock.wall

        def is_valid():
            return certificate_of(agent).not_valid_before_utc.timestamp() <= wall()

        await asyncio.sleep(10)
        for clock in clocks:
            clock.wall_error = 0
        assert not is_valid()
        await eventually(is_valid, within=6)

    run(story)

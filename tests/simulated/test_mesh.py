"""The Connect CA in a whole cluster: leaves for any agent, across elections and crashes."""

from __future__ import annotations

import json

import dnslib
import msgspec
from support import simulated_cluster
from support.polling import eventually
from support.simulated_agent import living
from support.simulated_cluster import SEEDS, client_of, config_of, leader_of

from lictor.cli.daemon.assemble import start_agent
from lictor.connect.ca import certificates
from lictor.raft.simulation.world import World
from lictor.registry.config.security import ConnectConfig


async def start(world, name, *, server=True):
    host = world.host(name)
    config = config_of(host, server=server)
    if server:
        config = msgspec.structs.replace(config, connect=ConnectConfig(enabled=True))
    return await host.spawn(
        start_agent(config, host.runtime, storage=lambda _: host.disk.storage())
    )


async def asked(world, name, method, path, body=b""):
    status, payload = await client_of(world, name).http(method, path, body)
    return status, json.loads(payload) if payload[:1] in {b"{", b"["} else payload


async def leaf_of(world, name, service):
    found = {}

    async def there_is_one():
        status, found["leaf"] = await asked(
            world, name, "GET", f"/v1/agent/connect/ca/leaf/{service}"
        )
        return status == 200

    await eventually(there_is_one)
    return found["leaf"]


async def roots_of(world, name):
    _, roots = await asked(world, name, "GET", "/v1/connect/ca/roots")
    return roots


def is_signed(leaf, roots):
    active = next(root for root in roots["Roots"] if root["ID"] == roots["ActiveRootID"])
    return certificates.is_signed_by(
        certificates.read_certificate(leaf["CertPEM"]),
        certificates.read_certificate(active["RootCert"]),
    )


async def formed(world):
    agents = {}
    for name in SEEDS:
        world.host(name)
    for name in SEEDS:
        agents[name] = await start(world, name)
    await leader_of(agents)
    agents["c"] = await start(world, "c", server=False)
    return agents


def test_every_agent_gets_leaves_of_one_root_through_crashes_and_rotations():
    async def story(world):
        agents = await formed(world)
        for name in (*SEEDS, "c"):
            leaf = await leaf_of(world, name, f"web-{name}")
            assert is_signed(leaf, await roots_of(world, name))
        before = await roots_of(world, "c")

        servers = {name: agents[name] for name in SEEDS}
        fallen = await leader_of(servers)
        world.crash(fallen)
        del agents[fallen], servers[fallen]
        await leader_of(servers)
        assert is_signed(await leaf_of(world, "c", "later"), before)  # the same root goes on

        body = {"Provider": "consul", "Config": {"PrivateKey": certificates.make_key()}}

        async def rotated():  # through the client agent, which has the leader do it
            status, _ = await asked(
                world, "c", "PUT", "/v1/connect/ca/configuration", json.dumps(body).encode()
            )
            return status == 200

        await eventually(rotated)
        after = await roots_of(world, "c")
        assert after["ActiveRootID"] != before["ActiveRootID"]
        assert [root["Active"] for root in after["Roots"]].count(True) == 1
        agents[fallen] = await start(world, fallen)
        fresh = await leaf_of(world, fallen, "fresh")
        assert fresh["CertPEM"].count("BEGIN CERTIFICATE") == 2  # with what links it to the old
        assert is_signed(fresh, after)

        async def everybody_agrees():
            return [await roots_of(world, name) == after for name in (*SEEDS, "c")] == [True] * 4

        await eventually(everybody_agrees)
        for agent in agents.values():
            await agent.close()

    with World(seed=3) as world:
        world.run(story(world))


def test_without_a_mesh_there_is_no_authority():
    async def story(world):
        agents = await simulated_cluster.formed(world)
        for path in ("/v1/connect/ca/roots", "/v1/agent/connect/ca/leaf/web"):
            status, text = await asked(world, "s0", "GET", path)
            assert status == 500
            assert text == b"Connect must be enabled in order to use this endpoint"
        for agent in agents.values():
            await agent.close()

    with World(seed=1) as world:
        world.run(story(world))


def test_dns_knows_the_gateways_that_let_traffic_in():
    entries = (
        {"Kind": "service-defaults", "Name": "web", "Protocol": "http"},
        {
            "Kind": "ingress-gateway",
            "Name": "gate",
            "Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "web"}]}],
        },
    )
    gateway = {
        "Node": "edge",
        "Address": "10.9.8.7",
        "Service": {"Service": "gate", "Kind": "ingress-gateway", "Port": 80},
    }

    async def story(world):
        async with living(world) as (_, _, client):
            for entry in entries:
                status, _ = await client.http("PUT", "/v1/config", json.dumps(entry).encode())
                assert status == 200
            await client.http("PUT", "/v1/catalog/register", json.dumps(gateway).encode())
            let_in = await client.dns("web.ingress.consul")
            nothing = await client.dns("other.ingress.consul")
        return [str(answer.rdata) for answer in let_in.rr], nothing.header.rcode

    with World(seed=2) as world:
        addresses, rcode = world.run(story(world))
    assert addresses == ["10.9.8.7"]
    assert rcode == dnslib.RCODE.NXDOMAIN

"""Settings of later Consul versions, in a simulated cluster."""

import asyncio
import json

import pytest
from support.polling import eventually
from support.simulated_agent import living
from support.simulated_cluster import client_of, formed, start
from support.simulated_cluster import config_of as server_config

from lictor.cli.daemon.last_seen import check_absence, record_presence
from lictor.raft.simulation import World
from lictor.registry.config import InvalidConfig

CALLER = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/web"


def run(story):
    with World(seed=3) as world:
        world.run(story(world), limit=86_400)


async def ask(client, method, path, body=None):
    status, answer = await client.http(method, path, json.dumps(body).encode() if body else b"")
    assert status == 200, answer
    return json.loads(answer)


@pytest.mark.parametrize(
    ("policy", "acls", "allowed"),
    [("deny", "", False), ("deny", "allow", False), ("allow", "deny", True), ("", "deny", False)],
)
def test_default_intention_policy_decides_where_no_intention_matches(policy, acls, allowed):
    settings = {"default_intention_policy": policy}
    if acls:
        settings |= {
            "acl.enabled": True,
            "acl.default_policy": acls,
            "acl.tokens.initial_management": "root",
            "acl.tokens.default": "root",
        }

    async def story(world):
        async with living(world, **settings) as (_, _, client):
            await asyncio.sleep(5)
            pair = "source=web&destination=db"
            body = {"Target": "db", "ClientCertURI": CALLER}
            authorized = await ask(client, "POST", "/v1/agent/connect/authorize", body)
            checked = await ask(client, "GET", f"/v1/connect/intentions/check?{pair}")
            assert (authorized["Authorized"], checked["Allowed"]) == (allowed, allowed)
            assert (authorized["Reason"] == "Default intention policy") == bool(policy)

    run(story)


def test_the_version_and_tagged_addresses_reach_the_api_gossip_and_the_catalog():
    async def story(world):
        settings = {"version": "1.19.2", "tagged_addresses": {"vpn": "10.9.9.9"}}
        async with living(world, **settings) as (_, _, client):
            await asyncio.sleep(5)
            own = await ask(client, "GET", "/v1/agent/self")
            (server,) = await ask(client, "GET", "/v1/catalog/service/consul")
            assert {
                own["Config"]["Version"],
                own["DebugConfig"]["Version"],
                own["Stats"]["build"]["version"],
                own["Member"]["Tags"]["build"].removesuffix(":"),
                server["NodeMeta"]["consul-version"],
                server["ServiceMeta"]["version"],
                (await ask(client, "GET", "/v1/agent/version"))["HumanVersion"],
            } == {"1.19.2"}
            assert server["TaggedAddresses"]["vpn"] == "10.9.9.9"
            assert "lan" in server["TaggedAddresses"]

    run(story)


@pytest.mark.parametrize(("disabled", "status"), [(True, 200), (False, 400)])
def test_key_names_are_validated_on_request(disabled, status):
    async def story(world):
        async with living(world, disable_kv_key_validation=disabled) as (_, _, client):
            for key in ("a%20", "%20a", "a/%252e%252e/b"):
                assert (await client.http("PUT", f"/v1/kv/{key}", b"1"))[0] == status
            steps = json.dumps([{"KV": {"Verb": "set", "Key": "a/../b"}}]).encode()
            assert (await client.http("PUT", "/v1/txn", steps))[0] == status
            assert (await client.http("PUT", "/v1/kv/a%20b..c", b"1"))[0] == 200
            assert (await client.http("DELETE", "/v1/kv/a%20"))[0] == 200

    run(story)


def test_a_client_is_removed_after_the_timeout_that_it_advertises():
    async def story(world):
        agents = await formed(world)
        brief = await start(world, "brief", server=False, advertise_reconnect_timeout="1m")
        usual = await start(world, "usual", server=False)

        async def members():
            listed = await ask(client_of(world, "s0"), "GET", "/v1/agent/members")
            return {member["Name"] for member in listed} - set(agents)

        await asyncio.sleep(5)
        assert await members() == {"brief", "usual"}
        await brief.close()
        await usual.close()

        async def one_is_left():
            return await members() == {"usual"}

        await eventually(one_is_left, within=180, interval=5)
        for agent in agents.values():
            await agent.close()

    run(story)


def test_a_server_that_was_stopped_for_too_long_does_not_start():
    async def story(world):
        host = world.host("s0")
        config = server_config(host, server_rejoin_age_max="6h")
        check_absence(config, host.runtime)  # a new data directory
        recording = asyncio.create_task(record_presence(config, host.runtime))
        await asyncio.sleep(10 * 3600)
        recording.cancel()
        await asyncio.sleep(5 * 3600)
        check_absence(config, host.runtime)
        await asyncio.sleep(2 * 3600)
        with pytest.raises(InvalidConfig, match=r"server_rejoin_age_max \(6h0m0s\)"):
            check_absence(config, host.runtime)

    run(story)

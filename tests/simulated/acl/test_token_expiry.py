"""When a token ends, with wrong clocks and without a leader."""

import asyncio
import json

import pytest
from support.simulated_acl import MANAGED, ROOT, with_acls
from support.simulated_cluster import simulated


@simulated(1, **MANAGED, **{"acl.tokens.default": ROOT})
async def test_a_token_expires_on_an_idle_cluster_whose_clock_was_ahead(cluster, world):
    clock = world.host("s0").clock
    clock.wall_error = 4 * 86_400
    assert await cluster.status("s0", "PUT", "/v1/kv/a", b"1") == 200
    clock.wall_error = 0
    _, made = await cluster.request("s0", "PUT", "/v1/acl/token", b'{"ExpirationTTL": "1m"}')
    accessor = json.loads(made)["AccessorID"]
    listed = []
    for pause in (58, 4):
        await asyncio.sleep(pause)
        listed.append(accessor in str(await cluster.get("s0", "/v1/acl/tokens")))
    assert listed == [True, False]


EXPIRING = {"ServiceIdentities": [{"ServiceName": "web"}], "ExpirationTTL": "1m"}


async def registers(cluster, at, token):
    path = "/v1/agent/service/register"
    return await cluster.status(at, "PUT", path, b'{"Name": "web"}', token=token["SecretID"]) == 200


@with_acls(1)
async def test_an_unused_token_that_is_withdrawn_just_before_an_outage_stays_withdrawn(cluster):
    tokens = [await cluster.manage("PUT", "/v1/acl/token", EXPIRING) for _ in range(3)]
    assert all([await registers(cluster, "c", each) for each in tokens])
    await cluster.manage("DELETE", f"/v1/acl/token/{tokens[0]['AccessorID']}")
    await cluster.manage("PUT", f"/v1/acl/token/{tokens[1]['AccessorID']}", {})
    await asyncio.sleep(0.1)
    cluster.crash("s0")
    assert [await registers(cluster, "c", each) for each in tokens] == [False, False, True]


@with_acls(1)
async def test_a_secret_works_again_with_a_new_token(cluster):
    token = await cluster.manage("PUT", "/v1/acl/token", EXPIRING)
    assert await registers(cluster, "c", token)
    await asyncio.sleep(100)
    await cluster.manage("PUT", "/v1/acl/token", EXPIRING | {"SecretID": token["SecretID"]})
    assert await cluster.status("c", "GET", "/v1/catalog/nodes", token=token["SecretID"]) == 200
    assert await registers(cluster, "c", token)


@pytest.mark.parametrize("where", ["client", "follower"])
@with_acls(3, **{"acl.down_policy": "allow"})
async def test_a_fast_clock_ends_a_token_only_while_there_is_no_leader(cluster, world, where):
    at = "c" if where == "client" else await cluster.follower()
    world.host(at).clock.wall_error = 7200
    token = await cluster.manage("PUT", "/v1/acl/token", EXPIRING | {"ExpirationTTL": "1h"})
    assert await registers(cluster, at, token)
    for name in cluster.names:
        if name != at:
            world.cut(name, at)
    await asyncio.sleep(5)
    assert not await registers(cluster, at, token)
    world.heal()
    await asyncio.sleep(30)
    assert await registers(cluster, at, token)


@with_acls(2)
async def test_a_server_without_a_leader_refuses_an_expired_token_that_no_agent_has_seen(cluster):
    secret = (await cluster.manage("PUT", "/v1/acl/token", EXPIRING))["SecretID"]
    await asyncio.sleep(1)
    cluster.crash("s1")
    await asyncio.sleep(60)
    for at in ("s0", "c"):
        for token, status in ((ROOT, 200), (secret, 403)):
            assert await cluster.status(at, "GET", "/v1/catalog/nodes?stale", token=token) == status

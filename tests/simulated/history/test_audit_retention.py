"""The audit log beside busy writers, and during an upgrade."""

from __future__ import annotations

import asyncio
from base64 import b64encode

import pytest
from support.simulated_acl import ROOT, with_acls

from lictor.registry.model.audit import verify

pytestmark = pytest.mark.slow

LIMIT = 48 << 10


def logs(cluster):
    return [cluster.servers[name].machine.state.audit for name in cluster.names]


def transaction(verb, number):
    value = b64encode(b"%d" % number).decode()
    return [{"KV": {"Verb": verb, "Key": f"tf/{verb}/{n:0400}", "Value": value}} for n in range(60)]


@with_acls(3, **{"history.audit_max_bytes": LIMIT})
async def test_every_acl_change_outlives_writers_that_fill_the_log_a_hundred_times(cluster):
    writer = await cluster.create_token('key_prefix "tf/" { policy = "write" }')
    leader, follower = await cluster.leader(), await cluster.follower()
    policies, written = [], 0
    for number in range(200):
        if number % 10 == 0:
            policy = await cluster.manage("PUT", "/v1/acl/policy", {"Name": f"change-{number}"})
            policies.append([f"acl-policies/{policy['ID']}"])
            await cluster.call(leader, "PUT", "/v1/txn", transaction("delete", 0), token=writer)
        await cluster.call(leader, "PUT", "/v1/txn", transaction("set", number), token=writer)
        log = cluster.servers[leader].machine.state.audit
        written += len(log.newest(1)[0].line)
        assert log.size_bytes <= LIMIT
        if number == 100:
            await cluster.restart(follower)
    await asyncio.sleep(5)
    assert written > 100 * LIMIT
    path = "/v1/lictor/audit/search?operation=acl-policy-set"
    assert [each["Objects"] for each in await cluster.get("c", path, token=ROOT)][1:] == policies
    assert len({tuple(log.read(0)) for log in logs(cluster)}) == 1
    _, body = await cluster.request("c", "GET", "/v1/lictor/audit?after=0", token=ROOT)
    assert verify(body[1:-1].split(b",\n"))[0].last == log.last
    assert len(await cluster.get("c", "/v1/lictor/audit?all", token=ROOT)) == len(log.read(0))

"""The migration's credentials expire, or its token is deleted in Consul."""

import asyncio
import json

import pytest
from support import consul_snapshots as saved
from support.scripted_consul import SECRET
from support.scripted_migration import (
    ROOT,
    beside_consul,
    findings,
    records,
    replace_parts,
    start,
    step,
)

from lictor.registry.compat.encoding import encode_json
from lictor.registry.hosts.agent_ca import make_root
from lictor.registry.model.acl import ANONYMOUS_ID, MANAGEMENT_ID
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.snapshots.consul.fields import binary_time

NEW = "cccccccc-1111-1111-1111-111111111111"


@pytest.fixture(autouse=True)
def _parts(monkeypatch):
    replace_parts(monkeypatch)


@pytest.mark.parametrize("what", ["certificate", "token"])
@pytest.mark.parametrize(("days", "expected"), [(365, []), (10, ["warning"]), (1, ["error"])])
@beside_consul(1)
async def test_the_doctor_warns_before_a_credential_expires(cluster, what, days, expected):
    now = cluster.world.host("s0").runtime.clock.wall()
    if what == "token":
        end = binary_time(int(now + days * 86_400) * 10**9)
        token = saved.TOKEN | {"AccessorID": ROOT, "SecretID": NEW, "ExpirationTime": end}
        cluster.consul.records.append(saved.record(17, token))
        await start(cluster, Token=NEW)
    else:
        root, key = make_root(now=now, days=days)
        access = json.loads(encode_json(ConsulAccess(cert_pem=root.certificate, key_pem=key)))
        await start(cluster, **{name: value for name, value in access.items() if value})
    await asyncio.sleep(1)
    assert list((await findings(cluster)).values()) == expected
    await start(cluster, token=SECRET)
    assert not await findings(cluster)


@beside_consul(1)
async def test_an_unknown_token_is_not_shown_to_consul_while_the_stored_one_is_valid(cluster):
    assert (await step(cluster, "start", token=NEW, Token=NEW)).status == 403
    await start(cluster, Token=SECRET)
    assert (await step(cluster, "start", token=NEW, Token=NEW)).status == 403
    assert NEW not in {token for *_, token in cluster.consul.requests}


@pytest.mark.parametrize("fault", ["", "unknown", "restricted", "rebuilt", "plan", "not its own"])
@beside_consul(3)
async def test_only_a_management_token_of_the_stored_consul_replaces_a_lost_one(cluster, fault):
    consul, other = cluster.consul, await type(cluster.consul)(cluster.world, "other").start()
    await start(cluster, Token="lost")
    own = consul.bodies["/v1/acl/token/self"]
    own |= {"AccessorID": ROOT, "ModifyIndex": 1}
    if fault == "unknown":
        consul.statuses["/v1/acl/token/self"] = 403
    elif fault == "restricted":
        own["Policies"] = [{"ID": MANAGEMENT_ID}, {"ID": ROOT}]
    elif fault == "rebuilt":
        consul.bodies[f"/v1/acl/token/{ANONYMOUS_ID}"]["CreateTime"] = "2021-01-01T00:00:07.5Z"
    response = await step(
        cluster,
        "plan" if fault == "plan" else "start?resync",
        at=await cluster.follower(),
        token="" if fault == "not its own" else NEW,
        Token=NEW,
        Addresses=[other.url],
    )
    assert response.status == 403, "nothing replicates the token here"
    await asyncio.sleep(1)
    expected = ConsulAccess(addresses=(consul.url,), token="lost" if fault else NEW)
    assert ({each.consul for each in records(cluster)}, other.requests) == ({expected}, [])

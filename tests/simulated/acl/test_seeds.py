"""No election, promotion or restore opens the ACL bootstrap, or creates what was deleted."""

import asyncio
import re
from pathlib import Path

import pytest
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.http.api.operator.snapshot import LEFT_OUT
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands import seeds

SECOND, THIRD = (f"bbbbbbbb-0000-0000-0000-00000000000{n}" for n in (2, 3))
INITIAL, ENTRIES = "acl.tokens.initial_management", "config_entries.bootstrap"
ALLOW = {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "a", "Action": "allow"}]}
INTENTION = "/v1/config/service-intentions/db"
RESET = Path("/data/acl-bootstrap-reset")
PROMOTED = {"datacenter": "dc2", "primary_datacenter": "dc2", "retry_join": None}


async def restart(cluster, name="s0", **settings):
    cluster.crash(name)
    await cluster.start(name, **settings)
    await asyncio.sleep(5)


async def restore(cluster, archive, token=ROOT):
    await cluster.call("s0", "PUT", "/v1/snapshot", archive, token=token)
    await asyncio.sleep(3)


async def is_valid(cluster, secret, name="s0"):
    status = await cluster.status(name, "GET", "/v1/acl/token/self", token=secret)
    return {200: True, 403: False}[status]


async def create(cluster, secret):
    body = {"SecretID": secret, "Policies": [{"Name": "global-management"}]}
    await cluster.manage("PUT", "/v1/acl/token", body)


async def revoke(cluster, secret, *, by):
    own = await cluster.get("s0", "/v1/acl/token/self", token=secret)
    await cluster.call("s0", "DELETE", f"/v1/acl/token/{own['AccessorID']}", token=by)


async def allow_reset(cluster, name="s0"):
    status, text = await cluster.request(name, "PUT", "/v1/acl/bootstrap")
    assert status == 403
    cluster.world.host(name).disk.write_atomic(RESET, re.search(rb"index: (\d+)", text)[1])


async def doctor(cluster, token=ROOT):
    found = await cluster.get("s0", "/v1/lictor/doctor", token=token)
    return next(it["Status"] for it in found["Checks"] if it["Code"] == "acl-bootstrap-open")


def pretend_an_older_server(monkeypatch):
    monkeypatch.setattr(
        Replica, "older_servers", property(lambda _: lambda: {"old": 9}, set_own), raising=False
    )


def set_own(replica, value):
    vars(replica)["older_servers"] = value


@pytest.mark.parametrize("is_mixed", [False, True])
@simulated()
async def test_deleted_seeds_stay_deleted_and_new_ones_are_created(cluster, monkeypatch, is_mixed):
    if is_mixed:
        pretend_an_older_server(monkeypatch)
    await cluster.form(1, **MANAGED, **{ENTRIES: [ALLOW]})
    await asyncio.sleep(1)
    await create(cluster, SECOND)
    await cluster.manage("GET", INTENTION)
    await cluster.manage("DELETE", INTENTION)
    await revoke(cluster, ROOT, by=SECOND)

    async def check():
        assert not await is_valid(cluster, ROOT)
        assert await cluster.status("s0", "GET", INTENTION, token=SECOND) == 404

    await restart(cluster)
    await check()
    assert bool(cluster.servers["s0"].machine.state.seeds.rows) != is_mixed
    monkeypatch.undo()
    await asyncio.sleep(3)
    await restart(cluster, **{INITIAL: THIRD, ENTRIES: [ALLOW | {"Name": "db2"}]})
    assert await cluster.status("s0", "GET", f"{INTENTION}2", token=THIRD) == 200
    await restart(cluster)  # the old file is back
    await check()
    archive = await cluster.snapshot("s0", token=SECOND)
    cluster.wipe("s0")
    await restart(cluster)
    await restore(cluster, archive)
    await check()


@simulated(1, **MANAGED)
async def test_a_file_does_not_revive_a_token_that_came_from_the_api(cluster, monkeypatch):
    monkeypatch.setattr(seeds, "MAX_REVOKED", 1)
    for secret in (THIRD, SECOND):
        await create(cluster, secret)
        await revoke(cluster, secret, by=ROOT)
    await restart(cluster, **{INITIAL: SECOND})
    assert not await is_valid(cluster, SECOND)
    (used,) = cluster.servers["s0"].machine.state.seeds.rows.values()
    assert len(used.revoked) == 1


@simulated()
async def test_a_rebuilt_cluster_keeps_its_seeds_in_a_restore_of_older_data(cluster, monkeypatch):
    pretend_an_older_server(monkeypatch)
    await cluster.form(1, **MANAGED)
    archive = await cluster.snapshot("s0", token=ROOT)
    monkeypatch.undo()
    cluster.wipe("s0")
    await restart(cluster, **{INITIAL: SECOND, ENTRIES: [ALLOW]})
    await restore(cluster, archive, SECOND)
    assert await cluster.status("s0", "GET", INTENTION, token=SECOND) == 200
    await revoke(cluster, SECOND, by=ROOT)
    await restore(cluster, archive)
    assert not await is_valid(cluster, SECOND)


@pytest.mark.parametrize(
    ("replication", "tokens", "is_mixed"),
    [(ROOT, True, False), (ROOT, False, True), (None, False, False)],
)
@simulated(1, **MANAGED, primary_datacenter="dc1")
async def test_a_promotion_makes_no_management_token(
    cluster, monkeypatch, replication, tokens, is_mixed
):
    if is_mixed:
        pretend_an_older_server(monkeypatch)
    own = {"acl.tokens.replication": replication, "acl.enable_token_replication": tokens}
    await cluster.add_datacenter(**own, **{INITIAL: SECOND})
    await asyncio.sleep(10)
    cluster.crash("s0")
    await restart(cluster, "far", **PROMOTED, **{INITIAL: SECOND})
    assert not await is_valid(cluster, SECOND, "far")
    await allow_reset(cluster, "far")
    assert [await cluster.status("far", "PUT", "/v1/acl/bootstrap") for _ in "12"] == [200, 403]


@simulated(1, **MANAGED)
async def test_a_reset_file_is_reported_and_does_not_fit_after_a_restore(cluster):
    archive = await cluster.snapshot("s0", token=ROOT)
    assert await doctor(cluster) == "ok"
    await allow_reset(cluster)
    assert await doctor(cluster) == "error"
    await restore(cluster, archive)
    assert await cluster.status("s0", "PUT", "/v1/acl/bootstrap") == 500
    assert await doctor(cluster) == "ok"
    cluster.world.host("s0").disk.remove(RESET)
    await allow_reset(cluster)
    assert await cluster.status("s0", "PUT", "/v1/acl/bootstrap") == 200


@pytest.mark.parametrize("leaked", [ROOT, THIRD])
@simulated(1, **MANAGED)
async def test_a_restore_revives_no_deleted_management_token(cluster, leaked):
    await create(cluster, THIRD)
    archive = await cluster.snapshot("s0", token=ROOT)
    planted = SECOND.replace("b", "c")
    for secret in (SECOND, planted):
        await create(cluster, secret)
    await revoke(cluster, leaked, by=SECOND)
    for _ in range(2):  # the restored state remembers the deletion
        await restore(cluster, archive, SECOND)
        await restart(cluster)
        valid = {each for each in (ROOT, SECOND, THIRD, planted) if await is_valid(cluster, each)}
        assert valid == {ROOT, SECOND, THIRD} - {leaked}


@pytest.mark.parametrize("at", ["s0", "c"])
@simulated(1, **MANAGED)
async def test_a_restore_revives_a_deleted_token_only_on_request(cluster, at):
    await cluster.start_client(**{"acl.tokens.initial_management": None})
    await cluster.until_ready("c")
    kept, leaked = await cluster.create_token(""), await cluster.create_token("")
    archive = await cluster.snapshot("s0", token=ROOT)
    await cluster.revoke_token(leaked)
    for query, is_revived in (("", False), ("", False), ("?revive-tokens", True)):
        response = await cluster.response(at, "PUT", f"/v1/snapshot{query}", archive, token=ROOT)
        assert (response.status, LEFT_OUT.lower() in response.headers) == (200, not is_revived)
        await restart(cluster)
        assert [await is_valid(cluster, each) for each in (kept, leaked)] == [True, is_revived]


@simulated(1, **MANAGED)
async def test_a_restore_of_an_earlier_snapshot_does_not_forget_a_deletion(cluster):
    earlier = await cluster.snapshot("s0", token=ROOT)
    await asyncio.sleep(1)
    kept, leaked = await cluster.create_token(""), await cluster.create_token("")
    later = await cluster.snapshot("s0", token=ROOT)
    await cluster.revoke_token(leaked)
    for archive in (earlier, earlier, later):
        await restore(cluster, archive)
        await restart(cluster)
    assert [await is_valid(cluster, each) for each in (kept, leaked)] == [True, False]
    await cluster.revoke_token(kept)
    await restore(cluster, later)
    assert not await is_valid(cluster, kept)


@pytest.mark.parametrize("is_rebuilt", [False, True])
@simulated(1, **MANAGED)
async def test_a_restore_brings_back_the_tokens_that_an_earlier_restore_lacked(cluster, is_rebuilt):
    earlier = await cluster.snapshot("s0", token=ROOT)
    await asyncio.sleep(1)
    secret = await cluster.create_token("")
    later = await cluster.snapshot("s0", token=ROOT)
    if is_rebuilt:
        cluster.wipe("s0")
        await cluster.start("s0")
        await asyncio.sleep(3)
    for archive in (earlier, later):
        await restore(cluster, archive)
        assert await is_valid(cluster, secret) is (archive is later)


@simulated(1, **MANAGED)
async def test_a_restore_keeps_no_newer_token_if_it_drops_none(cluster):
    archive = await cluster.snapshot("s0", token=ROOT)
    for secret in (SECOND, THIRD):
        await create(cluster, secret)
    await revoke(cluster, THIRD, by=ROOT)
    await restore(cluster, archive, SECOND)
    assert [await is_valid(cluster, each) for each in (ROOT, SECOND, THIRD)] == [True, False, False]


@simulated(1)
async def test_a_snapshot_from_before_the_acls_opens_no_bootstrap(cluster):
    await cluster.put("s0", "db/password", b"1")
    archive = await cluster.snapshot("s0")
    await restart(cluster, **{"acl.enabled": True, "acl.default_policy": "deny"})
    secret = (await cluster.call("s0", "PUT", "/v1/acl/bootstrap"))["SecretID"]
    await restore(cluster, archive, secret)
    assert await cluster.status("s0", "PUT", "/v1/acl/bootstrap") == 403
    assert await cluster.get("s0", "/v1/kv/db/password?raw", token=secret) == 1


@simulated(3, **MANAGED)
async def test_a_write_during_a_restore_needs_a_token_of_the_restored_state(cluster):
    leader = await cluster.leader()
    archive = await cluster.snapshot(leader, token=ROOT)
    await create(cluster, SECOND)

    async def write(number):
        await asyncio.sleep(number / 2000)
        return await cluster.status(leader, "PUT", f"/v1/kv/{number}", b"1", token=SECOND)

    restoring = cluster.call(leader, "PUT", "/v1/snapshot", archive, token=ROOT)
    _, *statuses = await asyncio.gather(restoring, *map(write, range(200)))
    assert set(statuses) == {200, 403}
    assert await cluster.get(leader, "/v1/kv/?keys", token=ROOT) == []

"""A held cluster writes nothing that the release before its upgrade could not read."""

import asyncio
from pathlib import Path

import pytest
from support.held_formats import form_held, hold_at
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor.raft.errors import StorageError
from lictor.registry.cluster import tags
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs
from lictor.registry.model.format_hold import MARK
from lictor.registry.model.format_version import FORMAT_VERSION, OLDEST_PEER_FORMAT
from lictor.registry.state.commands import format_hold

FORMAT = "/v1/lictor/operator/format"
AUTOPILOT = "/v1/operator/autopilot/configuration"
KEEP_DEAD = {"autopilot.cleanup_dead_servers": False}
OF_FORMAT_11 = EnableEntryVirtualIPs(any_mode=True)


async def form_older(cluster, monkeypatch, servers=1):
    """Form a cluster of servers that advertise the format of the last release."""
    with monkeypatch.context() as patch:
        patch.setattr(tags, "FORMAT_VERSION", OLDEST_PEER_FORMAT)
        await cluster.form(servers, **KEEP_DEAD)
    await asyncio.sleep(5)


async def upgrade(cluster, *names):
    for name in names or cluster.names:
        await cluster.restart(name)
        await asyncio.sleep(10)


async def change(cluster, **body):
    await cluster.call("s0", "PUT", FORMAT, body)


async def status(cluster, name="s0"):
    found = await cluster.get(name, FORMAT)
    return found["Format"], found["Hold"]


async def reminder(cluster):
    checks = (await cluster.get("s0", "/v1/lictor/doctor"))["Checks"]
    return next(each["Status"] for each in checks if each["Code"] == "format-held")


async def assert_held(cluster):
    with pytest.raises(Refused, match="lictor operator format release"):
        await cluster.apply(OF_FORMAT_11)


@simulated()
async def test_servers_commit_their_new_addresses_under_a_hold(cluster):
    await form_held(cluster, 10, 3, **KEEP_DEAD)
    for name in cluster.names:
        await cluster.move(name)
        await cluster.until_ready(within=5.0)
    await assert_held(cluster)
    cluster.crash(*cluster.names)
    for name in ("s0", "s1"):
        await cluster.start(name)
    await cluster.until_ready(within=10.0)


@simulated()
async def test_the_hold_outlasts_leaders_and_new_servers_until_its_release(cluster, monkeypatch):
    await form_older(cluster, monkeypatch, 3)
    await hold_at(cluster.servers["s0"], 10)
    await upgrade(cluster, "s0", "s1")
    code, text = await cluster.request("s0", "PUT", FORMAT, {"Release": True})
    assert (code, b"s2" in text, await reminder(cluster)) == (500, True, "warning")
    await upgrade(cluster, "s2")
    await assert_held(cluster)
    cluster.wipe("s1")
    new = (await cluster.start("s1")).server.raft
    await asyncio.sleep(60)
    await cluster.servers[await cluster.leader()].raft.hand_over(new.node_id)
    assert await cluster.leader() == "s1"
    await assert_held(cluster)
    await change(cluster, Hold=True)
    assert (await status(cluster), await reminder(cluster)) == ((10, True), "warning")

    await change(cluster, Release=True)
    await cluster.apply(OF_FORMAT_11)
    assert (await status(cluster), await reminder(cluster)) == ((FORMAT_VERSION, True), "ok")
    await change(cluster, Hold=False)
    assert await status(cluster) == (FORMAT_VERSION, False)


@simulated()
async def test_a_restore_never_changes_the_hold(cluster, monkeypatch):
    await form_older(cluster, monkeypatch)
    archives = [await cluster.snapshot("s0")]
    await hold_at(cluster.servers["s0"], 10)
    for body in ({"Hold": True}, {"Release": True}, {"Hold": False}):
        await change(cluster, **body)
        await upgrade(cluster)
        before = await status(cluster)
        archives.append(await cluster.snapshot("s0"))
        for archive in archives:
            assert await cluster.status("s0", "PUT", "/v1/snapshot", archive) == 200
            assert await status(cluster) == before

    cluster.wipe("s0")
    await form_older(cluster, monkeypatch)
    await change(cluster, Hold=True)
    await upgrade(cluster)
    _, text = await cluster.request("s0", "PUT", "/v1/snapshot", archives[-1])
    assert b"lictor operator format release" in text


@simulated()
async def test_a_held_cluster_remembers_its_former_ids(cluster, monkeypatch):
    await form_older(cluster, monkeypatch)
    await change(cluster, Hold=True)
    await upgrade(cluster)
    assert await cluster.writes("s0", "orders")
    archives = [await cluster.snapshot("s0")]
    host = cluster.world.host("s0")
    host.disk.write_atomic(Path("/data/raft/peers.json"), f'["{host.address}:8300"]'.encode())
    await upgrade(cluster)
    archives.append(await cluster.snapshot("s0"))
    assert await status(cluster) == (13, True)

    cluster.wipe("s0")
    await form_older(cluster, monkeypatch)
    await change(cluster, Hold=True)
    await upgrade(cluster)
    for archive in (*reversed(archives), *archives):
        await cluster.call("s0", "PUT", "/v1/snapshot", archive)
    assert await status(cluster) == (13, True)


@simulated()
async def test_autopilot_settings_keep_a_hold_at_format_10(cluster, monkeypatch, capfd):
    cli = SimulatedCLI(monkeypatch, capfd)
    await form_held(cluster, 10)
    settings = await cluster.get("s0", AUTOPILOT) | {"UpgradeVersionTag": "own"}
    await cluster.call("s0", "PUT", AUTOPILOT, settings)
    for mistake in (["relase"], ["hold", "-permanently"]):
        assert (await cli(cluster, "operator", "format", *mistake)).code == 1
    await assert_held(cluster)
    releases = [await cli(cluster, "operator", "format", "release") for _ in range(2)]
    assert [(it.code, "Warning" in it.text) for it in releases] == [(0, False), (0, True)]
    assert (await cli(cluster, "operator", "format", "release", "-permanently")).code == 0
    assert (await cluster.get("s0", AUTOPILOT))["UpgradeVersionTag"] == "own"


@simulated(1)
async def test_only_the_present_format_can_be_held(cluster):
    assert await cluster.status("s0", "PUT", AUTOPILOT, {"UpgradeVersionTag": MARK}) == 400
    with pytest.raises(InvalidRequest):
        await cluster.apply(SetFormat(FORMAT_VERSION + 1, hold=True))
    await cluster.request("s0", "PUT", FORMAT, {"Hold": True})
    assert await status(cluster) == (FORMAT_VERSION, True)


@simulated(1, **MANAGED)
async def test_a_change_needs_operator_write_and_is_audited(cluster):
    await cluster.start_client()
    await asyncio.sleep(10)
    reader = await cluster.create_token('operator = "read"')
    writer = await cluster.create_token('operator = "write"')
    assert await cluster.status("c", "GET", FORMAT) == 403
    assert await cluster.status("c", "PUT", FORMAT, {"Hold": True}, token=reader) == 403
    assert await cluster.status("c", "PUT", FORMAT, {}, token=writer) == 400
    await cluster.call("c", "PUT", FORMAT, {"Hold": True}, token=writer)
    assert (await cluster.get("c", FORMAT, token=reader))["Hold"]
    records = await cluster.get("c", "/v1/lictor/audit", token=ROOT)
    authors = [each["Accessor"] for each in records if each["Operation"] == "format-set"]
    assert authors == ["", cluster.accessors[writer]]  # the leader recorded the format first


@simulated()
async def test_an_older_release_refuses_newer_data_and_leaves_it_intact(cluster, monkeypatch):
    await form_older(cluster, monkeypatch)
    await upgrade(cluster)
    await cluster.put("s0", "k")
    archive, frames = await cluster.snapshot("s0"), []
    cluster.servers["s0"].machine.snapshot()(frames.append)
    with monkeypatch.context() as patch:
        patch.setattr(format_hold, "FORMAT_VERSION", FORMAT_VERSION - 1)
        assert await cluster.status("s0", "PUT", "/v1/snapshot", archive) == 500
        with pytest.raises(StorageError, match="newer release"):
            FSM().rebuild(frames)
        with pytest.raises(StorageError, match="newer release"):
            await cluster.restart("s0")
    await upgrade(cluster)
    assert await cluster.get("s0", "/v1/kv/k?raw") == 1

"""Another cluster's snapshot does not replace what users wrote; the cluster's own always may."""

import asyncio
import json
from pathlib import Path

import pytest
from support import consul_snapshots
from support.polling import eventually
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulated

from lictor.registry.errors import Refused
from lictor.registry.model.acl import CHART_DESCRIPTION, MANAGEMENT_ID
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.records import LOCK_FLAGS
from lictor.registry.snapshots.archive import peek_meta

RESTORE = "/v1/snapshot"
DRY_RUN = "/v1/lictor/snapshot/dry-run"
FORCED = "/v1/snapshot?allow-other-cluster"
ALONE = {"bootstrap_expect": 1, "retry_join": None}
WEB = {"Kind": "service-defaults", "Name": "Web"}
SEEDED = {"config_entries.bootstrap": [WEB]}
SCHEDULED = {
    "snapshot_agent.snapshot.interval": "1m",
    "snapshot_agent.snapshot.retain": 3,
    "snapshot_agent.local_storage.path": "/backups",
}


async def foreign_snapshot(cluster):
    """The snapshot of a second cluster with the same datacenter name, whose server is ``other``."""
    await cluster.start("other", **ALONE)
    await cluster.until_ready("other")
    await cluster.call("other", "PUT", "/v1/kv/theirs", b"1", token=ROOT)
    return await cluster.snapshot("other", token=ROOT)


async def is_refused(cluster, archive, at="s0"):
    return (await cluster.call(at, "PUT", DRY_RUN, archive, token=ROOT))["Refused"]


async def rebuild(cluster):
    cluster.wipe("s0")
    await cluster.start("s0")
    await cluster.until_ready("s0")


async def recover(cluster, survivor):
    cluster.crash(*cluster.agents)
    host = cluster.world.host(survivor)
    peers = json.dumps([f"{host.address}:8300"]).encode()
    host.disk.write_atomic(Path("/data/raft/peers.json"), peers)
    await cluster.start(survivor)
    await cluster.until_ready(survivor)


@simulated(3)
async def test_every_agent_refuses_it_without_the_flag(cluster):
    assert await cluster.writes("s0", "orders")
    await cluster.start_client()
    await cluster.until_ready()
    names = list(cluster.agents)
    foreign = (await foreign_snapshot(cluster), consul_snapshots.archive())
    for name in names:
        for archive in foreign:
            assert await is_refused(cluster, archive, name)
            for query in ("", "?accept-loss&allow-other-datacenter", "?allow-other-cluster=false"):
                assert await cluster.status(name, "PUT", RESTORE + query, archive) == 409
    assert await cluster.status("s0", "GET", "/v1/kv/orders") == 200
    for name in names:
        report = await cluster.call(name, "PUT", f"{DRY_RUN}?allow-other-cluster", foreign[0])
        assert not report["Refused"]
        await cluster.call(name, "PUT", FORCED, foreign[0])
        assert await cluster.get(name, "/v1/kv/?keys") == ["theirs"]
        assert await is_refused(cluster, foreign[0], name)  # a copy succeeds no cluster


@simulated(1)
async def test_the_leader_refuses_it_for_an_agent_that_does_not_ask_first(cluster):
    async def chunks():
        yield await foreign_snapshot(cluster)

    assert await cluster.writes("s0", "orders")
    with pytest.raises(Refused):
        await cluster.agents["s0"].server.restore_snapshot(chunks(), SERVER)
    assert await cluster.get("s0", "/v1/kv/?keys") == ["orders"]


INTENTION = {
    "Kind": "service-intentions",
    "Name": "db",
    "Sources": [{"Name": "a", "Action": "deny"}],
}
NODE = {"Node": "db", "Address": "10.1.1.1"}
AGENT = {"NodeIdentities": [{"NodeName": "s0", "Datacenter": "dc1"}]}


@pytest.mark.parametrize(
    ("method", "path", "body", "is_protected"),
    [
        ("PUT", "/v1/kv/a", b"", True),
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db"}, True),
        ("PUT", "/v1/config", {**WEB, "Protocol": "http"}, True),
        ("PUT", "/v1/config", INTENTION, True),
        ("POST", "/v1/query", {"Name": "db", "Service": {"Service": "db"}}, True),
        ("PUT", "/v1/catalog/register", NODE, True),
        ("PUT", "/v1/acl/policy", {"Name": "team"}, True),
        ("PUT", "/v1/acl/role", {"Name": "team"}, True),
        ("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "db"}]}, True),
        ("PUT", f"/v1/kv/job/.lock?flags={LOCK_FLAGS}", b"", False),
        ("PUT", "/v1/kv/lictor/sync/k8s/a/status", b"", False),
        ("PUT", "/v1/session/create", {}, False),
        ("PUT", "/v1/agent/service/register", {"Name": "web"}, False),
        ("PUT", "/v1/acl/policy", {"Name": "sync", "Description": CHART_DESCRIPTION}, False),
        ("PUT", "/v1/acl/token", {"Policies": [{"ID": MANAGEMENT_ID}]}, False),
        ("PUT", "/v1/acl/token", AGENT, False),
    ],
)
@simulated(1, **MANAGED, **SEEDED)
async def test_only_what_users_wrote_needs_the_flag(cluster, method, path, body, is_protected):
    archive = await foreign_snapshot(cluster)
    assert not await is_refused(cluster, archive)
    await cluster.manage(method, path, body)
    assert await is_refused(cluster, archive) == is_protected


@simulated(1, **MANAGED)
async def test_a_rebuilt_cluster_accepts_the_backups_of_all_its_predecessors(cluster):
    await cluster.manage("PUT", "/v1/kv/orders", b"1")
    archives = []
    for _ in range(3):
        archives += [await cluster.snapshot("s0", token=ROOT) for _ in range(2)]
        await rebuild(cluster)
        await cluster.manage("PUT", RESTORE, archives[-2])
    await cluster.restart("s0")
    await cluster.until_ready()
    for archive in archives:  # an old one does not make the cluster forget the later IDs
        await cluster.manage("PUT", RESTORE, archive)
    assert await is_refused(cluster, await foreign_snapshot(cluster))


@simulated(1, **MANAGED, primary_datacenter="dc1")
async def test_a_rebuilt_secondary_needs_no_flag_for_what_it_has_replicated(cluster):
    await cluster.manage("PUT", "/v1/config", INTENTION)
    await cluster.create_token('key "a" { policy = "read" }')
    replicating = {"acl.tokens.replication": ROOT, "acl.enable_token_replication": True}
    await cluster.add_datacenter(**replicating)
    await asyncio.sleep(10)
    archive = await cluster.snapshot("far", token=ROOT)
    cluster.wipe("far")
    await cluster.add_datacenter(**replicating)
    await eventually(lambda: cluster.servers["far"].machine.state.intentions.rows, within=120)
    await asyncio.sleep(10)
    assert not await is_refused(cluster, archive, at="far")
    await cluster.call("far", "PUT", "/v1/kv/orders", b"1", token=ROOT)
    assert await is_refused(cluster, archive, at="far")


@simulated(1)
async def test_a_cluster_that_began_as_a_copy_and_its_original_stay_apart(cluster):
    await cluster.call("s0", "PUT", RESTORE, await foreign_snapshot(cluster))
    await asyncio.sleep(1)
    assert await is_refused(cluster, await cluster.snapshot("other"))
    assert await is_refused(cluster, await cluster.snapshot("s0"), at="other")


@simulated(3)
async def test_a_recovered_cluster_remembers_its_ids_on_every_server(cluster):
    assert await cluster.writes("s0", "orders")
    await asyncio.sleep(1)
    archives = []
    for _ in range(2):
        archives.append(await cluster.snapshot("s1"))
        await recover(cluster, "s1")
    await cluster.start("s3")
    await cluster.until_voters(2)
    await cluster.call("s1", "POST", "/v1/operator/raft/transfer-leader")
    assert await cluster.leader() == "s3"
    assert len({peek_meta(archive).cluster_id for archive in archives}) == 2
    for archive in archives:
        await cluster.call("s3", "PUT", RESTORE, archive)


@pytest.mark.parametrize("by", ["recovery", "rebuild"])
@simulated(1, **SCHEDULED)
async def test_the_schedule_prunes_the_files_of_a_former_id(cluster, by):
    disk, backups = cluster.world.host("s0").disk, Path("/backups")
    await asyncio.sleep(200)
    files = {name: disk.read(backups / name) for name in disk.names(backups)}
    if by == "recovery":
        await recover(cluster, "s0")
    else:
        await rebuild(cluster)
        for name, content in files.items():
            disk.write_atomic(backups / name, content)
        await asyncio.sleep(300)
        assert files.keys() <= set(disk.names(backups))
        await cluster.call("s0", "PUT", RESTORE, files[max(files)])
    await asyncio.sleep(300)
    assert files
    assert files.keys().isdisjoint(disk.names(backups))

"""``import_snapshot``: a new cluster answers nothing until it has the newest server's snapshot."""

import asyncio
from pathlib import Path

import pytest
from support import consul_snapshots as consul
from support.polling import eventually
from support.simulated_cluster import WRITTEN, simulated

from lictor.registry.errors import InvalidConfig

FILE = "/data/first.snap"
SERF = consul.CHECK | {"CheckID": "serfHealth", "Status": "passing", "ServiceID": ""}


def give(cluster, name, value, *records, **position):
    """A snapshot with the key ``k``, and with a client agent of Consul that runs ``db``."""
    node = consul.NODE
    content = consul.archive(
        consul.record(0, node),
        consul.record(0, node | {"Service": consul.SERVICE}),
        consul.record(0, node | {"Check": SERF}),
        consul.record(2, consul.KEY | {"Key": "k", "Value": b"%d" % value, "Session": ""}),
        *records,
        **position,
    )
    cluster.world.host(name).disk.write_atomic(Path(FILE), content)


def start(cluster, name, **settings):
    return asyncio.create_task(cluster.start(name, import_snapshot=FILE, **settings))


@pytest.mark.parametrize("newest", ["s0", "s1", "s2"])
@simulated()
async def test_nothing_is_answered_before_the_newest_snapshot_is_imported(cluster, *, newest):
    cluster.expect(3)
    for name in cluster.names:
        give(cluster, name, 1, term=2, index=95)
    give(cluster, newest, 2, term=3, index=90)
    starts = [start(cluster, "s0"), start(cluster, "s1", bootstrap_expect=2)]
    await cluster.start_client()
    await asyncio.sleep(30)
    assert not any(each.done() for each in starts)
    assert await cluster.status("c", "GET", "/v1/health/service/db?stale") == 500
    starts.append(start(cluster, "s2", bootstrap_expect=2))
    for _ in range(10_000):
        if (status := await cluster.status("c", "GET", "/v1/kv/k?stale")) != 500:
            break
    assert status == 200
    await asyncio.gather(*starts)
    assert {await cluster.get(name, "/v1/kv/k?raw&stale") for name in cluster.agents} == {2}


@simulated()
async def test_the_services_of_an_agent_that_has_not_moved_stay_for_a_while(cluster):
    cluster.expect(1)
    give(cluster, "s0", 1)
    await start(cluster, "s0")
    await asyncio.sleep(300)
    assert await cluster.get("s0", "/v1/health/service/db?passing")
    await asyncio.sleep(400)
    assert not await cluster.get("s0", "/v1/health/service/db")


@simulated()
async def test_neither_a_restart_nor_a_wiped_server_imports_again(cluster):
    cluster.expect(3)
    give(cluster, "s0", 1)
    await asyncio.gather(*(start(cluster, name) for name in cluster.names))
    assert await cluster.put("s0", "k", b"2") == WRITTEN
    cluster.crash(*cluster.names)
    await asyncio.gather(*(start(cluster, name) for name in cluster.names))
    cluster.wipe("s1")
    give(cluster, "s1", 3, term=9)
    await start(cluster, "s1")
    await cluster.until_voters(3)
    assert {await cluster.get(name, "/v1/kv/k?raw") for name in cluster.names} == {2}


@simulated()
async def test_a_server_of_an_earlier_import_is_not_advised_to_overrule_a_new_one(cluster):
    cluster.expect(3)
    give(cluster, "s0", 1)
    await asyncio.gather(*(start(cluster, name) for name in cluster.names))
    await asyncio.sleep(5)
    cluster.wipe("s0", "s1")
    give(cluster, "s0", 2, term=9)
    await cluster.stop("s2")
    await asyncio.wait_for(start(cluster, "s2"), 10)
    starts = [start(cluster, "s0"), start(cluster, "s1")]
    await asyncio.sleep(20)
    lost = cluster.agents["s2"].cluster.measurements().lost_quorum
    assert "peers.json" not in lost.fix
    assert not any(each.done() for each in starts)
    cluster.wipe("s2")
    await asyncio.wait_for(asyncio.gather(start(cluster, "s2"), *starts), 120)
    assert {await cluster.get(name, "/v1/kv/k?raw") for name in cluster.names} == {2}


@simulated(1)
async def test_a_cluster_with_data_refuses_the_setting(cluster):
    assert await cluster.put("s0", "k", b"2") == WRITTEN
    cluster.crash("s0")
    give(cluster, "s0", 1)
    with pytest.raises(InvalidConfig, match="1 key"):
        await start(cluster, "s0")
    await cluster.start("s0")
    assert await cluster.get("s0", "/v1/kv/k?raw") == 2


@simulated()
async def test_a_server_that_answers_blocks_the_import(cluster):
    cluster.expect(3)
    give(cluster, "s0", 1)
    starts = [start(cluster, name) for name in ("s0", "s1")]
    await cluster.start("s2")
    await eventually(lambda: cluster.agents["s2"].server.known_leader)
    await asyncio.sleep(30)
    assert not any(each.done() for each in starts)
    assert not cluster.agents["s2"].server.machine.state.kv.rows
    for each in starts:
        each.cancel()
    cluster.crash("s0", "s1")


@simulated()
async def test_a_file_that_cannot_be_imported_whole_ends_the_start(cluster):
    cluster.expect(1)
    with pytest.raises(InvalidConfig, match="missing"):
        await start(cluster, "s0")
    cluster.world.host("s0").disk.write_atomic(Path(FILE), b"text")
    with pytest.raises(InvalidConfig, match="not a snapshot"):
        await start(cluster, "s0")
    give(cluster, "s0", 1, consul.record(63, {}))
    with pytest.raises(InvalidConfig, match="import_accept_loss"):
        await start(cluster, "s0")
    await start(cluster, "s0", import_accept_loss=True)
    assert await cluster.get("s0", "/v1/kv/k?raw") == 1

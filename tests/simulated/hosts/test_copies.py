"""A copy of a running host stays out; a host that has moved comes back."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.daemon.assemble import run_refused_copy
from lictor.daemon.hosts.copies import FILE, MIN_PATIENCE, REPORT_INTERVAL
from lictor.raft.errors import StorageError
from lictor.registry.cluster.host_records import MOVE_GRACE
from lictor.registry.errors import InvalidConfig

pytestmark = pytest.mark.slow


async def cloned(cluster, directory, *, server):
    """A cluster with the host ``db``, whose disk is also on the machine ``copy``."""
    site = await Managed(cluster, directory).form(2 if server else 1)
    await site.enroll("db", Server=server)
    await site.until_confirmed()
    await asyncio.sleep(15)
    cluster.world.host("copy").disk.restore(cluster.world.host("db").disk.backup())
    return site


def start_copy(cluster):
    return start_enrolled(cluster, "copy", bind_addr=cluster.world.host("copy").address)


async def until_db_is_at(site, machine):
    def is_there():
        node, check = state.nodes.rows.get("db"), state.checks.rows.get(("db", "serfHealth"))
        return node and check and (node.address, check.status) == (address, "passing")

    state, address = site.state(), site.cluster.world.host(machine).address
    await eventually(is_there, within=180, interval=1)


@pytest.mark.parametrize("server", [False, True])
@simulated()
async def test_a_copy_stays_out_until_an_operator_decides(cluster, world, tmp_path, server):
    site, machine = await cloned(cluster, tmp_path, server=server), world.host("copy")
    copy = await start_copy(cluster)
    await eventually(copy.copy.found.done, within=5)
    await asyncio.sleep(15)
    assert not cluster.agents["db"].copy.found.done()
    cluster.crash("copy", "db")
    await cluster.restart(await cluster.leader())
    with pytest.raises(InvalidConfig, match=FILE):
        await start_copy(cluster)
    waiting = machine.spawn(run_refused_copy(copy.config, machine.runtime))
    await asyncio.sleep(60)

    await start_enrolled(cluster, "db")
    await until_db_is_at(site, "db")
    await asyncio.sleep(MOVE_GRACE)
    with capture_logs() as lines:  # the doctor shows the reason of a warning that repeats
        await asyncio.sleep(REPORT_INTERVAL + 1)
    reasons = [line.get("reason", "") for line in lines if line.get("member") == "db"]
    assert any(machine.address in it and world.host("db").address in it for it in reasons)

    waiting.cancel()
    cluster.crash("db")
    machine.disk.remove(Path("/data", FILE))
    await start_copy(cluster)
    await until_db_is_at(site, "copy")


@pytest.mark.parametrize("is_reused", [False, True])
@simulated()
async def test_a_quick_reboot_at_a_new_address_is_no_copy(cluster, tmp_path, is_reused):
    site = await cloned(cluster, tmp_path, server=False)
    cluster.wipe("db")
    if is_reused:  # another host gets the old address
        await site.enroll("db", Name="other")

    with capture_logs() as lines:
        moved = await start_copy(cluster)
        await until_db_is_at(site, "copy")

    warnings = [it for it in lines if it["log_level"] == "warning" and it.get("member") == "db"]
    assert not [it for it in warnings if "reason" in it]
    await asyncio.sleep(2 * MIN_PATIENCE)
    assert not moved.copy.found.done()


@pytest.mark.parametrize("server", [False, True])
@simulated()
async def test_a_lasting_refusal_marks_a_copy_that_cannot_reach_the_original(
    cluster, world, tmp_path, server
):
    await cloned(cluster, tmp_path, server=server)
    link = (world.host("copy").address, world.host("db").address)
    world.wire.cut.update([link, link[::-1]])

    copy = await start_copy(cluster)

    await eventually(copy.copy.found.done, within=MIN_PATIENCE + 60, interval=1)
    assert not cluster.agents["db"].copy.found.done()
    cluster.crash("copy", "db")
    with pytest.raises(InvalidConfig, match=FILE):
        await start_copy(cluster)


@simulated()
async def test_a_copy_of_the_only_managed_server_is_marked_or_reported(cluster, world, tmp_path):
    site = await Managed(cluster, tmp_path).form(1)
    await site.until_confirmed()
    machine = world.host("copy")
    start = partial(cluster.start, "copy", **cluster._own_settings["s0"] | {"node_name": "s0"})
    machine.disk.restore(world.host("s0").disk.backup())
    with pytest.raises(StorageError, match=FILE):
        await start()
    cluster.crash("s0")
    world.crash("copy")
    with pytest.raises(InvalidConfig, match=FILE):
        await start()

    machine.disk.remove(Path("/data", FILE))
    copy = await start()
    await cluster.until_ready("copy")
    await cluster.restart("s0")
    await asyncio.sleep(60)
    assert not await cluster.is_ready("copy")
    shown = [it.detail for it in copy.host.reporter.conditions.active() if it.is_error]
    assert any(world.host("s0").address in it for it in shown)

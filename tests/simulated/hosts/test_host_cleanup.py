"""The leader cleans up the hosts of groups, and expired invitations."""

import asyncio

import pytest
from support.managed import Managed, enrollment
from support.polling import eventually
from support.simulated_cluster import DAY, simulated

from lictor.registry.hosts import invitation_rules
from lictor.registry.server.hosts import cleanup


@pytest.fixture(autouse=True)
def short_times(monkeypatch):
    monkeypatch.setattr(cleanup, "INTERVAL", 2.0)
    monkeypatch.setattr(invitation_rules, "MIN_REMOVE_AFTER", 1)


@pytest.mark.slow
@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
@simulated()
async def test_only_a_group_loses_its_absent_host_with_its_tokens(cluster, tmp_path, datacenter):
    site = await Managed(cluster, tmp_path).form(secondary=["t0"])
    group = {"Datacenter": datacenter, "NamePrefix": "web-", "RemoveAfter": "20s"}
    await site.enroll("web-1", **group)
    single = await site.invite(Datacenter=datacenter)
    await cluster.servers["s0"].write(enrollment(single, "db", datacenter))
    tokens = set(site.state().tokens.rows)
    await site.enroll("web-2", **group)
    await site.until_confirmed()
    cluster.crash("web-2")
    await eventually(lambda: set(site.state("t0").tokens.rows) == tokens, within=120)
    await asyncio.sleep(5)
    for name in ("s0", "t0"):
        assert set(await site.hosts(at=name)) == {"s0", "t0", "db", "web-1"}
        assert "web-2" not in {*site.state(name).nodes.rows, *site.state(name).host_statuses.rows}


@simulated()
async def test_servers_that_were_off_delete_old_invitations_and_no_host(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    group = await site.invite(NamePrefix="web-", RemoveAfter="10s", TTL="48h")
    await cluster.apply(enrollment(group, "web-1"))
    await site.invite()
    cluster.crash("s0")
    cluster.world.host("s0").runtime.clock.wall_error += 8 * DAY
    await site.start("s0")
    await asyncio.sleep(30)
    assert [each.name_prefix for each in site.state().invitations.rows.values()] == ["web-"]
    assert "web-1" in await site.hosts()

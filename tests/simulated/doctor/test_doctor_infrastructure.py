"""The doctor on faults of clocks, disks and the network, also where they leave no leader."""

import asyncio
import re
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from support.managed import Managed
from support.polling import eventually
from support.simulated_acl import MANAGED, RECOVERY, ROOT
from support.simulated_cluster import DAY, simulated

from lictor.raft.simulation.network import SimulatedDatagrams
from lictor.raft.simulation.streams import Pipe

MEASURED = ("clock-offset", "path-failing", "raft-frequent-elections", "server-slow-flush")
YEAR = 365 * DAY


async def checks(cluster, at, token=""):
    found = await cluster.call(at, "GET", "/v1/lictor/doctor", token=token)
    return {it["Code"]: it for it in found["Checks"]}


async def finding(cluster, at, code, *words, token="", within=60):
    """Wait for a finding of ``code`` whose cause has all ``words``."""

    async def matching():
        listed = (await checks(cluster, at, token))[code]["Findings"]
        return [it for it in listed if all(word in it["Cause"] for word in words)]

    return (await eventually(matching, interval=3.0, within=within))[0]


def assert_keeps_the_servers(found):
    fixes = [it["Fix"] for check in found.values() for it in check["Findings"]]
    assert not [it for it in fixes if re.search(r"(?i)\bstart|remove|replacement|peers.json", it)]


async def assert_all_pass(cluster, at):
    found = await checks(cluster, at)
    assert [found[code] for code in MEASURED if found[code]["Status"] != "ok"] == []


@simulated()
async def test_all_servers_boot_with_an_old_date(cluster, world, tmp_path):
    site = await Managed(cluster, tmp_path).form(3, clients=["c0"])
    await site.until_confirmed()
    cluster.crash(*cluster.names)
    for name in cluster.names:
        world.host(name).clock.wall_error = -20 * YEAR  # before the root
        await cluster.restart(name)
    await asyncio.sleep(20)
    began = world.now
    found = await checks(cluster, "s0", site.token)
    assert world.now - began < 5
    assert_keeps_the_servers(found)
    assert "the clock of s0 reads 2006" in found["raft-no-leader"]["Findings"][0]["Cause"]

    for at, token in (("s0", ""), ("s0", "unknown"), ("c0", "unknown")):
        public = await checks(cluster, at, token)
        assert [code for code, it in public.items() if it["Findings"]] == ["raft-no-leader"]
        assert "s1" not in str(public)
    await cluster.stop("s1")
    await site.start("s1", **{"acl.tokens.agent_recovery": RECOVERY})
    await finding(cluster, "s1", "raft-no-leader", "server port of s0", token=RECOVERY)


@simulated()
async def test_the_leaders_clock_steps_by_a_year(cluster, world, tmp_path):
    site = await Managed(cluster, tmp_path).form(3)
    await site.until_confirmed()
    leader = await cluster.leader()
    world.host(leader).clock.wall_error = YEAR
    await asyncio.sleep(70)
    found = await checks(cluster, leader, site.token)
    (offset,) = found["clock-offset"]["Findings"]
    assert (offset["Subject"], "365 days ahead" in offset["Cause"]) == (leader, True)
    assert "certificate" in found["server-unreachable"]["Findings"][0]["Cause"]
    assert found["raft-quorum-margin"]["Status"] == "ok"
    assert_keeps_the_servers(found)


@simulated(3)
async def test_a_clock_that_is_two_minutes_off(cluster, world):
    await cluster.start_client()
    for name in ("c", await cluster.follower(), await cluster.leader()):
        world.host(name).clock.wall_error = -120
        found = await finding(cluster, "c", "clock-offset", "2m0s behind", within=12)
        assert (found["Subject"], found["Severity"]) == (name, "warning")
        world.host(name).clock.wall_error = 0
        await asyncio.sleep(6)
        await assert_all_pass(cluster, "c")


@simulated(3)
async def test_only_the_path_between_the_leader_and_a_follower_is_cut(cluster, world):
    leader, follower = await cluster.leader(), await cluster.follower()
    world.cut(leader, follower)
    world.cut(follower, leader)
    await finding(cluster, leader, "path-failing", f"server port of {follower}", "timed out")
    await finding(cluster, follower, "raft-no-leader", f"server port of {leader}", "timed out")
    for name in cluster.names:
        assert_keeps_the_servers(await checks(cluster, name))
    world.heal()
    await asyncio.sleep(50)
    await assert_all_pass(cluster, leader)


@pytest.mark.parametrize("others", [["s1"], ["s0", "s1", "s2"]])
@simulated(3)
async def test_a_firewall_drops_only_udp(cluster, world, monkeypatch, others):
    await cluster.start_client()
    pairs = [{world.host("c").address, world.host(name).address} for name in others]
    send = SimulatedDatagrams.sendto

    def filtered(self, data, addr=None):
        if addr is None or {self.local[0], addr[0]} not in pairs:
            send(self, data, addr)

    monkeypatch.setattr(SimulatedDatagrams, "sendto", filtered)
    found = await finding(cluster, "s0", "path-failing", "UDP", "s1 gets", "of c ")
    assert found["Subject"] == "s1 to c"
    listed = (await checks(cluster, "s0"))["path-failing"]["Findings"]
    lan = {frozenset(it["Subject"].split(" to ")) for it in listed}
    assert lan <= {frozenset({"c", name}) for name in others}
    pairs.clear()
    await asyncio.sleep(45)
    await assert_all_pass(cluster, "s0")


@simulated(3)
async def test_slow_flushes_count_but_one_stall_does_not(cluster, world):
    leader = await cluster.leader()
    disk = world.host(leader).disk
    usual, disk.delay = disk.delay, (1.0, 1.0)
    await cluster.put(leader, "k")
    await assert_all_pass(cluster, leader)
    for _ in range(3):
        await cluster.put(leader, "k")
    assert (await finding(cluster, "s0", "server-slow-flush", "1.00 s"))["Subject"] == leader
    disk.delay = usual
    await asyncio.sleep(2)
    await cluster.put(leader, "k")
    await assert_all_pass(cluster, leader)


@simulated(3)
async def test_elections_count_unless_the_leader_handed_over(cluster, world):
    await cluster.start_client()
    for _ in range(4):
        await cluster.call(await cluster.leader(), "POST", "/v1/operator/raft/transfer-leader")
        await asyncio.sleep(1)
    for _ in range(3):
        await cluster.stop(name := await cluster.leader())
        await asyncio.sleep(15)
        await cluster.start(name)
        await asyncio.sleep(6)
        await assert_all_pass(cluster, "c")
    assert not any(it.cluster.measurements().elections for it in cluster.agents.values())
    for _ in range(3):
        world.pause(name := await cluster.leader())
        await asyncio.sleep(3)
        world.resume(name)
        await asyncio.sleep(1)
    await finding(cluster, "c", "raft-frequent-elections", "3 elections")


@pytest.mark.parametrize("kernel_timeout", [5, 500])
@simulated(1)
async def test_large_packets_vanish(cluster, world, monkeypatch, kernel_timeout):
    await cluster.start_client()
    await asyncio.sleep(2)
    cluster.crash("c")
    await finding(cluster, "s0", "member-failed")
    ends, stuck, send = {world.host(it).address for it in ("c", "s0")}, set(), Pipe.send

    def send_small(pipe, item):
        if set(pipe._ends) == ends and isinstance(item, bytes) and len(item) > 200:
            stuck.add(pipe)
            world.loop.call_later(kernel_timeout, pipe._source.lose, TimeoutError())
        if pipe not in stuck:
            send(pipe, item)

    monkeypatch.setattr(Pipe, "send", send_small)
    await asyncio.sleep(40)  # until nobody gossips to it
    await cluster.restart("c")
    for at, code in (("s0", "member-failed"), ("c", "raft-no-leader")):
        found = await finding(cluster, at, code, "no answer arrives")
        assert "MTU" in found["Fix"]
        assert_keeps_the_servers(await checks(cluster, at))


@pytest.mark.parametrize("is_down", [True, False])
@simulated(3)
async def test_two_servers_come_back_empty(cluster, world, is_down):
    await cluster.put("s0", "kept")
    cluster.wipe("s1", "s2")
    with capture_logs() as logs:
        for name in cluster.names[not is_down :]:
            await cluster.restart(name)
        await cluster.start_client()
        for at in ("c", "s1", "s0"):
            found = await finding(cluster, at, "raft-no-leader", "s1, s2", "empty")
    await asyncio.sleep(10)  # until gossip has nothing more to spread
    content, path = re.search(r"echo '(.*)' > (\S+)`", found["Fix"]).groups()
    assert content in [it.get("peers") for it in logs]
    world.host("s0").disk.write_atomic(Path(path), content.encode())
    await cluster.stop("s0")
    await cluster.start("s0")
    await cluster.until_voters(3)
    assert await cluster.status("c", "GET", "/v1/kv/kept") == 200
    assert not (await checks(cluster, "s0"))["foreign-cluster"]["Findings"]


@simulated(3)
async def test_one_empty_server_beside_a_stopped_one_is_no_lost_quorum(cluster):
    cluster.crash("s0", "s1")
    cluster.wipe("s2")
    for name in ("s0", "s2"):
        await cluster.restart(name)
    await asyncio.sleep(15)
    assert "echo" not in (await finding(cluster, "s0", "raft-no-leader"))["Fix"]


@simulated(1, **MANAGED)
async def test_a_token_sees_no_path_to_what_it_may_not_read(cluster):
    await cluster.start_client()
    await asyncio.sleep(3)
    unreached = [{"Address": "10.9.0.1", "Port": 21000, "Error": "timed out"}]
    proxy = {"ProxyID": "p", "Service": "web", "DataPlane": "builtin", "Unreached": unreached}
    await cluster.manage("PUT", "/v1/lictor/proxies", proxy)
    readable = ('agent "c"', 'node "c"', 'node "s0"', 'service "web"')
    token = await cluster.create_token("\n".join(f'{it} {{ policy = "read" }}' for it in readable))
    assert (await cluster.manage("GET", "/v1/lictor/proxies"))[0]["Unreached"] == unreached
    assert "Unreached" not in (await cluster.get("c", "/v1/lictor/proxies", token=token))[0]

    for each in (token, ROOT):
        await checks(cluster, "c", each)
    cluster.crash("s0")
    await finding(cluster, "c", "raft-no-leader", "server port of s0", token=ROOT)
    assert "port of s0" not in str(await checks(cluster, "c", token))


@simulated(3, **MANAGED)
async def test_an_empty_server_takes_no_token_from_a_client_agent(cluster):
    await cluster.start_client()
    await asyncio.sleep(5)
    await checks(cluster, "c", ROOT)
    await asyncio.sleep(5)
    cluster.crash("s0")
    cluster.wipe("s1", "s2")
    for name in ("s1", "s2", "s0"):
        await cluster.restart(name)
        await asyncio.sleep(2)
    await asyncio.sleep(20)
    found = await checks(cluster, "c", ROOT)
    assert found["token-reads-nothing"]["Status"] == "ok"
    assert found["raft-no-leader"]["Status"] == "error"

"""The Python client's locks and registrations with many holders, and while the agent is down."""

import asyncio
import logging
import os
import tempfile
from random import Random

import pytest
from support.simulated_client import SimulatedTransport
from support.simulated_cluster import simulated

from lictor.client import InvalidRequest, LockTimeout, Unreachable
from lictor.client.core.lock_holder import LockHolder
from lictor.client.core.registration import KeptRegistration, service_definition
from lictor.client.holder_file import HolderFile
from lictor.client.tasks import AsyncLostEvent
from lictor.client.turns import Turns

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _isolated(monkeypatch, tmp_path):
    monkeypatch.setattr("lictor.client.tasks.now", lambda: asyncio.get_running_loop().time())
    monkeypatch.setattr("lictor.client.tasks._RANDOM", Random(1))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


class Process(SimulatedTransport):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.turns, self.writes = Turns(), 0

    async def request(self, method, *given, **named):
        self.writes += method != "GET"
        return await super().request(method, *given, **named)

    def lock(self, timeout=None):
        holder = LockHolder("job", timeout=timeout, ttl=15, event=AsyncLostEvent, turns=self.turns)
        return self.driver.hold(holder)

    def register(self, *, shared=False, retry=False, **fields):
        kept = KeptRegistration(
            service_definition("web", port=80, **fields),
            ttl=10,
            retry=retry,
            holders=HolderFile("agent", "web-80"),
            follow=self.driver.follow if shared else None,
        )
        return self.driver.hold(kept)


async def statuses(cluster):
    checks = await cluster.get("s0", "/v1/agent/checks")
    return sorted(each["Status"] for each in checks.values())


@simulated(1)
async def test_the_waiters_of_one_process_take_turns_at_a_fixed_cost(cluster):
    process, order = Process(cluster), []

    async def work(number):
        async with process.lock():
            order.append(number)
            assert len(await cluster.get("s0", "/v1/session/list")) <= 3
            order.append(number)

    await asyncio.gather(*map(work, range(40)))
    assert order == sorted([*range(40)] * 2)
    assert process.writes <= 5 * 40


@simulated(1)
async def test_a_waiter_that_gives_up_makes_room_for_the_next(cluster):
    process = Process(cluster)

    async def take(timeout):
        async with process.lock(timeout):
            return True

    async with process.lock():
        waiters = [asyncio.create_task(take(each)) for each in (3, 0, 1, None, None)]
        await asyncio.sleep(2)
        assert [each.done() for each in waiters] == [False, True, True, False, False]
        waiters[3].cancel()
        await asyncio.sleep(5)
    results = await asyncio.gather(*waiters, return_exceptions=True)
    assert list(map(type, results)) == [*[LockTimeout] * 3, asyncio.CancelledError, bool]


@simulated(1)
async def test_what_was_given_up_during_an_outage_is_free_soon_after_it(cluster):
    process = Process(cluster)
    async with process.lock(), process.register():
        process.is_cut = True
    await asyncio.sleep(5)
    process.is_cut = False
    await asyncio.sleep(3)
    assert await statuses(cluster) == await cluster.get("s0", "/v1/session/list") == []
    async with Process(cluster).lock(timeout=0) as held:
        assert not held.lost.is_set()


@pytest.mark.parametrize("is_closed", [True, False])
@simulated(1)
async def test_retries_end_with_the_client_or_in_the_end(cluster, is_closed):
    process = Process(cluster)
    async with process.lock():
        process.is_cut = True
    await (process.driver.close() if is_closed else asyncio.sleep(310))
    before = process.writes
    await asyncio.sleep(10)
    assert process.writes == before


@simulated(1)
async def test_a_retried_deregistration_spares_a_successor(cluster):
    old = Process(cluster)
    async with old.register():
        old.is_cut = True
    async with Process(cluster).register():
        old.is_cut, before = False, old.writes
        await asyncio.sleep(5)
        assert (old.writes, await statuses(cluster)) == (before, ["passing"])


@pytest.mark.parametrize("fault", ["", "outage", "deletion"])
@simulated(1)
async def test_only_a_lost_lock_is_logged_and_once(cluster, caplog, fault):
    process = Process(cluster)
    with caplog.at_level(logging.WARNING, "lictor.client"):
        async with process.lock() as held:
            process.is_cut = fault == "outage"
            if fault == "deletion":
                await cluster.call("s0", "DELETE", f"/v1/kv/{held.key}")
            await asyncio.sleep(20)
            process.is_cut = False
    assert sum(each.name == "lictor.client" for each in caplog.records) == bool(fault)


@simulated(1)
async def test_a_program_that_asks_for_it_starts_while_its_agent_is_down(cluster):
    process = Process(cluster)
    with pytest.raises(InvalidRequest):
        await process.register(retry=True, checks=[{"TTL": "soon"}]).__aenter__()
    process.is_cut = True
    with pytest.raises(Unreachable):
        await process.register().__aenter__()
    async with process.register(retry=True):
        await asyncio.sleep(10)
        process.is_cut = False
        await asyncio.sleep(3)
        assert await statuses(cluster) == ["passing"]
    assert await statuses(cluster) == []


@simulated(1)
async def test_an_instance_and_its_maintenance_stay_until_the_last_process_leaves(
    cluster, tmp_path
):
    async with Process(cluster).register():
        path = "/v1/agent/service/maintenance/web-80?enable=true"
        assert await cluster.status("s0", "PUT", path) == 200
        for _ in range(3):
            async with Process(cluster).register():
                pass
            assert await statuses(cluster) == ["critical", "passing"]
    assert await statuses(cluster) == list(tmp_path.iterdir()) == []


@simulated(1)
async def test_a_shared_instance_outlasts_a_gap_between_workers_but_not_its_server(cluster):
    for _ in range(2):
        async with Process(cluster).register(shared=True):
            await asyncio.sleep(14)
        await asyncio.sleep(6)
        assert await statuses(cluster) == ["passing"]
    await asyncio.sleep(5)
    assert await statuses(cluster) == ["critical"]
    await asyncio.sleep(100)
    assert await statuses(cluster) == []


@simulated(1)
async def test_a_process_that_leaves_takes_its_definition_with_it(cluster):
    async with Process(cluster).register(tags=["old"]):
        async with Process(cluster).register(tags=["new"], checks=[{"TTL": "1h"}]):
            assert await statuses(cluster) == ["critical", "passing"]
        await asyncio.sleep(4)
        assert (await cluster.get("s0", "/v1/agent/service/web-80"))["Tags"] == ["old"]
        assert await statuses(cluster) == ["passing"]


@simulated(1)
async def test_nobody_registers_again_after_an_equal_process(cluster):
    process = Process(cluster)
    async with process.register():
        async with Process(cluster).register():
            await asyncio.sleep(1)
        before = process.writes
        await asyncio.sleep(3)
        assert process.writes == before + 1  # the heartbeat


@simulated(1)
async def test_a_reload_removes_only_the_check_that_the_new_code_has_dropped(cluster):
    async with Process(cluster).register(shared=True, checks=[{"TTL": "1h"}] * 2):
        await cluster.call("s0", "PUT", "/v1/agent/service/maintenance/web-80?enable=true")
    async with Process(cluster).register(shared=True, checks=[{"TTL": "1h"}]):
        await asyncio.sleep(1)
        assert set(await cluster.get("s0", "/v1/agent/checks")) == {
            "_service_maintenance:web-80",
            "service:web-80:1",
            "service:web-80:ttl",
        }


def test_old_files_without_a_holder_are_removed(monkeypatch, tmp_path):
    alive, later = HolderFile("agent", "alive"), HolderFile("agent", "later")
    assert alive.join()
    (tmp_path / "unrelated").touch()
    kept = set(tmp_path.iterdir())
    (tmp_path / f"lictor-holders-{os.geteuid()}-{'0' * 32}").touch()
    for each in tmp_path.iterdir():
        os.utime(each, (0, 0))
    monkeypatch.setattr("lictor.client.holder_file._SWEPT", set())  # as in a new process
    assert later.join()
    later.leave()
    assert set(tmp_path.iterdir()) == kept
    alive.leave()


def test_nobody_joins_while_the_last_holder_deregisters():
    old, new = HolderFile("agent", "web"), HolderFile("agent", "web")
    assert (old.join(), old.claim_last(), new.join()) == (True, True, False)
    old.leave()
    assert new.join()
    new.leave()


def test_without_a_temporary_directory_each_holder_is_the_last(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    holder = HolderFile("agent", "web")
    assert (holder.join(), holder.claim_last()) == (True, True)


def test_a_child_whose_heartbeat_precedes_the_fork_hook_leaves_the_file_alone(monkeypatch):
    holder = HolderFile("agent", "web")
    assert holder.join()
    holder.announce_departure("other")
    with monkeypatch.context() as patch:
        patch.setattr(holder, "_pid", os.getppid())
        assert not holder.take_departures("own")
    assert holder.take_departures("own")
    holder.leave()

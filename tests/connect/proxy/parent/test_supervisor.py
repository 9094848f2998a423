"""The supervisor configures, polls and replaces its workers. Their processes are faked."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs
from support.mesh.agent import LoopClock, in_virtual_time
from support.mesh.authority import authority, uri
from support.mesh.worker import PUBLIC, endpoint, snapshot, upstream

from lictor.connect.proxy import ipc
from lictor.connect.proxy.access_log import Access
from lictor.connect.proxy.endpoint_updates import updated
from lictor.connect.proxy.ipc import (
    HEARTBEAT_INTERVAL,
    AccessEntry,
    BadFrame,
    Configure,
    Configured,
    Drain,
    DrainInbound,
    FlowReport,
    Frames,
    InboundDrained,
    StatsReport,
    StatsRequest,
    TapRecords,
    TapsCollected,
    decode_from_worker,
    decode_to_worker,
    frame,
)
from lictor.connect.proxy.parent.snapshot_trim import fit
from lictor.connect.proxy.parent.supervisor import (
    MAX_MISSED_HEARTBEATS,
    MAX_STARTING,
    MAX_UNSENT,
    Supervisor,
)
from lictor.connect.proxy.route_counts import RouteCounts
from lictor.connect.proxy.stats import Report, Series
from lictor.connect.proxycfg.snapshot import MAX_BYTES, Policy, Rule
from lictor.connect.traffic.tap import TapBatch
from lictor.connect.traffic.telemetry import RouteCount

SNAPSHOT = snapshot(authority().leaf(uri("db")))
CONNECTIONS = "lictor_proxy_connections_total"


class FakeWorker(asyncio.WriteTransport):
    """A worker's process and the transport to it."""

    def __init__(self, talk):
        super().__init__()
        self.talk = talk
        self.ended = asyncio.get_running_loop().create_future()
        self.frames = Frames()
        self.received = []
        self.pid = 1
        self.unresponsive = False
        self.unread = 0
        talk.connection_made(self)

    def write(self, data):
        self.received += [decode_to_worker(body) for body in self.frames.feed(data)]
        if not self.unresponsive and self.received and isinstance(self.received[-1], StatsRequest):
            series = Series(CONNECTIONS, ("inbound", "web", "ok"), 2.0)
            self.send(StatsReport(Report((series,))))

    def send(self, message):
        self.talk.data_received(frame(message))

    def get_write_buffer_size(self):
        return self.unread

    def close(self):
        self.end(0)

    def abort(self):
        self.end(0)

    def end(self, code):
        if not self.ended.done():
            self.ended.set_result(code)

    async def wait(self):
        return await self.ended

    def kill(self):
        self.end(-9)


class FakePool:
    """A supervisor with fake workers, which runs during the block."""

    def __init__(self, size=1):
        self.workers = []
        self.reports = []
        self.failing = 0
        self.supervisor = Supervisor(self._start, LoopClock(), size, self.reports.append)

    async def _start(self, talk, *, number):
        if self.failing:
            self.failing -= 1
            raise OSError("no more processes")
        worker = FakeWorker(talk)
        worker.number = number
        self.workers.append(worker)
        return worker, worker

    async def __aenter__(self):
        self._task = asyncio.create_task(self.supervisor.run())
        await asyncio.sleep(0.01)
        return self

    async def __aexit__(self, *_):
        self._task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await self._task


def test_every_worker_gets_the_snapshot_including_new_ones():
    async def main():
        async with FakePool(size=2) as pool:
            pool.supervisor.publish(SNAPSHOT)
            assert [worker.received for worker in pool.workers] == [[Configure(SNAPSHOT)]] * 2
            assert [worker.number for worker in pool.workers] == [0, 1]
            assert not pool.supervisor.ready
            for worker in pool.workers:
                worker.send(Configured(1, {}))
            assert pool.supervisor.ready
            pool.workers[0].end(-9)
            await asyncio.sleep(1)
            assert not pool.supervisor.ready
            assert pool.workers[2].received == [Configure(SNAPSHOT)]
            assert pool.supervisor.restarts == 1

    in_virtual_time(main)


def test_running_workers_get_changed_endpoints_and_new_ones_the_whole_snapshot():
    first = replace(SNAPSHOT, upstreams=(upstream(endpoint(1)),))
    second = replace(first, version=2, upstreams=(upstream(endpoint(1), endpoint(2)),))

    async def main():
        async with FakePool() as pool:
            pool.supervisor.publish(first)
            pool.supervisor.publish(second)
            assert updated(first, pool.workers[0].received[1]) == second
            pool.workers[0].end(-9)
            await asyncio.sleep(1)
            assert pool.workers[1].received == [Configure(second)]

    in_virtual_time(main)


def test_a_trimmed_snapshot_is_no_base_for_changes(monkeypatch):
    many = [endpoint(port) for port in range(1, 200)]
    monkeypatch.setattr(ipc, "MAX_BYTES", len(frame(Configure(SNAPSHOT))) + 5000)

    async def main():
        async with FakePool() as pool:
            for count in (1, *range(20, 200, 20)):  # it outgrows the limit in small steps
                pool.supervisor.publish(replace(SNAPSHOT, upstreams=(upstream(*many[:count]),)))
            pool.workers[0].end(-9)
            await asyncio.sleep(1)
            pool.supervisor.publish(replace(SNAPSHOT, upstreams=(upstream(*many),)))
            assert [type(each) for each in pool.workers[1].received] == [Configure, Configure]

    in_virtual_time(main)


def test_listeners_are_logged_once():
    async def main():
        async with FakePool(size=2) as pool:
            for message in (
                Configured(1, {}, {"public": "in use"}),
                Configured(1, {"public": PUBLIC}),
            ):
                for worker in pool.workers * 2:
                    worker.send(message)

    with capture_logs() as logs:
        in_virtual_time(main)
    reports = [each["event"] for each in logs if each["log_level"] != "debug"]
    assert reports == ["cannot serve", "listening"]


def test_restarts_back_off():
    async def main():
        async with FakePool() as pool:
            for _ in range(600):
                await asyncio.sleep(0.1)
                pool.workers[-1].end(1)
            return len(pool.workers)

    assert 8 < in_virtual_time(main) < 20


def test_a_worker_that_cannot_be_started_is_tried_again():
    async def main():
        async with FakePool() as pool:
            pool.failing = 2
            pool.workers[0].end(1)
            await asyncio.sleep(5)
            assert len(pool.workers) == 2

    in_virtual_time(main)


def test_metrics_are_summed_and_survive_their_worker():
    async def main():
        async with FakePool(size=2) as pool:
            (series,) = (await pool.supervisor.report()).series
            assert series.value == 4.0
            pool.workers[0].end(1)
            await asyncio.sleep(1)
            (series,) = (await pool.supervisor.report()).series
            assert series.value == 6.0

    in_virtual_time(main)


def test_a_worker_that_does_not_answer_delays_a_report_by_a_second_at_most():
    async def main():
        async with FakePool() as pool:
            pool.workers[0].unresponsive = True
            began = asyncio.get_running_loop().time()
            assert (await pool.supervisor.report()).series == ()
            assert asyncio.get_running_loop().time() - began == pytest.approx(1.0)

    in_virtual_time(main)


def test_a_worker_that_hangs_or_was_stopped_is_replaced():
    async def main():
        async with FakePool() as pool:
            for _ in range(10):
                await asyncio.sleep(HEARTBEAT_INTERVAL)
                pool.workers[0].send(FlowReport(()))
            assert len(pool.workers) == 1
            await asyncio.sleep((MAX_MISSED_HEARTBEATS + 1) * HEARTBEAT_INTERVAL + 1)
            assert len(pool.workers) == 2
            assert pool.workers[0].ended.result() == -9
            await asyncio.sleep((MAX_STARTING - 1) * HEARTBEAT_INTERVAL)
            assert len(pool.workers) == 2, "its start may take longer"
            await asyncio.sleep(2 * HEARTBEAT_INTERVAL)
            assert len(pool.workers) == 3

    in_virtual_time(main)


def test_a_worker_that_does_not_listen_is_replaced():
    async def main():
        async with FakePool() as pool:
            pool.workers[0].unread = MAX_UNSENT + 1
            pool.supervisor.publish(SNAPSHOT)
            await asyncio.sleep(1)
            assert pool.workers[0].ended.result() == -9
            assert len(pool.workers) == 2

    in_virtual_time(main)


def test_too_many_endpoints_are_subsetted():
    """Here 18 MB of them: the proxy ended by that."""
    many = [endpoint(port, "c" * 1000) for port in range(16_000)]
    large = replace(SNAPSHOT, upstreams=(upstream(*many), upstream(endpoint(1), name="small")))

    async def main():
        async with FakePool() as pool:
            pool.supervisor.publish(large)
            (news,) = pool.workers[0].received
            one, other = news.snapshot.upstreams
            assert len(set(one.endpoints)) == 8_000
            assert len(other.endpoints) == 1
            assert news.snapshot.policy == SNAPSHOT.policy
            pool.supervisor.publish(replace(large, proxy_id="another"))
            others = pool.workers[0].received[-1].snapshot.upstreams[0].endpoints
            assert 3_500 < len(set(others) & set(one.endpoints)) < 4_500
            pool.workers[0].end(1)
            await asyncio.sleep(1)
            assert pool.workers[1].received == pool.workers[0].received[-1:]

    in_virtual_time(main)


def test_too_many_intentions_fail_closed():
    rules = tuple(Rule(source="x" * 1000, destination="db", action="allow", id=str(n))
                  for n in range(17_000))  # fmt: skip
    reports, lack = fit(replace(SNAPSHOT, policy=Policy(rules=rules), upstreams=(upstream(),)))
    (body,) = Frames().feed(reports)
    snapshot = decode_to_worker(body).snapshot
    assert snapshot.policy.closed.startswith("the intentions exceed")
    assert (snapshot.policy.rules, snapshot.upstreams) == ((), ())
    assert lack.startswith("failing closed, without upstreams: a frame of 17")


def test_an_invalid_frame_restarts_the_worker():
    async def main():
        async with FakePool() as pool:
            pool.workers[0].talk.data_received(b"\0\0\0\1\xc1")
            await asyncio.sleep(1)
            assert len(pool.workers) == 2

    in_virtual_time(main)


def test_access_log_entries_are_passed_on():
    access = Access(time="t", direction="inbound", protocol="tcp", outcome="ok")

    async def main():
        async with FakePool() as pool:
            pool.workers[0].send(AccessEntry(access))
            assert pool.reports == [access]

    in_virtual_time(main)


def test_a_draining_proxy_is_not_ready():
    async def main():
        async with FakePool() as pool:
            pool.workers[0].send(Configured(1, {"public": PUBLIC}))
            pool.supervisor.drain()
            assert not pool.supervisor.ready

    in_virtual_time(main)


@pytest.mark.parametrize("dies", [False, True])
def test_the_inbound_drain_waits_for_every_worker(dies):
    async def main():
        async with FakePool(size=2) as pool:
            pool.supervisor.publish(SNAPSHOT)
            draining = asyncio.create_task(pool.supervisor.drain_inbound())
            await asyncio.sleep(1)
            pool.workers[0].send(InboundDrained())
            await asyncio.sleep(1)
            assert not draining.done()
            if dies:
                pool.workers[1].end(1)
            else:
                pool.workers[1].send(InboundDrained())
            await asyncio.sleep(1)
            assert draining.done()
            assert pool.workers[-1].received[0 if dies else -1] == DrainInbound()

    in_virtual_time(main)


def test_a_drained_worker_is_not_replaced():
    async def main():
        pool = FakePool(size=2)
        running = asyncio.create_task(pool.supervisor.run())
        await asyncio.sleep(0.01)
        pool.supervisor.drain()
        assert [worker.received[-1] for worker in pool.workers] == [Drain()] * 2
        for worker in pool.workers:
            worker.end(0)
        await asyncio.wait_for(running, 1)
        assert len(pool.workers) == 2

    in_virtual_time(main)


@pytest.mark.parametrize(
    "noise",
    [b"", b"\xc1", b"\x90", b"\x81\xa4type\xa4news", b"\x81\xa4type\xa1\xff", b"\x81\xa1\xff\x01"],
)
def test_random_bytes_are_not_a_message(noise):
    for decode in (decode_to_worker, decode_from_worker):
        with pytest.raises(BadFrame):
            decode(noise)


def test_frames_are_parsed_across_any_read_boundaries():
    whole = frame(Drain()) + frame(Configure(SNAPSHOT)) + frame(StatsRequest())
    frames, found = Frames(), []
    for at in range(0, len(whole), 7):
        found += frames.feed(whole[at : at + 7])
    assert [decode_to_worker(body) for body in found] == [
        Drain(),
        Configure(SNAPSHOT),
        StatsRequest(),
    ]


def test_an_oversized_frame_is_refused_at_its_header():
    with pytest.raises(BadFrame):
        Frames().feed((MAX_BYTES + 1).to_bytes(4, "big"))


def test_a_crashed_worker_keeps_its_sent_counts_but_nothing_open():
    row = RouteCount(destination="cache", protocol="tcp", requests=2, open=1)

    async def main():
        async with FakePool(size=2) as pool:
            for worker in pool.workers:
                worker.send(StatsReport(Report(), routes=RouteCounts((row,))))
            pool.workers[0].end(-9)
            await asyncio.sleep(1)
            expected = RouteCounts((replace(row, requests=4),), is_truncated=True)
            assert pool.supervisor.routes.drain() == expected

    in_virtual_time(main)


def test_late_tap_records_come_once_with_the_next_collection():
    batch = TapBatch(id="a", matched=1)

    async def main():
        async with FakePool() as pool:
            assert await pool.supervisor.collect_taps(()) == []
            pool.workers[0].send(TapRecords(batch))
            pool.workers[0].send(TapsCollected())
            assert await pool.supervisor.collect_taps(()) == [batch]
            assert await pool.supervisor.collect_taps(()) == []

    in_virtual_time(main)


@pytest.mark.parametrize("act", [lambda it: it.end(0), lambda it: it.send(StatsReport(Report()))])
def test_a_reply_or_an_exit_ends_the_wait_of_every_report(act):
    async def main():
        async with FakePool() as pool, asyncio.timeout(0.5):
            pool.workers[0].unresponsive = True
            asyncio.get_running_loop().call_later(0.1, act, pool.workers[0])
            await asyncio.gather(pool.supervisor.report(), pool.supervisor.report())

    in_virtual_time(main)

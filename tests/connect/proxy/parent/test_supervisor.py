"""The supervisor configures, polls and replaces its workers. Their processes are faked."""

from __future__ import annotations

import asyncio

import pytest
from meshworld.agent import LoopClock, in_virtual_time
from meshworld.authority import authority, uri
from meshworld.world import PUBLIC, endpoint, snapshot, upstream
from msgspec.structs import replace
from structlog.testing import capture_logs

from lictor.connect.proxy.access_log import Access
from lictor.connect.proxy.ipc import (
    HEARTBEAT_INTERVAL,
    AccessEntry,
    BadFrame,
    Configure,
    Configured,
    Drain,
    FlowReport,
    Frames,
    StatsReport,
    StatsRequest,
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
from lictor.connect.proxy.stats import Report, Series
from lictor.connect.proxycfg.snapshot import MAX_BYTES, Policy, Rule

SNAPSHOT = snapshot(authority().leaf(uri("db")))
CONNECTIONS = "lictor_proxy_connections_total"


class Played(asyncio.WriteTransport):
    """A worker's process and the line to it."""

    def __init__(self, talk):
        super().__init__()
        self.talk = talk
        self.ended = asyncio.get_running_loop().create_future()
        self.frames = Frames()
        self.heard = []
        self.pid = 1
        self.unresponsive = False
        self.unread = 0
        talk.connection_made(self)

    def write(self, data):
        self.heard += [decode_to_worker(body) for body in self.frames.feed(data)]
        if not self.unresponsive and self.heard and isinstance(self.heard[-1], StatsRequest):
            series = Series(CONNECTIONS, ("inbound", "web", "ok"), 2.0)
            self.say(StatsReport(Report((series,))))

    def say(self, message):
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


class PlayedCrew:
    """A crew of played workers that runs for the block."""

    def __init__(self, size=1):
        self.workers = []
        self.told = []
        self.failing = 0
        self.crew = Supervisor(self._start, LoopClock(), size, self.told.append)

    async def _start(self, talk, *, number):
        if self.failing:
            self.failing -= 1
            raise OSError("no more processes")
        worker = Played(talk)
        worker.number = number
        self.workers.append(worker)
        return worker, worker

    async def __aenter__(self):
        self._task = asyncio.create_task(self.crew.run())
        await asyncio.sleep(0.01)
        return self

    async def __aexit__(self, *_):
        self._task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await self._task


def test_every_worker_gets_the_snapshot_including_new_ones():
    async def main():
        async with PlayedCrew(size=2) as played:
            played.crew.publish(SNAPSHOT)
            assert [worker.heard for worker in played.workers] == [[Configure(SNAPSHOT)]] * 2
            assert [worker.number for worker in played.workers] == [0, 1]
            assert not played.crew.ready
            for worker in played.workers:
                worker.say(Configured(1, {}))
            assert played.crew.ready
            played.workers[0].end(-9)
            await asyncio.sleep(1)
            assert not played.crew.ready
            assert played.workers[2].heard == [Configure(SNAPSHOT)]
            assert played.crew.restarts == 1

    in_virtual_time(main)


def test_listeners_are_logged_once():
    async def main():
        async with PlayedCrew(size=2) as played:
            for said in (
                Configured(1, {}, {"public": "in use"}),
                Configured(1, {"public": PUBLIC}),
            ):
                for worker in played.workers * 2:
                    worker.say(said)

    with capture_logs() as logs:
        in_virtual_time(main)
    told = [each["event"] for each in logs if each["log_level"] != "debug"]
    assert told == ["cannot serve", "listening"]


def test_restarts_back_off():
    async def main():
        async with PlayedCrew() as played:
            for _ in range(600):
                await asyncio.sleep(0.1)
                played.workers[-1].end(1)
            return len(played.workers)

    assert 8 < in_virtual_time(main) < 20


def test_a_worker_that_cannot_be_started_is_tried_again():
    async def main():
        async with PlayedCrew() as played:
            played.failing = 2
            played.workers[0].end(1)
            await asyncio.sleep(5)
            assert len(played.workers) == 2

    in_virtual_time(main)


def test_metrics_are_summed_and_survive_their_worker():
    async def main():
        async with PlayedCrew(size=2) as played:
            (series,) = (await played.crew.report()).series
            assert series.value == 4.0
            played.workers[0].end(1)
            await asyncio.sleep(1)
            (series,) = (await played.crew.report()).series
            assert series.value == 6.0

    in_virtual_time(main)


def test_a_worker_that_does_not_answer_delays_a_report_by_a_second_at_most():
    async def main():
        async with PlayedCrew() as played:
            played.workers[0].unresponsive = True
            began = asyncio.get_running_loop().time()
            assert (await played.crew.report()).series == ()
            assert asyncio.get_running_loop().time() - began == pytest.approx(1.0)

    in_virtual_time(main)


def test_a_worker_that_hangs_or_was_stopped_is_replaced():
    async def main():
        async with PlayedCrew() as played:
            for _ in range(10):
                await asyncio.sleep(HEARTBEAT_INTERVAL)
                played.workers[0].say(FlowReport(()))
            assert len(played.workers) == 1
            await asyncio.sleep((MAX_MISSED_HEARTBEATS + 1) * HEARTBEAT_INTERVAL + 1)
            assert len(played.workers) == 2
            assert played.workers[0].ended.result() == -9
            await asyncio.sleep((MAX_STARTING - 1) * HEARTBEAT_INTERVAL)
            assert len(played.workers) == 2, "its start may take longer"
            await asyncio.sleep(2 * HEARTBEAT_INTERVAL)
            assert len(played.workers) == 3

    in_virtual_time(main)


def test_a_worker_that_does_not_listen_is_replaced():
    async def main():
        async with PlayedCrew() as played:
            played.workers[0].unread = MAX_UNSENT + 1
            played.crew.publish(SNAPSHOT)
            await asyncio.sleep(1)
            assert played.workers[0].ended.result() == -9
            assert len(played.workers) == 2

    in_virtual_time(main)


def test_too_many_endpoints_are_subsetted():
    """Here 18 MB of them: the proxy ended by that."""
    many = [endpoint(port, "c" * 1000) for port in range(16_000)]
    large = replace(SNAPSHOT, upstreams=(upstream(*many), upstream(endpoint(1), name="small")))

    async def main():
        async with PlayedCrew() as played:
            played.crew.publish(large)
            (news,) = played.workers[0].heard
            one, other = news.snapshot.upstreams
            assert len(set(one.endpoints)) == 8_000
            assert len(other.endpoints) == 1
            assert news.snapshot.policy == SNAPSHOT.policy
            played.crew.publish(replace(large, proxy_id="another"))
            others = played.workers[0].heard[-1].snapshot.upstreams[0].endpoints
            assert 3_500 < len(set(others) & set(one.endpoints)) < 4_500
            played.workers[0].end(1)
            await asyncio.sleep(1)
            assert played.workers[1].heard == played.workers[0].heard[-1:]

    in_virtual_time(main)


def test_too_many_intentions_fail_closed():
    rules = tuple(Rule(source="x" * 1000, destination="db", action="allow", id=str(n))
                  for n in range(17_000))  # fmt: skip
    told, lack = fit(replace(SNAPSHOT, policy=Policy(rules=rules), upstreams=(upstream(),)))
    (body,) = Frames().feed(told)
    snapshot = decode_to_worker(body).snapshot
    assert snapshot.policy.closed.startswith("the intentions exceed")
    assert (snapshot.policy.rules, snapshot.upstreams) == ((), ())
    assert lack.startswith("failing closed, without upstreams: a frame of 17")


def test_an_invalid_frame_restarts_the_worker():
    async def main():
        async with PlayedCrew() as played:
            played.workers[0].talk.data_received(b"\0\0\0\1\xc1")
            await asyncio.sleep(1)
            assert len(played.workers) == 2

    in_virtual_time(main)


def test_access_log_entries_are_passed_on():
    access = Access(time="t", direction="inbound", protocol="tcp", outcome="ok")

    async def main():
        async with PlayedCrew() as played:
            played.workers[0].say(AccessEntry(access))
            assert played.told == [access]

    in_virtual_time(main)


def test_a_draining_proxy_is_not_ready():
    async def main():
        async with PlayedCrew() as played:
            played.workers[0].say(Configured(1, {"public": PUBLIC}))
            played.crew.drain()
            assert not played.crew.ready

    in_virtual_time(main)


def test_a_drained_worker_is_not_replaced():
    async def main():
        played = PlayedCrew(size=2)
        running = asyncio.create_task(played.crew.run())
        await asyncio.sleep(0.01)
        played.crew.drain()
        assert [worker.heard[-1] for worker in played.workers] == [Drain()] * 2
        for worker in played.workers:
            worker.end(0)
        await asyncio.wait_for(running, 1)
        assert len(played.workers) == 2

    in_virtual_time(main)


@pytest.mark.parametrize(
    "noise",
    [b"", b"\xc1", b"\x90", b"\x81\xa4type\xa4news", b"\x81\xa4type\xa1\xff", b"\x81\xa1\xff\x01"],
)
def test_noise_is_no_message(noise):
    for decode in (decode_to_worker, decode_from_worker):
        with pytest.raises(BadFrame):
            decode(noise)


def test_frames_come_in_any_pieces():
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

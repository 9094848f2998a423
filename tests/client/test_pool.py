"""The bound on a client's connections, and the queues behind it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.polling import eventually, wait_for

from lictor import client as lc
from lictor.client.turns import Turns


class Handler(BaseHTTPRequestHandler):
    """Holds back the responses for the key ``slow`` until ``proceed`` is set."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def handle(self):
        self.server.opened.append(self)
        try:
            super().handle()
        finally:
            self.server.closed.append(self)

    def do_GET(self):
        self.server.paths.append(self.path)
        if "slow" in self.path:
            self.server.proceed.wait(60)
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]")

    def do_PUT(self):
        self.do_GET()


@pytest.fixture
def agent():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.opened, server.closed, server.paths, server.proceed = [], [], [], threading.Event()
        server.address = f"127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        yield server
        server.proceed.set()
        server.shutdown()
        thread.join()


def test_requests_queue_and_renewals_pass_them(agent, connect):
    c = connect(agent.address, max_connections=2)
    with ThreadPoolExecutor(8) as threads:
        reads = [threads.submit(c.kv.list, "slow") for _ in range(8)]
        wait_for("a full pool", lambda: len(agent.paths) >= 2)
        c.sessions.renew("s")
        agent.proceed.set()
        assert [each.result() for each in reads] == [[]] * 8
    assert len(agent.opened) == 3


def test_a_thread_that_times_out_in_the_queue_has_sent_nothing(agent):
    with lc.Client(agent.address, max_connections=1) as c, ThreadPoolExecutor() as threads:
        threads.submit(c.kv.list, "slow")
        wait_for("a full pool", lambda: agent.paths)
        with pytest.raises(lc.Unreachable) as raised:
            c.http.request("PUT", "/v1/kv/late", timeout=0.01)
        assert c.http.get("/v1/kv/watched", {"index": "1"}).value() == []
        agent.proceed.set()
        assert (c.kv.list(), raised.value.sent) == ([], False)
    assert "/v1/kv/late" not in agent.paths


async def test_tasks_that_time_out_or_are_cancelled_in_the_queue_take_no_slot(agent):
    async with lc.AsyncClient(agent.address, max_connections=1) as c:
        first, second = (asyncio.create_task(c.kv.list("slow")) for _ in range(2))
        await eventually(lambda: agent.paths, interval=0.01)
        with pytest.raises(lc.Unreachable) as raised:
            await c.http.request("PUT", "/v1/kv/late", timeout=0.01)
        second.cancel()
        assert (await c.http.request("GET", "/v1/kv/watched", {"index": "1"})).value() == []
        agent.proceed.set()
        assert (await first, await c.kv.list(), raised.value.sent) == ([], [], False)
    assert len(agent.paths) == 3


async def test_closing_a_client_fails_its_queued_requests(agent):
    async with lc.AsyncClient(agent.address, max_connections=1) as c:
        reads = asyncio.gather(*(c.kv.list("slow") for _ in range(3)), return_exceptions=True)
        await eventually(lambda: agent.paths, interval=0.01)
    assert all(isinstance(each, lc.ClientError) for each in await reads)


def test_connections_end_with_their_event_loop(agent):
    c = lc.AsyncClient(agent.address)
    for _ in range(5):
        assert asyncio.run(c.kv.list()) == []
    wait_for("no open connection", lambda: len(agent.closed) == 5)
    asyncio.run(c.close())


@pytest.mark.parametrize("size", [0, -1, 1.5, None])
def test_a_pool_needs_a_connection(connect, size):
    with pytest.raises(lc.BadConnectionSettings):
        connect("unix:///nonexistent", max_connections=size)


@given(st.integers(1, 3), st.lists(st.none() | st.integers(0, 9)))
def test_exactly_the_first_tickets_are_granted_and_woken(capacity, steps):
    turns, queue, awake = Turns(capacity), [], []
    for leaver in steps:
        if leaver is None:
            queue.append(ticket := turns.join())
            ticket.wake = lambda ticket=ticket: awake.append(ticket)
            awake.extend([ticket] * ticket.is_granted)
        elif queue:
            turns.leave(queue.pop(leaver % len(queue)))
        assert [each for each in queue if each.is_granted] == queue[:capacity]
        assert [each for each in awake if each in queue] == queue[:capacity]
    for each in queue:
        turns.leave(each)
    assert not turns._queues

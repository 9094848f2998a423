"""A worker in a thread ends as a process does: with an exit code, and without its sockets."""

import asyncio
import gc
import signal
import socket
import threading

import pytest

from lictor.connect.sidecar.workers import WorkerThread

pytestmark = pytest.mark.slow


def spin(_):
    for _ in range(10**10):
        pass


@pytest.mark.parametrize(
    ("work", "is_killed", "code"),
    [
        (lambda _: None, False, 0),
        (lambda _: 1 / 0, False, 1),
        (spin, True, -signal.SIGKILL),
        (lambda link: link.recv(1), True, -signal.SIGKILL),
    ],
)
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_its_listener_is_closed_however_it_ends(work, is_killed, code):
    ours, theirs = socket.socketpair()
    addresses, listens = [], threading.Event()

    def run():
        cycle = [socket.create_server(("127.0.0.1", 0))]
        cycle.append(cycle)
        gc.freeze()
        addresses.append(cycle[0].getsockname())
        listens.set()
        work(theirs)

    async def ended():
        worker = WorkerThread(run, ours)
        assert listens.wait(60)
        if is_killed:
            worker.kill()
        return await asyncio.wait_for(worker.wait(), 60)

    with ours, theirs:
        assert asyncio.run(ended()) == code
    socket.create_server(addresses[0]).close()

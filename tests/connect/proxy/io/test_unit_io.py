"""The loop of a container, whose listeners all workers share."""

import socket
from contextlib import ExitStack, closing

import pytest

from lictor.connect.proxy.io.interfaces import READ
from lictor.connect.proxy.io.nested import Scheduler
from lictor.connect.proxy.io.sockets import address_of
from lictor.connect.proxy.io.supply import SocketSupply
from lictor.connect.proxy.io.unit_io import UnitIO

pytestmark = pytest.mark.needs_linux


@pytest.mark.parametrize("listens_first", [True, False])
def test_a_worker_that_stands_by_serves_only_its_open_connections(listens_first):
    with ExitStack() as stack:
        control, channel, held, peer = (*socket.socketpair(), *socket.socketpair())
        given = socket.create_server(("127.0.0.1", 0))
        for each in (control, held, peer):
            stack.enter_context(each)
        scheduler = Scheduler(control.fileno(), lambda: None, pytest.fail)
        loop = stack.enter_context(closing(UnitIO(scheduler, SocketSupply(channel), [given], str)))
        ready = set()

        def listen():
            listener = loop.listen(address_of(given.getsockname()), shared=True)
            loop.watch(listener, lambda _: ready.add("listener"), READ)

        steps = [listen, lambda: loop.set_accepting(False)]
        for step in steps if listens_first else reversed(steps):
            step()
        loop.watch(held, lambda _: ready.add("connection"), READ)
        stack.enter_context(socket.create_connection(given.getsockname()))
        peer.send(b"x")
        loop.turn(0.0)
        assert ready == {"connection"}
        loop.set_accepting(True)
        loop.turn(0.0)
        assert ready == {"connection", "listener"}

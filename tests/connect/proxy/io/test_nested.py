"""Several services' loops in one process."""

import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from lictor.connect.proxy.io import epoll, nested
from lictor.connect.proxy.io.interfaces import READ
from lictor.connect.proxycfg.snapshot import Address

pytestmark = pytest.mark.needs_linux


@pytest.fixture
def node(monkeypatch):
    """A scheduler whose time passes only while a callback works."""
    now, errors = [1.0], []
    for module in (epoll, nested):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now[0]))

    def on_error(loop, error):
        errors.append(error)
        scheduler.remove(loop)

    def busy(cost, connections=0):
        """Add a service that always has work; return its loop and the costs of its turns."""
        loop, turns = nested.NestedIO(), []
        ours, theirs = map(stack.enter_context, socket.socketpair())
        theirs.send(b"x")

        def work(_):
            turns.append(cost)
            now[0] += cost

        loop.watch(ours, work, READ)
        stack.callback(loop.close)
        scheduler.add(loop, lambda: connections)
        return loop, turns

    def run(turns):
        for _ in range(turns):
            scheduler.turn()

    with ExitStack() as stack:
        control, _ = map(stack.enter_context, socket.socketpair())
        scheduler = nested.Scheduler(control.fileno(), lambda: None, on_error)
        yield SimpleNamespace(busy=busy, run=run, errors=errors)


def test_busy_services_get_equal_time_whatever_they_used_before(node):
    flooded, long_turns = node.busy(0.05)
    node.run(100)
    long_turns.clear()
    _, short_turns = node.busy(0.001)
    node.run(1000)
    assert sum(short_turns) == pytest.approx(sum(long_turns), abs=0.11)
    assert flooded.max_events == nested.MIN_EVENTS


def test_an_error_ends_only_its_own_loop(node):
    (broken, _), (_, turns) = node.busy(0.001), node.busy(0.001)
    broken.at(1.005, lambda: 1 / 0)
    node.run(50)
    assert ([type(each) for each in node.errors], len(turns)) == ([ZeroDivisionError], 50)


def test_a_service_sees_only_the_descriptors_that_are_free(node):
    loop, _ = node.busy(0.001)
    node.run(2)
    before = loop.files
    node.busy(0.001, connections=100)
    node.run(2)
    assert loop.files <= before - 200


def test_two_proxies_cannot_both_find_a_port_free(node):
    (first, _), (second, _) = node.busy(0.001), node.busy(0.001)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = Address(host="127.0.0.1", port=probe.getsockname()[1])
    first.check_free(address)
    with pytest.raises(OSError, match="in use"):
        second.check_free(address)
    first.listen(address, shared=True).close()

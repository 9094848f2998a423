"""A TCP call that takes one hop. The same call over two proxies is the oracle."""

import pytest
from msgspec.structs import replace
from support.heap import dead_cycles
from support.mesh.http_callee import READING
from support.mesh.units import (
    ALLOW,
    CLOSED,
    DECLARED,
    DENY,
    HOSTS,
    OTHER,
    Stack,
    on_both_paths,
)

from lictor.connect.proxy.ipc import DrainInbound
from lictor.connect.proxycfg.snapshot import JOIN_TIMEOUT, PATIENT_TIMEOUT, Address

PORTS = pytest.mark.parametrize(
    ("protocol", "port"), [("tcp", DECLARED), ("tcp", OTHER), ("http", OTHER), ("", OTHER)]
)
WITH_PERMISSIONS = replace(ALLOW, action="", permissions=(READING,))
FAILED_AT_THE_CALLER = ("web ",)
"""With two proxies, the caller's counts a connection although the program was not reached."""


def is_cut(end):
    return end.was_reset or end.other_ended


@PORTS
def test_an_allowed_call_carries_both_directions_and_a_half_close(protocol, port):
    def scenario(stack):
        client = stack.connect(port)
        (program,) = stack.db.applications
        stack.send(program, b"220 hello\r\n")
        stack.send(client, b"QUIT\r\n").shutdown(1)
        stack.settle()
        stack.send(program, b"221 bye\r\n")
        return client.read(), program.read(), program.other_ended, program.source

    seen = on_both_paths(scenario, protocol)
    assert seen == (b"220 hello\r\n221 bye\r\n", b"QUIT\r\n", True, "127.128.0.2")


@PORTS
@pytest.mark.parametrize("rule", [DENY, WITH_PERMISSIONS])
def test_a_denied_call_never_reaches_the_program(protocol, port, rule):
    def scenario(stack):
        stack.db.allow(rule)
        return is_cut(stack.connect(port)), stack.db.applications

    assert on_both_paths(scenario, protocol, ignoring=["observed"]) == (True, [])


def test_denied_calls_do_not_eject_the_instance():
    stack = Stack()
    stack.db.allow(DENY)
    for _ in range(10):
        stack.connect()
    assert not stack.web.counts("lictor_proxy_ejections_total")


@PORTS
def test_a_deny_closes_an_open_connection(protocol, port):
    def scenario(stack):
        client = stack.send(stack.connect(port), b"\0")
        stack.pass_time(2)
        stack.db.allow(ALLOW, index=2)
        was_cut = is_cut(client)
        stack.db.allow(DENY)
        return was_cut, is_cut(client), is_cut(stack.db.applications[0])

    assert on_both_paths(scenario, protocol) == (False, True, True)


def test_a_deny_ends_a_call_that_the_program_has_not_accepted():
    stack = Stack()
    stack.loop.silent.add(Address(host=HOSTS[0], port=DECLARED))
    client = stack.connect()
    stack.db.allow(DENY)
    assert client.was_reset
    stack.assert_nothing_is_left()


def test_a_closed_port_is_not_dialed():
    stack = Stack()
    assert (stack.connect(CLOSED).was_reset, stack.db.applications, stack.probes) == (True, [], 0)
    stack.assert_nothing_is_left()


def test_the_declared_http_port_is_never_reached_as_another_port():
    """The caller's snapshot can lag behind the callee's."""

    def scenario(stack):
        request = b"GET / HTTP/1.1\r\nHost: db\r\nX-Forwarded-Client-Cert: URI=forged\r\n\r\n"
        stack.send(stack.connect(), request)
        return stack.db.applications[0].read()

    for is_one_hop in (False, True):
        request = scenario(Stack("http", is_one_hop=is_one_hop, neighbor_addresses=()))
        assert (request.startswith(b"GET"), b"forged" in request) == (True, False)


@pytest.mark.parametrize("change", [{"protocol": "http"}, None])
def test_the_port_is_checked_again_after_the_wait_for_the_path(change):
    stack = Stack()
    stack.unreachable.add(HOSTS[0])
    client = stack.connect()
    stack.db.change(public=change and replace(stack.db.snapshot.public, **change))
    stack.unreachable.clear()
    stack.pass_time(1)
    assert (client.was_reset, stack.db.applications) == (True, [])
    stack.assert_nothing_is_left()


@PORTS
def test_a_port_without_a_listener_resets_the_caller(protocol, port):
    def scenario(stack):
        stack.db.stop_listening(port)
        is_over = is_cut(stack.connect(port))
        stack.loop.outside[Address(host=HOSTS[0], port=port)] = lambda _: None
        return is_over

    assert on_both_paths(scenario, protocol, ignoring=FAILED_AT_THE_CALLER)


def test_the_connect_timeout_of_the_callee_applies():
    def scenario(stack):
        stack.db.change_public(connect_timeout=1.0)
        stack.loop.silent.add(Address(host=HOSTS[0], port=DECLARED))
        client = stack.connect()
        stack.pass_time(0.9)
        was_cut = is_cut(client)
        stack.pass_time(0.2)
        return was_cut, is_cut(client)

    assert on_both_paths(scenario, "tcp", ignoring=FAILED_AT_THE_CALLER) == (False, True)


def test_the_connection_limit_of_the_callee_applies():
    def scenario(stack):
        stack.db.change_public(max_connections=1)
        first, second = stack.connect(), stack.connect()
        seen = [is_cut(first), is_cut(second)]
        stack.close_all()
        return [*seen, is_cut(stack.connect()), len(stack.db.applications)]

    assert on_both_paths(scenario, "tcp", ignoring=FAILED_AT_THE_CALLER) == [False, True, False, 2]


def test_a_drain_lets_connections_go_on_until_its_timeout():
    def scenario(stack):
        client = stack.connect()
        stack.db.send(DrainInbound())
        stack.pass_time(9)
        stack.send(client, b"\0")
        seen = [stack.db.applications[0].read(), stack.db.is_inbound_drained]
        stack.pass_time(2)
        return [*seen, is_cut(client), stack.db.is_inbound_drained]

    assert on_both_paths(scenario, "tcp") == [b"\0", False, True, True]


@pytest.mark.parametrize("loss", ["unreachable", "rejecting"])
@pytest.mark.parametrize("age", [0.0, 0.5, 0.89, 0.91, 7.3])
def test_calls_end_within_two_seconds_of_the_loss_of_their_path(loss, age):
    stack = Stack()
    client = stack.connect()
    stack.pass_time(age)
    getattr(stack, loss).add(HOSTS[0])
    stack.pass_time(2)
    assert (client.was_reset, is_cut(stack.db.applications[0])) == (True, True)
    stack.connect()
    stack.pass_time(10)
    assert len(stack.db.applications) == 1
    stack.assert_nothing_is_left()


def test_a_short_loss_ends_no_call():
    stack = Stack()
    client = stack.connect()
    for _ in range(10):
        stack.unreachable.add(HOSTS[0])
        stack.pass_time(0.6)
        stack.unreachable.clear()
        stack.pass_time(0.7)
    assert not is_cut(client)


@pytest.mark.parametrize(("loss", "seconds"), [("unreachable", PATIENT_TIMEOUT), ("rejecting", 0)])
def test_the_callee_never_sees_a_call_without_a_path(loss, seconds):
    stack = Stack()
    getattr(stack, loss).add(HOSTS[0])
    client = stack.connect(OTHER)
    stack.pass_time(seconds)
    assert (client.was_reset, stack.db.applications, stack.db.figures()["flows"]) == (True, [], {})
    stack.assert_nothing_is_left()


def test_calls_share_a_probe():
    stack = Stack()
    for _ in range(5):
        stack.connect()
    assert (stack.probes, len(stack.db.applications)) == (1, 5)


@pytest.mark.parametrize(("rule", "connections"), [(ALLOW, 1), (DENY, 0)])
def test_a_call_waits_for_a_callee_that_is_configured_late(rule, connections):
    stack = Stack(is_late=True)
    client = stack.connect()
    stack.pass_time(3)
    assert (is_cut(client), stack.db.applications) == (False, [])
    stack.db.allow(rule)
    stack.pass_time(0.05)
    assert (is_cut(client), len(stack.db.applications)) == (not connections, connections)
    stack.assert_nothing_is_left()


def test_the_wait_for_a_callee_ends_when_it_is_no_longer_a_neighbor():
    stack = Stack(is_late=True)
    client = stack.connect(OTHER)
    stack.web.change_container(local_peers={})
    stack.pass_time(0.05)
    assert client.was_reset
    stack.assert_nothing_is_left()


def test_a_call_to_an_awaited_neighbor_is_routed_once_that_is_known():
    stack = Stack()
    known = stack.web.snapshot
    stack.web.change(upstreams=(), container=replace(known.container, awaited=HOSTS))
    client = stack.send(stack.connect(), b"early")
    stack.pass_time(3)
    assert (is_cut(client), stack.db.applications, stack.network_connections) == (False, [], 0)
    stack.web.change(upstreams=known.upstreams, container=known.container)
    stack.pass_time(0.05)
    assert stack.db.applications[0].read() == b"early"
    stack.assert_nothing_is_left()


def test_the_wait_for_an_awaited_neighbor_ends_with_a_deadline_or_a_drain():
    stack = Stack()
    stack.web.change_container(awaited=HOSTS)
    stack.connect()
    stack.pass_time(JOIN_TIMEOUT + 0.05)
    assert len(stack.db.applications) == 1
    client = stack.connect()
    stack.web.worker.drain(1.0)
    stack.pass_time(1.1)
    assert client.was_reset
    stack.assert_nothing_is_left()


def test_calls_leave_no_cycle():
    with dead_cycles() as cycles:
        stack = Stack()
        stack.db.stop_listening(OTHER)
        for port in (DECLARED, OTHER, CLOSED):
            stack.connect(port)
        stack.close_all()
        stack.web.change_container(awaited=HOSTS)
        stack.connect()
        stack.web.change_container(awaited=())
        stack.pass_time(1)
        stack.db.allow(DENY)
        stack.connect()
        stack.unreachable.add(HOSTS[0])
        stack.connect(OTHER)
        stack.assert_nothing_is_left()
    assert not [cycle for cycle in cycles if "lictor.connect.proxy." in cycle]

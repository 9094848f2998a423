"""``EpollIO``: real timers, readiness and sockets."""

from __future__ import annotations

import errno
import os
import select
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from lictor.connect.proxy.io.epoll import EpollIO, look_up
from lictor.connect.proxy.io.interfaces import READ, WRITE
from lictor.connect.proxy.io.resolver import HostResolver
from lictor.connect.proxy.io.sockets import LOOPBACK_RCVBUF, NO_PACING
from lictor.connect.proxycfg.snapshot import Address

pytestmark = pytest.mark.acceptance

ANY = Address(host="127.0.0.1", port=0)


def test_timers_go_off_in_order_and_not_when_cancelled():
    system, seen = EpollIO(), []
    for name, delay in (("c", 0.003), ("a", 0.001), ("b", 0.002)):
        system.at(system.now + delay, lambda name=name: seen.append(name))
    system.at(system.now, lambda: seen.append("never")).cancel()
    while len(seen) < 3:
        system.turn()
    assert seen == ["a", "b", "c"]


def test_cancelled_timers_are_compacted():
    system = EpollIO()
    for _ in range(20_000):
        system.at(system.now + 100, lambda: None).cancel()
    assert len(system._timers) < 3000
    assert system.cancelled <= len(system._timers)


def test_a_timers_deferred_action_runs_before_the_loop_sleeps():
    system, seen = EpollIO(), []
    system.caught = lambda _, error: seen.append(type(error))

    def due():
        for action in (lambda: 1 / 0, lambda: seen.append("last"), seen.clear):
            system.last(action)
        system.abandon(lambda called: called == seen.clear)

    system.at(system.now, due)
    system.turn()
    assert seen == [ZeroDivisionError, "last"]


def connected(system):
    """A listener, and both ends of a connection to it."""
    listening = system.listen(ANY, shared=False)
    ours, _ = system.connect(system.bound(listening))
    accepted = None
    while accepted is None:
        accepted = system.accept(listening)
    return listening, ours, accepted


def test_a_raising_callback_is_reported_and_the_others_run():
    system, caught = EpollIO(), []
    system.caught = lambda called, error: caught.append((called, str(error)))
    listening, ours, accepted = connected(system)

    def odd(_=0):
        raise ValueError("odd")

    system.watch(ours, odd, WRITE)
    system.at(system.now, odd)
    system.turn()
    assert caught == [(odd, "odd")] * 2
    failing = EpollIO()
    failing.at(failing.now, odd)
    with pytest.raises(ValueError, match="odd"):
        failing.turn()
    system.abandon(lambda called: called is odd)
    with pytest.raises(ConnectionResetError):
        accepted.recv(1)
    for one in (listening, accepted):
        one.close()


def test_loopback_has_a_small_buffer_and_no_pacing():
    listening, ours, accepted = connected(EpollIO())
    for one in (ours, accepted):
        assert (
            one.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) <= 2 * LOOPBACK_RCVBUF
        )  # it doubles
        congestion = one.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
        assert congestion.rstrip(b"\0") == NO_PACING
        one.close()
    listening.close()


def test_received_bytes_raise_a_read_event():
    system = EpollIO()
    listening, ours, accepted = connected(system)
    seen = []
    system.watch(accepted, seen.append, READ)
    ours.send(b"hello")
    system.turn()
    assert seen == [READ]
    system.change(accepted, WRITE)
    system.turn()
    assert seen == [READ, WRITE]
    system.hand_over(accepted, lambda _: system.forget(accepted))
    system.turn()
    buffer = memoryview(bytearray(10))
    assert bytes(buffer[: accepted.recv_into(buffer)]) == b"hello"
    with pytest.raises(BlockingIOError):
        accepted.recv_into(buffer)
    for each in (listening, ours, accepted):
        each.close()


def test_a_reused_descriptor_gets_no_stale_events():
    system, seen = EpollIO(), []
    pairs = [socket.socketpair() for _ in range(2)]
    new, peer = socket.socketpair()

    def replace(mine, other):
        """Close ``other``, and have a new connection get its number."""
        system.forget(mine)
        system.forget(other)
        os.dup2(new.fileno(), other.fileno())
        system.watch(other, seen.append, READ)

    for (ours, theirs), (other, _) in zip(pairs, reversed(pairs), strict=True):
        system.watch(ours, lambda _, two=(ours, other): replace(*two), READ)
        theirs.send(b"x")
    system.turn()
    assert seen == []
    peer.send(b"x")
    system.turn()
    assert seen == [READ]
    for one in (new, peer, *pairs[0], *pairs[1]):
        one.close()


def test_a_socket_closed_in_this_iteration_gets_no_event():
    system = EpollIO()
    listening, ours, accepted = connected(system)
    other, _ = system.connect(system.bound(listening))
    second = None
    while second is None:
        second = system.accept(listening)
    seen = []

    def end_both(_):
        seen.append("first")
        for each in (accepted, second):
            system.forget(each)

    system.watch(accepted, end_both, READ)
    system.watch(second, end_both, READ)
    ours.send(b"x")
    other.send(b"x")
    system.turn()
    assert seen == ["first"]
    for each in (listening, ours, accepted, other, second):
        each.close()


@pytest.mark.parametrize(
    ("host", "port"), [("127.0.0.1", 70000), ("127.0.0.1", -1), ("a\0b", 1), ("ü" * 70, 1)]
)
def test_an_invalid_address_raises_oserror(host, port):
    """An instance's address comes from its registration, and is not validated before this."""
    system, address = EpollIO(), Address(host=host, port=port)
    with pytest.raises(OSError, match=r"."):
        system.connect(address)
    with pytest.raises(OSError, match=r"."):
        system.listen(address, shared=False)


def test_connect_accepts_a_host_name():
    system = EpollIO()
    system._names = HostResolver(look_up, timeout=30.0)
    listening = system.listen(ANY, shared=False)
    port = system.bound(listening).port
    ours, _ = system.connect(Address(host="localhost", port=port))
    assert ours.getpeername() == ("127.0.0.1", port)
    for each in (listening, ours):
        each.close()


def test_a_connection_reset_is_reported():
    system = EpollIO()
    listening, ours, accepted = connected(system)
    system.reset(ours)
    with pytest.raises(ConnectionResetError):
        accepted.recv_into(memoryview(bytearray(1)))
    for each in (listening, accepted):
        each.close()


def test_a_refused_connection_is_reported():
    system = EpollIO()
    listening = system.listen(ANY, shared=False)
    address = system.bound(listening)
    listening.close()
    try:
        refused, done = system.connect(address)
    except ConnectionRefusedError:
        return  # known at once, as the kernel may
    assert not done
    system.watch(refused, lambda _: None, WRITE)
    system.turn()
    failure = system.failure(refused)
    assert failure is not None
    assert failure.errno == errno.ECONNREFUSED
    system.forget(refused)
    refused.close()


def test_an_address_is_shared_only_with_reuseport():
    system = EpollIO()
    first = system.listen(ANY, shared=True)
    address = system.bound(first)
    second = system.listen(address, shared=True)
    with pytest.raises(OSError, match="in use"):
        system.listen(address, shared=False)
    first.close()
    second.close()


@pytest.mark.parametrize("python_has_them", [True, False])
def test_a_private_file_is_on_no_disk_and_gone_afterwards(python_has_them, monkeypatch):
    if not python_has_them:
        monkeypatch.delattr("os.memfd_create", raising=False)
    system = EpollIO()
    with system.private_file(b"secret" * 1000) as path:
        assert Path(path).read_bytes() == b"secret" * 1000
        assert "memfd" in str(Path(path).readlink())
    assert not Path(path).exists()


def test_an_inherited_descriptor_is_a_socket():
    system = EpollIO()
    ours, theirs = socket.socketpair()
    with ours:
        inherited = system.inherited(theirs.detach())
        ours.sendall(b"x")
        assert inherited.recv_into(memoryview(bytearray(4))) == 1
        inherited.close()


@pytest.fixture
def spliced():
    """A writer, the two sockets between which bytes are spliced, and a reader."""
    with ExitStack() as stack, socket.create_server(("127.0.0.1", 0)) as server:
        ends = []
        for _ in range(2):
            ends.append(stack.enter_context(socket.create_connection(server.getsockname(), 10)))
            ends.append(stack.enter_context(server.accept()[0]))
        ends[2].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        for end in ends[1:3]:
            end.settimeout(0.0)
        yield ends


def test_a_splice_returns_what_a_full_target_did_not_take(spliced):
    (writer, source, target, reader), system, content, rest = spliced, EpollIO(), b"", b""
    for _ in range(10_000):
        writer.sendall(chunk := os.urandom(20_000))
        content += chunk
        select.select([source], [], [], 10)
        count, rest = system.splice(source, target, 1 << 20)
        assert count == len(chunk)
        if rest:
            break
    target.close()
    with reader.makefile("rb") as received:
        assert rest
        assert received.read() + rest == content


def test_a_failed_splice_leaves_no_byte_for_another_connection(spliced):
    (writer, source, target, reader), system = spliced, EpollIO()
    writer.sendall(b"secret")
    select.select([source], [], [], 10)
    target.shutdown(socket.SHUT_WR)
    with pytest.raises(BrokenPipeError):
        system.splice(source, target, 99)
    reader.sendall(b"other")
    select.select([target], [], [], 10)
    assert system.splice(target, source, 99) == (5, b"")
    assert writer.recv(99) == b"other"

"""Cancelling a request whose socket comes from a library of green threads."""

import socket

import pytest

from lictor.client.http.connections import Cancellation, Cancelled


class Wrapper:
    """Like eventlet's socket, its class lacks the methods that it passes on."""

    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        return getattr(self._inner, name)


def test_a_wrapped_socket_is_shut_down():
    ours, theirs = socket.socketpair()
    cancellation = Cancellation()
    with ours, theirs, cancellation.interrupting(Wrapper(ours)):
        cancellation.cancel()
        assert theirs.recv(1, socket.MSG_DONTWAIT) == b""


def test_a_read_that_eventlet_ends_counts_as_cancelled():
    cancellation = Cancellation()

    def read():
        cancellation.cancel()
        raise EOFError

    with socket.socket() as ours, pytest.raises(Cancelled), cancellation.interrupting(ours):
        read()

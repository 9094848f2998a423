"""Makes sockets in the units' networks for the proxy, in a thread that nothing else delays."""

from __future__ import annotations

import os
import select
import socket
import threading
from contextlib import ExitStack
from typing import NamedTuple

import structlog

from lictor.connect.firewall.sources import MESH_DSCP
from lictor.connect.proxy.io.sockets import mark
from lictor.connect.proxy.io.supply import ARGUMENTS, MAX_BATCH, Kind

from .namespace import entered

log = structlog.get_logger("parent")


class _Supplied(NamedTuple):
    channel: socket.socket
    network: int
    user: int
    is_marked: bool


class SocketMaker:
    """Answers each :class:`~lictor.connect.proxy.io.supply.SocketSupply`. It trusts no request."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._supplied: dict[int, _Supplied] = {}
        threading.Thread(target=self._run, name="sockets", daemon=True).start()

    def open_channel(self, network: int, user: int, *, is_marked: bool) -> socket.socket:
        """A channel for sockets of ``user`` in ``network``. It works until its last copy closes.

        With ``is_marked``, the packets of its TCP sockets have the mark of the mesh.
        """
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._supplied[ours.fileno()] = _Supplied(ours, os.dup(network), user, is_marked)
        self._epoll.register(ours, select.EPOLLIN)
        return theirs

    def _run(self) -> None:
        while True:
            for descriptor, _ in self._epoll.poll():
                try:
                    self._answer(self._supplied[descriptor])
                except (OSError, ValueError) as error:  # the proxy gets no socket, and says so
                    log.debug("sockets not made", error=str(error))

    def _answer(self, supplied: _Supplied) -> None:
        with ExitStack() as stack:
            request, descriptors, _, _ = socket.recv_fds(supplied.channel, 2, 1)
            for descriptor in descriptors:
                stack.callback(os.close, descriptor)
            if not request:
                self._end(supplied)
                return
            (kind, count), (descriptor,) = request, descriptors
            reply = stack.enter_context(
                socket.fromfd(descriptor, socket.AF_UNIX, socket.SOCK_SEQPACKET)
            )
            reply.settimeout(0.0)
            arguments = ARGUMENTS[Kind(kind)]
            with entered(supplied.network, user=supplied.user):
                made = [
                    stack.enter_context(socket.socket(*arguments))
                    for _ in range(min(count, MAX_BATCH))
                ]
            for each in made if supplied.is_marked and kind in {Kind.TCP, Kind.TCP6} else ():
                mark(each, MESH_DSCP)
            socket.send_fds(reply, [b"+"], [each.fileno() for each in made])

    def _end(self, supplied: _Supplied) -> None:
        self._epoll.unregister(supplied.channel)
        del self._supplied[supplied.channel.fileno()]
        supplied.channel.close()
        os.close(supplied.network)

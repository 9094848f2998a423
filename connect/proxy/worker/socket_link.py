"""A worker's channel for listening sockets: it lends its own, and borrows those of others."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TypeAlias

from lictor.connect.proxy.handover import Borrow, Message, Sockets
from lictor.connect.proxy.io import packets
from lictor.connect.proxy.io.interfaces import READ, Listening, WorkerIO
from lictor.connect.proxy.io.sockets import adopt
from lictor.connect.proxycfg.snapshot import Address

Borrowed: TypeAlias = Callable[[list[Listening]], None]


class SocketLink:
    """The channel ``fd`` to the parent. ``own`` gives the sockets of a listener at an address."""

    def __init__(
        self, io: WorkerIO, fd: int, own: Callable[[str, str], Sequence[Listening]]
    ) -> None:
        self._io = io
        self._own = own
        self._channel = packets.inherited(fd)
        self._waiting: deque[tuple[str, Address, Borrowed]] = deque()
        """Only the first has been sent, so that the channel never fills."""
        self.is_open = True
        io.watch(self._channel, self._receive, READ)

    def borrow(self, name: str, address: Address, then: Borrowed) -> None:
        """Call ``then`` with this listener's sockets from another worker, or with none."""
        self._waiting.append((name, address, then))
        if len(self._waiting) == 1:
            self._ask()

    def _ask(self) -> None:
        name, address, _ = self._waiting[0]
        self._send(Borrow(name, str(address)))

    def _send(self, message: Message, sockets: Sequence[Listening] = ()) -> None:
        try:
            packets.send(self._channel, message, sockets)
        except OSError:
            self._close()

    def _receive(self, _: int) -> None:
        try:
            message, sockets = packets.receive(self._channel)
        except BlockingIOError:
            return
        except OSError:
            self._close()
            return
        if isinstance(message, Borrow):
            wanted = (message.listener, message.address)
            self._send(Sockets(*wanted), self._own(*wanted))
            return
        _name, address, then = self._waiting.popleft()
        if self._waiting:
            self._ask()
        then([adopt(each, address) for each in sockets])

    def _close(self) -> None:
        self.is_open = False
        self._io.forget(self._channel)
        self._channel.close()
        while self._waiting:
            self._waiting.popleft()[2]([])

"""Carries listening sockets from and to the workers of one proxy.

The parent keeps no copy, so a port is closed as soon as no worker serves it.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

from lictor.connect.proxy.handover import Borrow, Sockets, share_of
from lictor.connect.proxy.io.packets import close_all

from .channel import Channel, Reply, Request

WORKER_TIMEOUT: Final = 5.0
"""Seconds that a worker has to lend its sockets."""


class WorkerSockets:
    """``find`` gives the sockets for a worker whose address is in use."""

    def __init__(
        self, workers: int, find: Callable[[Borrow], Awaitable[list[socket.socket]]]
    ) -> None:
        self._workers = workers
        self._find = find
        self._channels: dict[int, Channel] = {}

    def connect(self, number: int) -> socket.socket:
        """The end of a new channel for worker ``number``. Raises OSError."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        if number in self._channels:
            self._channels[number].close()
        self._channels[number] = Channel(ours, partial(self._answer, number))
        return theirs

    async def lend(self, request: Borrow) -> list[socket.socket]:
        """Copies of all workers' sockets for a listener."""
        return await collect(borrow(it, request, WORKER_TIMEOUT) for it in self._channels.values())

    def close(self) -> None:
        """Close the channels."""
        while self._channels:
            self._channels.popitem()[1].close()

    async def _answer(self, number: int, request: Request) -> Reply:
        assert isinstance(request, Borrow), "a worker asks for nothing else"
        found = await self._find(request)
        share = list(share_of(found, number, self._workers))
        close_all(each for each in found if each not in share)
        return Sockets(request.listener, request.address), share


async def borrow(lender: Channel, request: Borrow, seconds: float) -> list[socket.socket]:
    """The sockets that ``lender`` has; none if it has ended or hangs."""
    try:
        return (await lender.ask(request, seconds))[1]
    except OSError:
        return []


async def collect(loans: Iterable[Awaitable[list[socket.socket]]]) -> list[socket.socket]:
    """One copy of each socket, in an order that is the same for every worker."""
    distinct: dict[int, socket.socket] = {}
    for sockets in await asyncio.gather(*loans):
        for each in sockets:
            if distinct.setdefault(os.fstat(each.fileno()).st_ino, each) is not each:
                each.close()
    return [distinct[inode] for inode in sorted(distinct)]

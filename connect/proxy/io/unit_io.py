"""The event loop of one unit in the node proxy. Its sockets belong to the unit's network.

A call between two units runs in the caller's loop, and changes the callee's state. So all loops of
a process share one clock, and a loop wakes when another gives it work.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from typing import override
from weakref import WeakSet

from lictor.connect.firewall.sources import PROBE_DSCP
from lictor.connect.proxycfg.snapshot import Address

from . import sockets
from .epoll import EpollTimer
from .interfaces import READ, Listening, Ready, Socket
from .nested import NestedIO, Scheduler
from .resolver import HostResolver
from .supply import SocketSupply


class UnitIO(NestedIO):
    """The loop of a unit. It owns ``supply``, and ``listeners``, to which the unit's rules lead.

    ``look_up`` resolves a host name in the unit's network.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        supply: SocketSupply,
        listeners: Sequence[socket.socket],
        look_up: Callable[[str], str],
    ) -> None:
        self._scheduler, self._supply, self.due = scheduler, supply, 0.0
        super().__init__()
        self._listeners = {
            _place(sockets.address_of(each.getsockname())): each for each in listeners
        }
        self._copies: WeakSet[Listening | Socket] = WeakSet()
        """The copies of ``listeners``. Every worker has one, and they share their queue."""
        self._is_accepting = True
        self.ipv6 = any(listener.family == socket.AF_INET6 for listener in listeners)
        self._new_socket, self._names = supply.tcp, HostResolver(look_up)

    @property  # type: ignore[explicit-override]  # mypy overlooks it if there is a setter
    @override
    def now(self) -> float:
        return self._scheduler.now

    @now.setter
    def now(self, now: float) -> None:
        self._scheduler.now = now

    @override
    def at(self, when: float, action: Callable[[], None]) -> EpollTimer:
        if when < self.due:
            self._scheduler.wake(self, when)
        return super().at(when, action)

    @override
    def last(self, action: Callable[[], None]) -> None:
        if self._scheduler.running is not self:
            self._scheduler.wake(self, 0.0)
        self._last.append(action)

    @override
    def check_free(self, address: Address) -> None:
        """Do nothing: only the unit's own programs compete for its ports."""

    @override
    def listen(self, address: Address, *, shared: bool) -> Listening:
        if (given := self._listeners.get(_place(address))) is None:
            return super().listen(address, shared=shared)
        listener = given.dup()
        listener.settimeout(0.0)
        self._copies.add(listener)
        return listener

    @override
    def watch(self, one: Socket | Listening, ready: Ready, mask: int) -> None:
        super().watch(one, ready, mask if self._is_accepting or one not in self._copies else 0)

    def set_accepting(self, is_accepting: bool) -> None:  # noqa: FBT001 - the value that is set
        """Take new connections at the unit's listeners, or leave them to the other workers."""
        if is_accepting != self._is_accepting:
            self._is_accepting = is_accepting
            for listener in self._copies:
                if self._watched.get(listener.fileno()) is listener:
                    self.change(listener, READ if is_accepting else 0)

    def start_probe(self, address: Address) -> Socket:
        """Begin a connection that a neighbor's kernel answers, and no program sees."""

        def marked(family: int) -> socket.socket:
            return sockets.mark(self._supply.tcp(family), PROBE_DSCP)

        return sockets.connect((address.host, address.port), new_socket=marked)[0]

    @override
    def close(self) -> None:
        super().close()
        self._supply.close()
        for listener in self._listeners.values():
            listener.close()


def _place(address: Address) -> tuple[str, int]:
    """A key that is equal for the wildcard addresses of both IP versions."""
    return ("" if address.host in {"0.0.0.0", "::"} else address.host), address.port  # noqa: S104

"""The event loops of several services in one process, nested in one epoll.

Each service has its own loop, so its sockets, timers and errors are its own, and the process
decides whose turn it is.

Invariants
    N1  Services that have work get equal CPU time, give or take one turn.
    N2  A service accepts connections only while it has fewer descriptors than remain free. So a
        flood takes at most half of them, and any number of floods leave some.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable
from math import inf
from typing import Final, override

from lictor.connect.proxycfg.snapshot import Address

from .epoll import MAX_EVENTS, EpollIO
from .interfaces import READ, Listening

MAX_TURN: Final = 0.01
"""Seconds. After a longer turn, as in a flood of handshakes, a service handles fewer events."""
MIN_EVENTS: Final = 4
QUANTUM: Final = 0.002
"""Seconds of CPU time by which a service may be ahead of another that has work."""


class NestedIO(EpollIO):
    """The loop of one service."""

    def __init__(self) -> None:
        super().__init__()
        self.max_events = MAX_EVENTS
        self.virtual_time = 0.0
        """The CPU time that it has used, as fair queuing counts it."""
        self.due = 0.0
        """When its first timer expires, as of its last turn."""
        self.descriptors = 0
        """How many it has or will need, as of its last turn."""
        self._claim: socket.socket | None = None

    def fileno(self) -> int:
        """A descriptor that is readable while the loop has events."""
        return self._epoll.fileno()

    def run_turn(self, connections: Callable[[], int]) -> None:
        """Run one iteration without waiting, and account for it."""
        self.turn(0.0, self.max_events)
        spent = time.monotonic() - self.now  # noqa: TID251 - a worker's only clock
        self.virtual_time += spent
        if spent > MAX_TURN:
            self.max_events = max(self.max_events // 2, MIN_EVENTS)
        elif self.max_events < MAX_EVENTS and spent < MAX_TURN / 2:
            self.max_events += 1
        self.due = self._timers[0][0] if self._timers else inf
        self.descriptors = max(len(self._watched), 2 * connections())

    @override
    def check_free(self, address: Address) -> None:
        """Also claim the port until :meth:`listen`.

        Two node proxies see a new registration at the same time, and both could find its port free.
        """
        claim = socket.socket(socket.AF_UNIX)
        try:
            if address.port:
                claim.bind(f"\0lictor port {address.port}")
            super().check_free(address)
        except OSError:
            claim.close()
            raise
        self._claim = claim

    @override
    def listen(self, address: Address, *, shared: bool) -> Listening:
        try:
            return super().listen(address, shared=shared)
        finally:
            if self._claim is not None:
                self._claim.close()
                self._claim = None

    def close(self) -> None:
        """Close the loop and the sockets that it watches."""
        for one in self._watched.values():
            one.close()
        self._epoll.close()


class Scheduler:
    """Runs nested loops by start-time fair queuing.

    ``on_control`` is called when the descriptor ``control`` is readable, and ``on_error`` with a
    loop and the exception that has ended it.
    """

    def __init__(
        self,
        control: int,
        on_control: Callable[[], None],
        on_error: Callable[[NestedIO, Exception], None],
    ) -> None:
        self._epoll = select.epoll()
        self._epoll.register(control, READ)
        self._control = control
        self._on_control = on_control
        self._on_error = on_error
        self._loops: dict[int, NestedIO] = {}
        self._connections: dict[NestedIO, Callable[[], int]] = {}
        self._files = 0
        self._descriptors = 0
        self._due = inf
        """No timer expires earlier."""
        self._virtual_time = 0.0
        self.now = time.monotonic()  # noqa: TID251 - likewise
        """The clock of loops that share one."""
        self.running: NestedIO | None = None

    def wake(self, loop: NestedIO, when: float) -> None:
        """Run ``loop`` at the time ``when``, because another loop has given it work."""
        loop.due = min(loop.due, when)
        self._due = min(self._due, when)

    def add(self, loop: NestedIO, connections: Callable[[], int]) -> None:
        """Run ``loop``, which has ``connections()`` connections."""
        self._epoll.register(loop.fileno(), READ)
        self._loops[loop.fileno()], self._connections[loop] = loop, connections
        self._files, self._due = loop.files, 0.0

    def remove(self, loop: NestedIO) -> None:
        """Stop running ``loop``, and close it."""
        self._epoll.unregister(loop.fileno())
        del self._loops[loop.fileno()], self._connections[loop]
        self._descriptors -= loop.descriptors
        loop.close()

    def forget_control(self) -> None:
        """Stop watching the control descriptor."""
        self._epoll.unregister(self._control)

    def turn(self) -> list[NestedIO]:
        """Wait for work, and run the loops whose turn it is; return those."""
        now = time.monotonic()  # noqa: TID251 - likewise
        timeout = -1.0 if self._due == inf else max(self._due - now, 0.0)
        ready = []
        for fd, _ in self._epoll.poll(timeout, MAX_EVENTS + len(self._loops)):
            if fd == self._control:
                self._on_control()
            else:
                ready.append(self._loops[fd])
        if self._due <= now:
            loops = self._loops.values()
            ready += [each for each in loops if each.due <= now and each not in ready]
            self._due = min((each.due for each in loops), default=inf)
        if len(ready) > 1:  # N1
            least = max(self._virtual_time, min(each.virtual_time for each in ready))
            ready = [each for each in ready if each.virtual_time <= least + QUANTUM]
            self._virtual_time = least
        elif ready and ready[0].virtual_time > self._virtual_time:
            self._virtual_time = ready[0].virtual_time
        for loop in ready:
            self._run(loop)
        return ready

    def _run(self, loop: NestedIO) -> None:
        loop.virtual_time = max(loop.virtual_time, self._virtual_time)  # idling earns no credit
        before, self.running = loop.descriptors, loop
        loop.files = self._files - self._descriptors - 3 * len(self._loops)  # N2
        try:
            loop.run_turn(self._connections[loop])
        except Exception as error:  # noqa: BLE001 - it ends only this service
            self._on_error(loop, error)
            return
        finally:
            self.running = None
        self._descriptors += loop.descriptors - before
        self._due = min(self._due, loop.due)

"""The real :class:`~.interfaces.WorkerIO`: a thin layer over epoll, sockets and the clock."""

from __future__ import annotations

import ctypes
import errno
import fcntl
import gc
import mmap
import os
import resource
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from heapq import heapify, heappop, heappush
from random import Random
from typing import Final, cast

from lictor.connect import keepalive
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.linux.memfd import memory_file

from . import sockets
from .interfaces import Listening, Ready, Socket
from .resolver import HostResolver
from .shared_memory import SharedMemory, size_of
from .splice import splice

MAX_PORT: Final = 65535
MAX_EVENTS: Final = 64
"""Events per poll. Without a limit, each call allocates space for a thousand."""
MAX_CANCELLED: Final = 1024
MAX_CHECKS: Final = 256
"""Sockets whose peers are checked in one loop iteration."""
RESET: Final = struct.pack("ii", 1, 0)
"""``SO_LINGER`` with a zero timeout: closing sends a reset."""


def look_up(host: str) -> str:
    """Resolve ``host``, preferring IPv4.

    Raises:
        OSError: it has no address.
    """
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    found.sort(key=lambda each: each[0] != socket.AF_INET)
    return str(found[0][4][0])


class EpollTimer:
    """A scheduled callback."""

    __slots__ = ("_owner", "action")

    def __init__(self, owner: EpollIO, action: Callable[[], None] | None) -> None:
        self._owner = owner
        self.action = action

    def cancel(self) -> None:
        """Cancel the callback."""
        if self.action is not None:
            self.action = None
            self._owner.cancelled += 1


class EpollIO:
    """The epoll event loop. Raises the process's open file limit to the maximum."""

    def __init__(self) -> None:
        _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
        self.files = sys.maxsize if hard_limit == resource.RLIM_INFINITY else hard_limit
        """The open file limit."""
        self.ipv6 = sockets.has_ipv6()
        self._epoll = select.epoll()
        self._ready: dict[int, Ready] = {}
        self._watched: dict[int, Socket | Listening] = {}
        self._left: set[int] = set()
        """Descriptors unregistered since the last poll; their numbers may have been reused."""
        self._timers: list[tuple[float, int, EpollTimer]] = []
        self._last: list[Callable[[], None]] = []
        self._made = 0
        self.cancelled = 0
        """Cancelled timers still in the heap."""
        self.caught: Callable[[Callable[..., object], Exception], None] = _raise
        """Gets a callback and the exception that it raised; raising here ends the loop."""
        self._names = HostResolver(look_up)
        self._new_socket: sockets.NewSocket = socket.socket
        self.now = time.monotonic()  # noqa: TID251 - a worker's only clock
        self.rng = Random(int.from_bytes(os.urandom(32), "big"))  # noqa: S311 - not for keys
        self._unchecked: list[Socket | Listening] = []
        self._check_peers()

    def wall(self) -> float:
        """Seconds since the Unix epoch."""
        return time.time()  # noqa: TID251 - likewise

    def hostname(self) -> str:
        """The name of this machine."""
        return socket.gethostname()

    def release_memory(self) -> None:
        """Return free memory to the operating system."""
        gc.collect()
        trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
        if trim is not None:  # only glibc retains that much
            trim(0)

    # -- readiness ---------------------------------------------------------------------------------

    def watch(self, one: Socket | Listening, ready: Ready, mask: int) -> None:
        """Call ``ready`` whenever ``one`` has an event in ``mask``."""
        fd = one.fileno()
        self._ready[fd] = ready
        self._watched[fd] = one
        self._epoll.register(fd, mask)

    def change(self, one: Socket | Listening, mask: int) -> None:
        """Change the event mask."""
        self._epoll.modify(one.fileno(), mask)

    def hand_over(self, one: Socket | Listening, ready: Ready) -> None:
        """Change the callback."""
        self._ready[one.fileno()] = ready

    def forget(self, one: Socket | Listening) -> None:
        """Stop watching ``one``."""
        fd = one.fileno()
        self._left.add(fd)
        del self._ready[fd], self._watched[fd]
        self._epoll.unregister(fd)

    def abandon(self, belongs: Callable[[object], bool]) -> None:
        """Cancel the callbacks that ``belongs`` selects, and reset their sockets."""
        for fd in [fd for fd, called in self._ready.items() if belongs(called)]:
            one = self._watched.pop(fd)
            del self._ready[fd]
            self._left.add(fd)
            with suppress(OSError):  # it may be closed already
                self._epoll.unregister(fd)
                self.reset(cast("Socket", one))
        self._last[:] = [action for action in self._last if not belongs(action)]
        for _, _, timer in self._timers:
            if timer.action is not None and belongs(timer.action):
                timer.cancel()

    def last(self, action: Callable[[], None]) -> None:
        """Call ``action`` at the end of this loop iteration."""
        self._last.append(action)

    def at(self, when: float, action: Callable[[], None]) -> EpollTimer:
        """Call ``action`` at time ``when``."""
        if self.cancelled > MAX_CANCELLED and self.cancelled > len(self._timers) // 2:
            self._timers = [entry for entry in self._timers if entry[2].action is not None]
            heapify(self._timers)
            self.cancelled = 0
        timer = EpollTimer(self, action)
        self._made += 1
        heappush(self._timers, (when, self._made, timer))
        return timer

    def turn(self, timeout: float = -1.0, max_events: int = MAX_EVENTS) -> None:
        """Run one loop iteration: wait for events or timers, and dispatch them.

        With a ``timeout`` of 0 it does not wait.
        """
        timers = self._timers
        while timers and timers[0][2].action is None:
            heappop(timers)
            self.cancelled -= 1
        if timeout and timers and (timeout := timers[0][0] - self.now) < 0.0:
            timeout = 0.0
        events = self._epoll.poll(timeout, max_events)
        self.now = time.monotonic()  # noqa: TID251 - likewise
        ready, left = self._ready, self._left
        left.clear()
        for fd, event in events:
            # skip a socket closed earlier in this iteration; a new socket with the same number
            # gets its own events in the next one
            if fd not in left and (callback := ready.get(fd)) is not None:
                try:
                    callback(event)
                except Exception as error:  # noqa: BLE001 - costs nothing unless there is one
                    self.caught(callback, error)
        self._finish_turn()
        if self._timers and self._timers[0][0] <= self.now:
            self._run_timers()
            self._finish_turn()

    def _finish_turn(self) -> None:
        """Run the end-of-iteration callbacks."""
        while self._last:
            action = self._last.pop(0)
            try:
                action()
            except Exception as error:  # noqa: BLE001 - likewise
                self.caught(action, error)

    def _run_timers(self) -> None:
        """Run the timers that are due."""
        while self._timers and self._timers[0][0] <= self.now:
            timer = heappop(self._timers)[2]
            if (action := timer.action) is None:
                self.cancelled -= 1
                continue
            timer.action = None
            try:
                action()
            except Exception as error:  # noqa: BLE001 - likewise
                self.caught(action, error)

    # -- sockets -----------------------------------------------------------------------------------

    def _check_peers(self) -> None:
        unchecked = self._unchecked or list(self._watched.values())
        self._unchecked = unchecked[MAX_CHECKS:]
        self.at(self.now + (0.001 if self._unchecked else keepalive.INTERVAL), self._check_peers)
        for one in unchecked[:MAX_CHECKS]:
            with suppress(OSError):  # a Unix socket, or closed since the listing
                keepalive.check(cast("socket.socket", one))

    def inherited(self, fd: int) -> Socket:
        """The socket inherited from the parent as ``fd``."""
        one = socket.socket(fileno=fd)
        one.settimeout(0.0)
        return one

    def listen(self, address: Address, *, shared: bool) -> Listening:
        """Listen at ``address``; if ``shared``, together with other workers."""
        return sockets.listen(address, shared=shared, new_socket=self._new_socket, ipv6=self.ipv6)

    def check_free(self, address: Address) -> None:
        """Check that nothing listens at ``address``."""
        with sockets.bound(address, shared=False) as one:
            one.close()

    def bound(self, listening: Socket | Listening) -> Address:
        """The bound address."""
        return sockets.address_of(cast("socket.socket", listening).getsockname())

    def accept(self, listening: Listening) -> Socket | None:
        """The next connection, or ``None``."""
        try:
            accepted, _ = cast("socket.socket", listening).accept()
        except BlockingIOError, ConnectionAbortedError:
            return None
        accepted.settimeout(0.0)
        return accepted

    def connect(self, address: Address, source: str = "") -> tuple[Socket, bool]:
        """Start connecting; also return whether it has already completed."""
        if address.path:
            return sockets.connect(address.path)
        if not 0 <= address.port <= MAX_PORT:  # a registration may have any number
            raise OSError(errno.EADDRNOTAVAIL, f"invalid port {address.port}")
        target = self._names.address_of(address.host, self.now), address.port
        return sockets.connect(
            target,
            source or address.source,
            is_marked=address.is_marked,
            new_socket=self._new_socket,
        )

    def peer(self, one: Socket) -> Address:
        """The peer's address; its host is empty for a Unix socket, or if the peer is gone."""
        try:
            return sockets.address_of(cast("socket.socket", one).getpeername())
        except OSError:
            return Address(host="", port=0)

    def original_destination(self, one: Socket) -> Address | None:
        """Where the peer connected before iptables redirected it; ``None`` if it was not."""
        return sockets.original_destination(cast("socket.socket", one))

    def peek(self, one: Socket, max_bytes: int = 1) -> bytes:
        """The next bytes, which stay unread; empty if there are none."""
        try:
            return cast("socket.socket", one).recv(max_bytes, socket.MSG_PEEK)
        except BlockingIOError:
            return b""

    def splice(self, source: Socket, target: Socket, max_bytes: int) -> tuple[int, bytes]:
        """Pass up to ``max_bytes`` on; return their number, and those that were not sent."""
        return splice(source.fileno(), target.fileno(), max_bytes)

    def failure(self, one: Socket) -> OSError | None:
        """The pending error of a socket."""
        code = cast("socket.socket", one).getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        return OSError(code, os.strerror(code)) if code else None

    def acknowledge(self, one: Socket) -> None:
        """Acknowledge the received bytes now."""
        with suppress(OSError):  # a Unix socket has no acknowledgements
            cast("socket.socket", one).setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def reset(self, one: Socket) -> None:
        """Close with a reset, so that the peer sees the stream as incomplete."""
        cast("socket.socket", one).setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        one.close()

    def private_file(self, content: bytes) -> AbstractContextManager[str]:
        """A path to ``content`` that only this process can open."""
        return private_file(content)


def _raise(_: object, error: Exception) -> None:
    raise error


@contextmanager
def private_file(content: bytes) -> Iterator[str]:
    """A path to an in-memory file with ``content`` that only this process can open."""
    fd = memory_file("leaf")
    try:
        rest = memoryview(content)
        while rest:
            rest = rest[os.write(fd, rest) :]
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def shared_memory(workers: int) -> int:
    """Create the shared memory for the counters of ``workers`` workers."""
    fd = memory_file("limits")
    os.ftruncate(fd, size_of(workers))
    return fd


def map_shared_memory(fd: int, own: int, workers: int) -> SharedMemory:
    """Map the shared memory ``fd`` for worker number ``own``."""

    @contextmanager
    def turn() -> Iterator[None]:
        fcntl.lockf(fd, fcntl.LOCK_EX)  # the kernel releases it if the holder dies
        try:
            yield
        finally:
            fcntl.lockf(fd, fcntl.LOCK_UN)

    return SharedMemory(memoryview(mmap.mmap(fd, size_of(workers))), own, workers, turn)

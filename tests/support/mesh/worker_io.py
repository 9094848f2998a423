"""A machine for a worker in which nothing is real: sockets in memory, time by hand."""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from random import Random

from lictor.connect.proxy.io import epoll
from lictor.connect.proxy.io.interfaces import BROKEN, HUNG_UP, READ, WRITE
from lictor.connect.proxycfg.snapshot import Address

CAPACITY = 64 * 1024
"""Bytes that fit on the way from one end to the other."""


class End:
    """One end of a connection in memory."""

    def __init__(self, number: int, capacity: int) -> None:
        self.number = number
        self.capacity = capacity
        self.other: End
        self.arrived = bytearray()
        self.other_ended = False
        """Whether the other end will send no more."""
        self.ended = False
        self.closed = False
        self.was_reset = False
        self.acknowledgements = 0
        """How often the other end has acknowledged without a delay."""

    def fileno(self) -> int:
        assert not self.closed, "a closed socket has no number"
        return self.number

    def recv(self, max_bytes: int) -> bytes:
        buffer = memoryview(bytearray(max_bytes))
        return bytes(buffer[: self.recv_into(buffer)])

    def recv_into(self, buffer: memoryview) -> int:
        assert not self.closed
        if not self.arrived:
            if self.was_reset:  # Linux hands out first what came before that
                raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
            if self.other_ended:
                return 0
            raise BlockingIOError
        count = min(len(buffer), len(self.arrived))
        buffer[:count] = self.arrived[:count]
        del self.arrived[:count]
        return count

    def send(self, content: bytes | memoryview) -> int:
        assert not self.closed
        if self.was_reset:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        if self.ended or self.other.closed:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        available = self.capacity - len(self.other.arrived)
        if available <= 0:
            raise BlockingIOError
        self.other.arrived += content[:available]
        return min(available, len(content))

    def sendmsg(self, chunks: list[bytes]) -> int:
        return self.send(b"".join(chunks))

    def shutdown(self, how: int) -> None:
        del how
        self.ended = True
        self.other.other_ended = True

    def close(self) -> None:
        self.closed = True
        self.ended = self.other.other_ended = True

    def reset(self) -> None:
        self.closed = True
        self.other.was_reset = True

    @property
    def state(self) -> int:
        state = 0
        if self.arrived or self.other_ended or self.was_reset:
            state |= READ
        if len(self.other.arrived) < self.capacity or self.was_reset:
            state |= WRITE
        if self.was_reset:
            state |= BROKEN
        if self.ended and self.other_ended:
            state |= HUNG_UP
        return state

    def read(self) -> bytes:
        """All that has arrived."""
        content, self.arrived = bytes(self.arrived), bytearray()
        return content


class Pending(End):
    """One end of a connection that is being made."""


class MemoryListener:
    """A listening socket."""

    def __init__(self, number: int, address: Address) -> None:
        self.number = number
        self.address = address
        self.waiting: deque[End] = deque()
        self.closed = False

    def fileno(self) -> int:
        return self.number

    def close(self) -> None:
        self.closed = True

    @property
    def state(self) -> int:
        return READ if self.waiting else 0


class Timer:
    def __init__(self, action: Callable[[], None]) -> None:
        self.action: Callable[[], None] | None = action

    def cancel(self) -> None:
        self.action = None


class MemoryIO:
    """An in-memory ``WorkerIO`` for one worker, and the network behind it."""

    def __init__(self, *, wall: float, capacity: int = CAPACITY) -> None:
        self.now = 0.0
        self.rng = Random(7)
        self.capacity = capacity
        self.exhausted = False
        """Whether no file can be opened."""
        self.files = 1 << 20
        """Sockets that may be open at a time."""
        self._open: list[End] = []
        self.tidied = 0
        """How often unused memory was returned."""
        self._wall = wall
        self._numbers = 100
        self.watched: dict[int, tuple[End | MemoryListener, Callable[[int], None], int]] = {}
        self._timers: list[tuple[float, int, Timer]] = []
        self._last: list[Callable[[], None]] = []
        self.listeners: dict[Address, MemoryListener] = {}
        self.outside: dict[Address, Callable[[End], None]] = {}
        """Remote listeners: each gets its end of a connection; ``None`` in its place is a
        host that never answers."""
        self.silent: set[Address] = set()
        self._failures: dict[int, OSError] = {}
        self.caught: Callable[[Callable[..., object], Exception], None]
        self.contains = False
        """Whether the worker receives exceptions, as from the real loop. Most tests want none."""

    def wall(self) -> float:
        return self._wall + self.now

    def release_memory(self) -> None:
        self.tidied += 1

    def jump(self, seconds: float) -> None:
        """Let it be so much later on the wall, and nothing happen."""
        self._wall += seconds

    # -- readiness --------------------------------------------------------------------------------

    def watch(self, one, ready, mask) -> None:
        assert one.number not in self.watched, "watched twice"
        self.watched[one.fileno()] = (one, ready, mask)

    def change(self, one, mask) -> None:
        _, ready, _ = self.watched[one.fileno()]
        self.watched[one.number] = (one, ready, mask)

    def hand_over(self, one, ready) -> None:
        _, _, mask = self.watched[one.fileno()]
        self.watched[one.number] = (one, ready, mask)

    def forget(self, one) -> None:
        del self.watched[one.fileno()]

    def last(self, action) -> None:
        self._last.append(action)

    def at(self, when, action) -> Timer:
        timer = Timer(action)
        self._timers.append((when, len(self._timers), timer))
        return timer

    def settle(self, limit: int = 5000) -> None:
        """Let everything happen that can happen now."""
        for _ in range(limit):
            events = []
            for number, (one, _, mask) in sorted(self.watched.items()):
                always = BROKEN | HUNG_UP if isinstance(one, End) else 0
                if happened := self._state(one) & (mask | always):
                    events.append((number, happened))
            if not events and not self._last:
                return
            for number, happened in events:
                if number in self.watched:
                    self._call(self.watched[number][1], happened)
            while self._last:
                self._call(self._last.pop(0))
        raise AssertionError(f"never settles: {events}")

    def _call(self, called, *args) -> None:
        try:
            called(*args)
        except Exception as error:
            if not self.contains:
                raise
            self.caught(called, error)

    def abandon(self, belongs) -> None:
        for number, (one, ready, _) in list(self.watched.items()):
            if belongs(ready):
                del self.watched[number]
                one.reset()
        self._last[:] = [action for action in self._last if not belongs(action)]
        for _, _, timer in self._timers:
            if timer.action is not None and belongs(timer.action):
                timer.cancel()

    def _state(self, one) -> int:
        if one.number in self._failures:
            return WRITE | BROKEN
        if isinstance(one, Pending):
            return 0
        return one.state

    def pass_time(self, seconds: float) -> None:
        """Let time pass, and everything that comes with it happen."""
        until = self.now + seconds
        while due := [entry for entry in self._timers if entry[0] <= until and entry[2].action]:
            when, _, timer = min(due, key=lambda entry: entry[:2])
            self.now = max(self.now, when)
            action, timer.action = timer.action, None
            assert action is not None
            self._call(action)
            self.settle()
        self._timers = [entry for entry in self._timers if entry[2].action]
        self.now = until
        self.settle()

    # -- sockets ----------------------------------------------------------------------------------

    def pair(self, kind: type[End] = End) -> tuple[End, End]:
        self._numbers += 2
        one, other = kind(self._numbers, self.capacity), End(self._numbers + 1, self.capacity)
        one.other, other.other = other, one
        return one, other

    def listen(self, address, *, shared) -> MemoryListener:
        del shared
        self.check_free(address)
        self._numbers += 2
        listener = self.listeners[address] = MemoryListener(self._numbers, address)
        return listener

    def check_free(self, address) -> None:
        if address in self.listeners and not self.listeners[address].closed:
            raise OSError(errno.EADDRINUSE, "Address already in use")

    def bound(self, listening) -> Address:
        return listening.address

    def accept(self, listening) -> End | None:
        if not listening.waiting:
            return None
        self._check_files()
        return self._opened(listening.waiting.popleft())

    def connect(self, address, source="") -> tuple[End, bool]:
        self._check_files()
        self.last_source = source
        if address in self.silent:
            return self._opened(self.pair(Pending)[0]), False
        ours, theirs = self.pair()
        self._opened(ours)
        if address in self.outside:
            self.outside[address](theirs)
        elif address in self.listeners and not self.listeners[address].closed:
            self.listeners[address].waiting.append(theirs)
        else:
            self._failures[ours.number] = ConnectionRefusedError(
                errno.ECONNREFUSED, "Connection refused"
            )
        return ours, False

    def _check_files(self) -> None:
        self._open = [one for one in self._open if not one.closed]
        if self.exhausted or len(self._open) >= self.files:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    def _opened(self, one: End) -> End:
        self._open.append(one)
        return one

    def peer(self, one) -> Address:
        return getattr(one, "peer", Address("127.0.0.1", 40000))

    def peek(self, one, max_bytes=1) -> bytes:
        return bytes(one.arrived[:max_bytes])

    def splice(self, source, target, max_bytes) -> tuple[int, bytes]:
        content, sent = b"", 0
        with suppress(BlockingIOError):
            content = source.recv(max_bytes)
            sent = target.send(content) if content else 0
        return len(content), content[sent:]

    def failure(self, one) -> OSError | None:
        if one.was_reset:
            return ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        return self._failures.pop(one.number, None)

    def acknowledge(self, one) -> None:
        one.other.acknowledgements += 1

    def reset(self, one) -> None:
        one.reset()

    def private_file(self, content: bytes) -> AbstractContextManager[str]:
        return epoll.private_file(content)

    def call(self, address: Address) -> End:
        """Connect to ``address``; return the client's end."""
        ours, theirs = self.pair()
        self.listeners[address].waiting.append(theirs)
        return ours

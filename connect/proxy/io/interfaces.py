"""The protocols for a worker's sockets, readiness events and time; ``epoll.py`` implements them.

A worker uses neither asyncio nor ``Runtime``: it only moves bytes between sockets, which takes
asyncio more than twice as long. Tests substitute a simulated implementation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from random import Random
from typing import Final, Protocol, TypeAlias

from lictor.connect.proxycfg.snapshot import Address

READ: Final = 0x001
"""Bytes, or the end of the stream, can be read. Source: epoll(7), ``EPOLLIN``."""
WRITE: Final = 0x004
"""``EPOLLOUT``."""
BROKEN: Final = 0x008
"""Always reported: the connection was reset. ``EPOLLERR``."""
HUNG_UP: Final = 0x010
"""Always reported: both directions are closed. ``EPOLLHUP``."""

Ready: TypeAlias = Callable[[int], None]
"""A readiness callback; gets the event mask."""


class Socket(Protocol):
    """A connected non-blocking socket."""

    def fileno(self) -> int:
        """The file descriptor."""

    def recv(self, max_bytes: int, /) -> bytes:
        """Read up to ``max_bytes``; empty at EOF."""

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read into ``buffer``; 0 at EOF."""

    def send(self, content: bytes | memoryview, /) -> int:
        """Write as much as fits, and return how much that was."""

    def sendmsg(self, chunks: Iterable[bytes], /) -> int:
        """Vectored :meth:`send`."""

    def shutdown(self, how: int, /) -> None:
        """Shut down one direction."""

    def close(self) -> None:
        """Close the socket."""


class Listening(Protocol):
    """A listening socket."""

    def fileno(self) -> int:
        """The file descriptor."""

    def close(self) -> None:
        """Stop listening."""


class Timer(Protocol):
    """A scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback."""


class Private(Protocol):
    """Provides process-private files."""

    def private_file(self, content: bytes) -> AbstractContextManager[str]:
        """A temporary in-memory path to ``content`` that only this process can open."""


class WorkerIO(Private, Protocol):
    """The event loop and operating system of one worker."""

    caught: Callable[[Callable[..., object], Exception], None]
    """Gets a callback and the exception that it raised; raising here ends the worker."""

    @property
    def now(self) -> float:
        """Monotonic seconds, as of when the loop last woke."""

    @property
    def rng(self) -> Random:
        """A random generator; not for keys."""

    @property
    def files(self) -> int:
        """The open file limit."""

    @property
    def ipv6(self) -> bool:
        """Whether IPv6 is switched on."""

    def wall(self) -> float:
        """Seconds since the Unix epoch."""

    def hostname(self) -> str:
        """The name of this machine."""

    def release_memory(self) -> None:
        """Return free memory to the operating system."""

    # -- readiness ---------------------------------------------------------------------------------

    def watch(self, socket: Socket | Listening, ready: Ready, mask: int) -> None:
        """Call ``ready`` whenever ``socket`` has an event in ``mask``."""

    def change(self, socket: Socket | Listening, mask: int) -> None:
        """Change the event mask of a watched socket."""

    def hand_over(self, socket: Socket | Listening, ready: Ready) -> None:
        """Change the callback of a watched socket."""

    def forget(self, socket: Socket | Listening) -> None:
        """Stop watching ``socket``; required before it is closed."""

    def abandon(self, belongs: Callable[[object], bool]) -> None:
        """Cancel the callbacks that ``belongs`` selects, and reset their sockets."""

    def last(self, action: Callable[[], None]) -> None:
        """Call ``action`` at the end of this loop iteration, after all events and timers."""

    def at(self, when: float, action: Callable[[], None]) -> Timer:
        """Call ``action`` at time ``when``."""

    # -- sockets -----------------------------------------------------------------------------------

    def listen(self, address: Address, *, shared: bool) -> Listening:
        """Listen at ``address``; if ``shared``, together with other workers.

        Raises:
            OSError: the address cannot be bound.
        """

    def check_free(self, address: Address) -> None:
        """Raise OSError if anything listens at ``address``, even with ``SO_REUSEPORT``."""

    def bound(self, listening: Socket | Listening) -> Address:
        """The bound address, with the actual port."""

    def accept(self, listening: Listening) -> Socket | None:
        """The next connection, or ``None``.

        Raises:
            OSError: one is waiting, but too many files are open.
        """

    def connect(self, address: Address, source: str = "") -> tuple[Socket, bool]:
        """Start connecting; also return whether it is done. If not, WRITE signals the result.

        ``source`` is the local IP address, if the kernel is not to choose it.

        Raises:
            OSError: the attempt failed immediately.
        """

    def peer(self, socket: Socket) -> Address:
        """The peer's address; its host is empty for a Unix socket, or if the peer is gone."""

    def original_destination(self, socket: Socket) -> Address | None:
        """Where the peer connected before iptables redirected it; ``None`` if it was not."""

    def peek(self, socket: Socket, max_bytes: int = 1) -> bytes:
        """The next bytes, which stay unread; empty if there are none. Raises OSError."""

    def splice(self, source: Socket, target: Socket, max_bytes: int) -> tuple[int, bytes]:
        """Pass up to ``max_bytes`` on; return their number, and those that ``target`` did not take.

        After 0, only a read tells whether there is nothing, EOF or urgent data. Raises OSError.
        """

    def failure(self, socket: Socket) -> OSError | None:
        """The pending error of a socket."""

    def acknowledge(self, socket: Socket) -> None:
        """Acknowledge the received bytes now. The kernel would wait up to 40 ms for a reply."""

    def reset(self, socket: Socket) -> None:
        """Close with a reset, so that the peer sees the stream as incomplete."""

"""The runtime interfaces: time, randomness, disk and network.

All code below the entry points gets these from a :class:`Runtime`, so it also runs in the seeded
simulation (``raft/simulation/world.py``). The network uses asyncio's protocol factories: an HTTP,
DNS or Raft server is an ``asyncio.Protocol`` that never sees a socket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random, SystemRandom
from typing import BinaryIO, Protocol, runtime_checkable

from .cache_budget import CacheBudget


class Clock(Protocol):
    """Time. Durations and instants are floats in seconds."""

    def now(self) -> float:
        """Monotonic time, for every deadline. Only differences are meaningful."""

    def wall(self) -> float:
        """Seconds since the Unix epoch, for display and certificates. May jump."""

    def spent(self) -> float:
        """CPU time that this process has used. Only differences are meaningful."""

    def is_crowded(self) -> bool:
        """Whether the host is CPU-saturated now: it has more runnable threads than processors."""

    def block(self, duration: float) -> None:
        """Block the thread for ``duration``; for use within :meth:`Disk.run_aside`."""

    async def sleep(self, duration: float) -> None:
        """Sleep for ``duration``."""

    async def wait(self, event: asyncio.Event, *, until: float | None) -> bool:
        """Wait for ``event``, at most ``until`` that instant if given; return whether it is set."""

    def timeout(self, duration: float, /) -> asyncio.Timeout:
        """A context that is cancelled after ``duration``, and then raises ``TimeoutError``."""

    def notify_jumps(self, event: asyncio.Event) -> AbstractContextManager[None]:
        """Set ``event`` within a second of each jump of the wall clock, while in the context.

        For loops that sleep until a wall time: after a jump their timer is wrong.
        """


class Listener(Protocol):
    """A socket that accepts connections or datagrams."""

    @property
    def address(self) -> tuple[str, int]:
        """The bound host and port, also if port 0 was requested."""

    async def close(self) -> None:
        """Stop accepting. Established connections are not touched."""


class BoundListener:
    """A :class:`Listener` at ``address`` that is closed by calling ``close``."""

    def __init__(self, address: tuple[str, int], close: Callable[[], None]) -> None:
        self.address = address
        self._close = close

    async def close(self) -> None:
        """Stop accepting."""
        self._close()


class Network(Protocol):
    """Streams and datagrams, as asyncio protocols and transports. Errors are ``OSError``."""

    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        """Accept streams on ``host:port`` (``port`` 0 picks a free one).

        A ``host`` that begins with a slash is the path of a Unix socket, with port 0. The socket
        file is removed when its listener is closed.
        """

    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Connect to ``host:port``.

        Raises:
            OSError: refused, unreachable, or ``timeout`` seconds passed (``TimeoutError``).
        """

    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        """Receive datagrams on ``host:port`` (``port`` 0 picks a free one).

        Several ``shared`` sockets may bind one address; the peers are distributed among them.
        """

    async def connect_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int
    ) -> tuple[asyncio.DatagramTransport, ProtocolT]:
        """A datagram endpoint whose peer is ``host:port``."""


@runtime_checkable
class Prompter(Protocol):
    """A datagram protocol with cached replies.

    A packet begins with a two-byte tag, which its reply repeats. A network may request the replies
    to a batch of packets, and passes the remaining packets to ``datagram_received``.
    """

    def replies(self, packets: Sequence[bytes]) -> Sequence[bytes | None]:
        """The cached reply to each of ``packets``, or ``None``; all without their tags."""


class Replacement(Protocol):
    """A temporary file that will replace another. Calls block."""

    def write(self, content: bytes) -> object:
        """Append ``content``."""

    def commit(self) -> None:
        """Sync the file, and rename it to its target."""

    def abandon(self) -> None:
        """Discard the file; the target is unchanged."""


class Disk(Protocol):
    """File access; errors are ``OSError``. Large or blocking work goes through :meth:`run`."""

    def read(self, path: Path) -> bytes:
        """The content of ``path``."""

    def write_atomic(self, path: Path, content: bytes, *, mode: int = 0o600) -> None:
        """Replace ``path`` by ``content``: temporary file, fsync, rename, fsync of the directory.

        Missing parent directories are made, 0700.
        """

    def read_start(self, path: Path, size: int) -> bytes:
        """The first ``size`` bytes of ``path``."""

    def replacing(self, path: Path, *, mode: int = 0o600) -> Replacement:
        """Begin to replace ``path``, piece by piece; for use within :meth:`run_aside`.

        Missing parent directories are made, 0700.
        """

    def names(self, directory: Path) -> list[str]:
        """Names in ``directory``, ascending; empty when there is no such directory."""

    def remove(self, path: Path) -> None:
        """Remove the file ``path``, if it exists."""

    def scratch(self, directory: Path | None) -> BinaryIO:
        """An anonymous temporary file, deleted when closed; for use within :meth:`run_aside`.

        It is on the disk of ``directory``, or else in the default temporary directory.
        """

    def free_bytes(self, path: Path) -> int:
        """Bytes that can still be written below ``path``."""

    def run[T](self, action: Callable[[], T]) -> asyncio.Future[T]:
        """Run ``action``, which blocks, on the storage thread; calls run in the order made."""

    async def run_aside[T](self, action: Callable[[], T]) -> T:
        """Run a long ``action`` on a second thread; calls run in the order made."""


class Offload(Protocol):
    """Runs long computations beside the event loop."""

    async def __call__[T](self, action: Callable[[Callable[[], None]], T], /) -> T:
        """The result of ``action``, which must not touch what the loop changes.

        It is given a function to call every few milliseconds. That lets the loop catch up, and
        raises ``CancelledError`` once the caller is cancelled.
        """


async def run_inline[T](action: Callable[[Callable[[], None]], T]) -> T:
    """An :class:`Offload` without threads, for simulations: computing takes no time."""
    return action(lambda: None)


async def _unresolved(host: str) -> Sequence[str]:
    return (host,)


@dataclass(frozen=True, slots=True)
class Runtime:
    """The clock, randomness, disk and network of a process."""

    clock: Clock
    rng: Random
    """Fast, but whoever sees its output can predict the rest. See ``secure_rng``."""
    disk: Disk
    network: Network
    offload: Offload = run_inline
    memory_limit: Callable[[], int] = lambda: 0
    """The bytes of memory that this process may use now; 0 if unknown. It reads a few files."""
    caches: CacheBudget = field(default_factory=CacheBudget, compare=False, repr=False)
    """The memory for caches."""
    secure_rng: Random = field(default_factory=SystemRandom, compare=False, repr=False)
    """For secrets, nonces and IDs that give access. Only a simulation seeds it."""
    resolve: Callable[[str], Awaitable[Sequence[str]]] = field(
        default=_unresolved, compare=False, repr=False
    )
    """All IP addresses of a host name; raises ``OSError``. The default returns the name itself."""
    listening: Callable[[set[int]], set[tuple[str, int]]] = field(
        default=lambda _: set(), compare=False, repr=False
    )
    """Where any process listens on these TCP ports. It blocks, and may raise ``OSError``."""


def uuid4(rng: Random) -> str:
    """A random UUID of version 4 in the usual text form, from ``rng``."""
    bits = rng.getrandbits(128)
    bits = bits & ~(0xF << 76) | 0x4 << 76
    bits = bits & ~(0x3 << 62) | 0x2 << 62
    text = f"{bits:032x}"
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


__all__ = [
    "Clock",
    "Disk",
    "Listener",
    "Network",
    "Prompter",
    "Replacement",
    "Runtime",
    "uuid4",
]

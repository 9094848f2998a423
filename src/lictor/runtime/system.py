"""The real runtime: the machine's clock, disk, network and randomness. Thin on purpose."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from random import Random
from threading import Thread
from typing import Any, BinaryIO, cast

from .directories import make_directory, sync_directory, sync_file
from .interfaces import BoundListener, Listener, Network, Runtime
from .linux.memory_limit import memory_limit
from .linux.tcp_table import local_addresses
from .offload import offload

JUMP = 1.0
"""Seconds by which the wall clock must move against the monotonic one; also the poll interval."""
KEEPALIVE_IDLE = 30
"""Seconds of silence after which the other end is asked whether it is there."""
KEEPALIVE_INTERVAL = 10
KEEPALIVE_PROBES = 3
LOAD = Path("/proc/loadavg")
LOOKUP_TIMEOUT = 10.0
MAX_PORT = 65535
UNACKNOWLEDGED = 5.0
"""``TCP_USER_TIMEOUT`` of outbound streams, in seconds.

Without it, the retransmission backoff would stall a stream for a minute after a minute's partition.
"""


class SystemClock:
    """The monotonic clock and the wall clock, bound directly: every request reads them."""

    now = staticmethod(time.monotonic)  # noqa: TID251 - the real clock
    wall = staticmethod(time.time)  # noqa: TID251 - the real clock
    spent = staticmethod(time.process_time)
    timeout = staticmethod(asyncio.timeout)

    def is_crowded(self) -> bool:
        """Whether there are more runnable threads than processors. Linux only: proc(5)."""
        try:
            runnable = int(LOAD.read_text().split()[3].partition("/")[0])
        except OSError, IndexError, ValueError:
            return False
        return runnable > (os.cpu_count() or 1)

    def block(self, duration: float) -> None:
        """Block this thread for ``duration``."""
        time.sleep(duration)

    async def sleep(self, duration: float) -> None:
        """Sleep for ``duration``."""
        await asyncio.sleep(duration)

    async def wait(self, event: asyncio.Event, *, until: float | None) -> bool:
        """Wait for ``event`` or the instant ``until``; return whether the event is set."""
        if until is None:
            await event.wait()
        elif not event.is_set():
            try:
                async with asyncio.timeout(max(0.0, until - self.now())):
                    await event.wait()
            except TimeoutError:
                return event.is_set()
        return event.is_set()

    @contextmanager
    def notify_jumps(self, event: asyncio.Event) -> Iterator[None]:
        """Set ``event`` after each jump of the wall clock, also that of a resumed machine."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def poll(known: float) -> None:
            nonlocal timer
            offset = self.wall() - self.now()
            if abs(offset - known) >= JUMP:
                known = offset
                event.set()
            timer = loop.call_later(JUMP, poll, known)

        timer = loop.call_later(JUMP, poll, self.wall() - self.now())
        try:
            yield
        finally:
            timer.cancel()


class _Worker:
    """One thread that runs jobs in order."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: Thread | None = None

    def run[T](self, action: Callable[[], T]) -> asyncio.Future[T]:
        if self._thread is None:
            self._thread = Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        loop = asyncio.get_running_loop()
        done: asyncio.Future[T] = loop.create_future()

        def job() -> None:
            try:
                result = action()
            except BaseException as error:  # noqa: BLE001 - it is raised where it is awaited
                _call_on(loop, _fail, done, error)
            else:
                _call_on(loop, _resolve, done, result)

        self._queue.put(job)
        return done

    def close(self) -> None:
        thread, self._thread = self._thread, None
        if thread is not None:
            self._queue.put(None)
            thread.join()

    def _work(self) -> None:
        while (job := self._queue.get()) is not None:
            job()


def _call_on(loop: asyncio.AbstractEventLoop, action: Callable[..., None], *arguments: Any) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(action, *arguments)


def _resolve[T](future: asyncio.Future[T], result: T) -> None:
    if not future.done():
        future.set_result(result)


def _fail[T](future: asyncio.Future[T], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)


class _Replacement:
    """A temporary file that replaces its target on commit."""

    def __init__(self, path: Path, mode: int) -> None:
        make_directory(path.parent)
        self._path = path
        self._partial = path.with_name(f"{path.name}.tmp")
        handle = os.open(self._partial, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, mode)
        self._stream = os.fdopen(handle, "wb")
        os.fchmod(handle, mode)

    def write(self, content: bytes) -> None:
        """Append ``content``."""
        self._stream.write(content)

    def commit(self) -> None:
        """Sync the file, and rename it to its target."""
        with self._stream:
            self._stream.flush()
            sync_file(self._stream.fileno())
        self._partial.replace(self._path)
        sync_directory(self._path.parent)

    def abandon(self) -> None:
        """Discard the file."""
        with suppress(OSError):  # the final flush may fail on a full disk
            self._stream.close()
        self._partial.unlink(missing_ok=True)


class SystemDisk:
    """The file system, with one storage thread and a second thread for long work."""

    def __init__(self) -> None:
        self._storage = _Worker("storage")
        self._aside = _Worker("storage-aside")

    def read(self, path: Path) -> bytes:
        """The content of ``path``."""
        return path.read_bytes()

    def write_atomic(self, path: Path, content: bytes, *, mode: int = 0o600) -> None:
        """Replace ``path`` by ``content``, durably."""
        file = _Replacement(path, mode)
        try:
            file.write(content)
            file.commit()
        except BaseException:
            file.abandon()
            raise

    def read_start(self, path: Path, size: int) -> bytes:
        """The first ``size`` bytes of ``path``."""
        with path.open("rb") as file:
            return file.read(size)

    def replacing(self, path: Path, *, mode: int = 0o600) -> _Replacement:
        """Begin to replace ``path``, piece by piece."""
        return _Replacement(path, mode)

    def names(self, directory: Path) -> list[str]:
        """Names in ``directory``, ascending; empty when there is no such directory."""
        try:
            return sorted(entry.name for entry in directory.iterdir())
        except FileNotFoundError:
            return []

    def remove(self, path: Path) -> None:
        """Remove the file ``path``, if it exists."""
        path.unlink(missing_ok=True)

    def scratch(self, directory: Path | None) -> BinaryIO:
        """An anonymous temporary file, deleted when closed."""
        import tempfile  # loads the compression libraries, which a proxy does not need

        return cast(BinaryIO, tempfile.TemporaryFile(dir=directory))

    def free_bytes(self, path: Path) -> int:
        """Bytes that can still be written below ``path``."""
        status = os.statvfs(path)
        return status.f_bavail * status.f_frsize

    def run[T](self, action: Callable[[], T]) -> asyncio.Future[T]:
        """Run ``action``, which blocks, on the storage thread; calls run in the order made."""
        return self._storage.run(action)

    async def run_aside[T](self, action: Callable[[], T]) -> T:
        """Run a long ``action`` on the second thread; calls run in the order made."""
        return await self._aside.run(action)

    def close(self) -> None:
        """Stop both threads after their queued work."""
        self._storage.close()
        self._aside.close()


def _stream_listener(server: asyncio.Server) -> Listener:
    name = server.sockets[0].getsockname()
    is_unix = isinstance(name, str)

    def close() -> None:
        server.close()  # wait_closed would wait for established connections, too
        if is_unix:
            Path(name).unlink(missing_ok=True)

    return BoundListener((name, 0) if is_unix else name[:2], close)


def _keep_alive(stream: socket.socket) -> None:
    """Enable TCP keepalive, so that streams to a vanished peer end."""
    if stream.family in {socket.AF_INET, socket.AF_INET6}:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        _set_tcp_option(stream, KEEPALIVE_IDLE, "TCP_KEEPIDLE", "TCP_KEEPALIVE")
        _set_tcp_option(stream, KEEPALIVE_INTERVAL, "TCP_KEEPINTVL")
        _set_tcp_option(stream, KEEPALIVE_PROBES, "TCP_KEEPCNT")


def _set_tcp_option(stream: socket.socket, value: int, *names: str) -> None:
    """Set the option by the first of ``names`` that this system has, if it has one."""
    for name in names:
        if hasattr(socket, name):
            stream.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
            return


class SystemNetwork:
    """Sockets, through the running event loop."""

    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        """Accept streams on ``host:port``, or at the path ``host``."""
        loop = asyncio.get_running_loop()
        if host.startswith("/"):
            return _stream_listener(await loop.create_unix_server(factory, host, backlog=backlog))
        server = await loop.create_server(factory, host, port, backlog=backlog, reuse_address=True)
        for listening in server.sockets:
            _keep_alive(listening)  # accepted sockets inherit it
        return _stream_listener(server)

    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Connect to ``host:port``."""
        if not 0 <= port <= MAX_PORT:  # uvloop would truncate it to 16 bits
            raise OSError(errno.EADDRNOTAVAIL, f"{port} is not a valid port")
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(timeout):
                transport, protocol = await loop.create_connection(factory, host, port)
        except ValueError as error:  # Python rejects an invalid name before the lookup
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from error
        stream = transport.get_extra_info("socket")
        if stream is None:  # uvloop's result for a stream that was lost at once
            raise ConnectionResetError(errno.ECONNRESET, "the connection was reset at once")
        # uvloop's stand-in would make a socket object for each option
        borrowed = socket.socket(stream.family, stream.type, stream.proto, stream.fileno())
        try:
            _keep_alive(borrowed)
            _set_tcp_option(borrowed, int(UNACKNOWLEDGED * 1e3), "TCP_USER_TIMEOUT")
        finally:
            borrowed.detach()
        return transport, protocol

    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        """Receive datagrams on ``host:port``."""
        loop = asyncio.get_running_loop()
        transport, protocol = await loop.create_datagram_endpoint(
            factory, local_addr=(host, port), reuse_port=shared or None
        )
        address = transport.get_extra_info("sockname")[:2]
        return BoundListener(address, transport.close), transport, protocol

    async def connect_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int
    ) -> tuple[asyncio.DatagramTransport, ProtocolT]:
        """A datagram endpoint whose peer is ``host:port``, or the Unix socket at path ``host``."""
        loop = asyncio.get_running_loop()
        if host.startswith("/"):
            local = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                local.connect(host)  # uvloop takes no path as remote_addr
                return await loop.create_datagram_endpoint(factory, sock=local)
            except BaseException:
                local.close()
                raise
        return await loop.create_datagram_endpoint(factory, remote_addr=(host, port))


async def _addresses_of(host: str) -> list[str]:
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT):
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except ValueError as error:  # Python rejects an invalid name before the lookup
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from error
    return list(dict.fromkeys(str(address[0]) for *_, address in found))


def system_runtime(*, batched_udp: bool = True) -> Runtime:
    """The real runtime. The rng is seeded by the kernel."""
    network: Network = SystemNetwork()
    if batched_udp:
        from .linux.udp_batch import BatchedNetwork  # loads ctypes

        network = BatchedNetwork(network)
    return Runtime(
        clock=SystemClock(),
        rng=Random(int.from_bytes(os.urandom(32), "big")),  # noqa: S311 - not for secrets
        disk=SystemDisk(),
        network=network,
        offload=partial(offload, now=SystemClock.now),
        memory_limit=memory_limit,
        resolve=_addresses_of,
        listening=lambda ports: set(local_addresses(ports)),
    )

"""A simulated world: hosts with clocks, disks and a network, in virtual time, from one seed.

Production code runs in it unchanged on a simulated :class:`~lictor.runtime.interfaces.Runtime`. One
seed gives one history, whose hash lets two runs be compared.

    with World(seed=1) as world:
        host = world.host("a")
        world.run(serve(host.runtime))
"""

from __future__ import annotations

import asyncio
import contextvars
import errno
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from io import BytesIO
from math import inf
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, BinaryIO, NamedTuple

from lictor.raft.errors import StorageError
from lictor.raft.storage.memory import PLENTY_BYTES, DiskImage, MemoryStorage
from lictor.runtime.interfaces import Runtime

from .event_loop import Stalled, VirtualLoop
from .links import Uplink
from .network import SimulatedNetwork, Wire

EPOCH = 1_767_225_600.0
"""The wall clock when a world begins: 2026-01-01, midnight UTC."""


class SimulatedClock:
    """A host's clock: ``rate`` seconds of it pass in one true second."""

    def __init__(self, loop: asyncio.AbstractEventLoop, *, skew: float, rate: float) -> None:
        self._loop = loop
        self.skew = skew
        self.rate = rate
        self._wall_error = 0.0
        self._on_jump: list[asyncio.Event] = []
        self.busy = 0.0
        """The CPU utilization that the host reports; it slows nothing down."""
        self.crowded = False
        """Whether the host reports CPU saturation."""

    def now(self) -> float:
        """Monotonic time of this host."""
        return self._loop.time() * self.rate + self.skew

    def wall(self) -> float:
        """This host's wall clock."""
        return EPOCH + self.now() + self._wall_error

    @property
    def wall_error(self) -> float:
        """An additional error of the wall clock in seconds; it may jump in both directions."""
        return self._wall_error

    @wall_error.setter
    def wall_error(self, seconds: float) -> None:
        self._wall_error = seconds
        for event in self._on_jump:
            event.set()

    def timeout(self, duration: float, /) -> asyncio.Timeout:
        """A context that is cancelled after ``duration`` of this host's time."""
        return asyncio.timeout(duration / self.rate)

    @contextmanager
    def notify_jumps(self, event: asyncio.Event) -> Iterator[None]:
        """Set ``event`` whenever ``wall_error`` is assigned."""
        self._on_jump.append(event)
        try:
            yield
        finally:
            self._on_jump.remove(event)

    def spent(self) -> float:
        """CPU time, according to ``busy``."""
        return self._loop.time() * self.busy

    def is_crowded(self) -> bool:
        """The value of ``crowded``."""
        return self.crowded

    def block(self, duration: float) -> None:
        """Advance only this clock by ``duration``: virtual time stops while a host computes."""
        self.skew += duration

    def drift(self, rate: float) -> None:
        """Run at ``rate`` from now on. Sleeps that have begun are not affected."""
        self.skew += self._loop.time() * (self.rate - rate)
        self.rate = rate

    async def sleep(self, duration: float) -> None:
        """Let ``duration`` pass on this clock."""
        await asyncio.sleep(duration / self.rate)

    async def wait(self, event: asyncio.Event, *, until: float | None) -> bool:
        """Wait for ``event`` or the instant ``until``; return whether the event is set."""
        if until is None:
            await event.wait()
        elif not event.is_set():
            try:
                async with asyncio.timeout(max(0.0, until - self.now()) / self.rate):
                    await event.wait()
            except TimeoutError:
                return event.is_set()
        return event.is_set()


class _Replacement:
    """A file that is invisible until it is committed."""

    def __init__(self, disk: SimulatedDisk, path: Path) -> None:
        self._disk = disk
        self._path = path
        self._content = bytearray()

    def write(self, content: bytes) -> None:
        """Append ``content``."""
        self._content += content

    def commit(self) -> None:
        """Replace the target file."""
        self._disk.write_atomic(self._path, bytes(self._content))

    def abandon(self) -> None:
        """Discard the content."""
        self._content.clear()


class DiskBackup(NamedTuple):
    """A copy of everything that is synced on a disk."""

    files: dict[Path, bytes]
    storages: dict[str, DiskImage]


class SimulatedDisk:
    """A host's disk. It survives crashes, which lose what was not synced.

    The writes of a :meth:`run` call are synced when it completes, after ``delay`` seconds.
    """

    def __init__(self, loop: VirtualLoop, rng: Random, note: Callable[..., None]) -> None:
        self._loop = loop
        self._rng = rng
        self._note = note
        self.delay = (0.0001, 0.001)
        """Minimum and maximum seconds that a sync takes."""
        self.capacity = PLENTY_BYTES
        self.failure: OSError | None = None
        """Raised by everything that writes, while it is set."""
        self.failing_syncs = 0
        """The number of coming syncs that fail, and lose their writes permanently.

        The next one succeeds: the kernel has dropped the pages.
        """
        self.has_descriptors = True
        """While false, no file can be opened. The Raft log is open already."""
        self._files: dict[Path, bytes] = {}
        self._storages: dict[str, MemoryStorage] = {}
        self._queue: deque[Callable[[], None]] = deque()
        self._busy = False
        self._incarnation = 0

    def storage(self, name: str = "raft") -> MemoryStorage:
        """The Raft storage called ``name`` on this disk."""
        if name not in self._storages:
            self._storages[name] = MemoryStorage(
                autosync=False, inline=False, check_space=self._check, check_open=self._check_open
            )
        return self._storages[name]

    def backup(self) -> DiskBackup:
        """A copy for :meth:`restore`."""
        images = {name: storage.image() for name, storage in self._storages.items()}
        return DiskBackup(dict(self._files), images)

    def restore(self, backup: DiskBackup | None) -> None:
        """Replace everything by ``backup``, or by nothing. No process may be using the disk."""
        files, images = backup or DiskBackup({}, {})
        self._files = dict(files)
        self._storages = {}
        for name, image in images.items():
            self.storage(name).replace(image)

    def fill(self, *, free: int = 0) -> None:
        """Fill the disk until only ``free`` bytes are left."""
        self.capacity = self.used_bytes + free

    @property
    def used_bytes(self) -> int:
        """Bytes that files and storages take."""
        files = sum(map(len, self._files.values()))
        return files + sum(storage.size_bytes for storage in self._storages.values())

    def _check(self, size: int) -> int:
        """The free bytes after a write of ``size`` bytes.

        Raises:
            OSError: the disk fails, or there is no space for ``size`` bytes.
        """
        if self.capacity == PLENTY_BYTES and self.failure is None:
            return PLENTY_BYTES
        if size and self.failure is not None:
            raise self.failure
        free = self.capacity - self.used_bytes
        if size > free:
            raise OSError(28, "no space left on the disk")
        return free - size

    def _check_open(self) -> None:
        if not self.has_descriptors:
            raise OSError(errno.EMFILE, "too many open files")

    def read(self, path: Path) -> bytes:
        """The content of ``path``."""
        self._check_open()
        if path not in self._files:
            raise FileNotFoundError(2, "no such file", str(path))
        return self._files[path]

    def write_atomic(self, path: Path, content: bytes, *, mode: int = 0o600) -> None:
        """Replace ``path`` by ``content``."""
        del mode
        self._check_open()
        self._check(max(1, len(content)))  # the old one stays until the new one is whole
        self._files[path] = bytes(content)

    def read_start(self, path: Path, size: int) -> bytes:
        """The first ``size`` bytes of ``path``."""
        return self.read(path)[:size]

    def replacing(self, path: Path, *, mode: int = 0o600) -> _Replacement:
        """Begin to replace ``path``, piece by piece."""
        del mode
        self._check_open()
        return _Replacement(self, path)

    def scratch(self, directory: Path | None) -> BinaryIO:
        """A new file without a name."""
        del directory
        self._check_open()
        return BytesIO()

    def names(self, directory: Path) -> list[str]:
        """Names in ``directory``, ascending; empty when there is no such directory."""
        self._check_open()
        depth = len(directory.parts)
        return sorted({path.parts[depth] for path in self._files if directory in path.parents})

    def remove(self, path: Path) -> None:
        """Remove the file ``path``; one that is not there is fine."""
        self._files.pop(path, None)

    def free_bytes(self, path: Path) -> int:
        """Bytes that can still be written."""
        del path
        return self._check(0)

    def run[T](self, action: Callable[[], T]) -> asyncio.Future[T]:
        """Run ``action``; calls run in the order made, and are synced when they complete."""
        done: asyncio.Future[T] = self._loop.create_future()
        self._queue.append(lambda: self._start(action, done))
        self._next()
        return done

    async def run_aside[T](self, action: Callable[[], T]) -> T:
        """Run ``action`` concurrently with :meth:`run`."""
        await asyncio.sleep(self._rng.uniform(*self.delay))
        return action()

    def _next(self) -> None:
        if self._queue and not self._busy:
            self._busy = True
            self._queue.popleft()()

    def _start[T](self, action: Callable[[], T], done: asyncio.Future[T]) -> None:
        error: BaseException | None = None
        result: T | None = None
        try:
            result = action()
        except Exception as raised:  # noqa: BLE001 - it is raised where it is awaited
            error = raised
        incarnation = self._incarnation

        def finish() -> None:
            if incarnation != self._incarnation:
                return  # the host crashed before the sync
            failed = self._sync() or error
            self._busy = False
            if not done.done():
                if failed is not None:
                    done.set_exception(failed)
                else:
                    done.set_result(result)  # type: ignore[arg-type]  # T may include None
            self._next()

        self._loop.call_later(self._rng.uniform(*self.delay), finish)

    def _sync(self) -> StorageError | None:
        """Sync the pending writes; return the error if that fails."""
        for name, storage in self._storages.items():
            if not storage.pending:
                continue
            if self.failing_syncs > 0:
                self.failing_syncs -= 1
                self._note("failed sync", name, storage.pending)
                storage.drop()
                return StorageError("input/output error")
            self._note("sync", name, storage.pending)
            storage.sync()
        return None

    def crash(self) -> None:
        """Lose the unsynced writes, except a random prefix."""
        self._incarnation += 1
        self._queue.clear()
        self._busy = False
        self.has_descriptors = True
        for storage in self._storages.values():
            storage.crash(keep=self._rng.randint(0, storage.pending))


class Host:
    """One machine. Its disk and clock outlive its crashes."""

    def __init__(self, world: World, name: str, address: str, *, skew: float, rate: float) -> None:
        self._world = world
        self.name = name
        self.address = address
        self.clock = SimulatedClock(world.loop, skew=skew, rate=rate)
        self.disk = SimulatedDisk(world.loop, world.child_rng(f"disk {name}"), world.note)
        self.starts = 0
        """How often it was started; the owner of what runs on it is (name, starts)."""
        self.network: SimulatedNetwork
        self._runtime: Runtime
        self._start()

    @property
    def runtime(self) -> Runtime:
        """The runtime of a process on this host, valid until the host crashes."""
        return self._runtime

    @property
    def _context(self) -> contextvars.Context:
        return self.network.context

    def _start(self) -> None:
        self.starts += 1
        world = self._world
        context = contextvars.Context()
        context.run(world.loop.owner.set, (self.name, self.starts))
        self.network = SimulatedNetwork(world.wire, self.address, context, world.resolve)
        rng = world.child_rng(f"host {self.name} {self.starts}")
        self._runtime = Runtime(
            clock=self.clock,
            rng=rng,
            secure_rng=rng,
            disk=self.disk,
            network=self.network,
            resolve=world.addresses_of,
        )

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run ``work`` on this host; what it starts belongs to the host and dies with it."""
        return self._world.loop.create_task(work, context=self._context.copy())

    @property
    def is_paused(self) -> bool:
        """Whether its processes are paused."""
        return self._owner in self._world.loop.held

    @property
    def _owner(self) -> tuple[str, int]:
        return self.name, self.starts

    def pause(self) -> None:
        """Stop its processes (SIGSTOP). Time goes on, and what arrives waits in the kernel."""
        self._world.note("pause", self.name)
        self._world.loop.hold(self._owner)
        self.network.hold()

    def resume(self) -> None:
        """Resume its processes (SIGCONT), beginning with what was buffered."""
        self._world.note("resume", self.name)
        self._world.loop.release(self._owner)
        self.network.release()

    def exhaust_descriptors(self) -> None:
        """Fail to open files and sockets (EMFILE) until :meth:`release_descriptors` or a crash."""
        self._world.note("no descriptors", self.name)
        self.disk.has_descriptors = False
        self.network.exhaust_descriptors()

    def release_descriptors(self) -> None:
        """Let files and sockets be opened again."""
        self._world.note("descriptors", self.name)
        self.disk.has_descriptors = True
        self.network.release_descriptors()

    def crash(self) -> None:
        """Cut the power. The host restarts at once, idle and with its old disk."""
        world = self._world
        world.note("crash", self.name)
        owner = self._owner
        self.network.die()
        self.disk.crash()
        world.loop.release(owner)  # so that they see their cancellation
        for whose, task in list(world.loop.tasks.values()):
            if whose == owner:
                task.add_done_callback(_forget)
                task.cancel()
        self._start()


def _forget(task: asyncio.Task[Any]) -> None:
    """Discard the outcome of a crashed host's task."""
    if not task.cancelled():
        task.exception()


class World:
    """A simulation: its hosts, network and virtual time. Use it as a context manager."""

    def __init__(
        self,
        seed: int = 0,
        *,
        latency: tuple[float, float] = (0.0002, 0.002),
        loss: float = 0.0,
        duplication: float = 0.0,
        reordering: float = 0.0,
    ) -> None:
        self.seed = seed
        self.rng = Random(seed)  # noqa: S311 - the point is that it repeats
        self.loop = VirtualLoop()
        self.hosts: dict[str, Host] = {}
        self.aliases: dict[str, list[str]] = {}
        """Names that stand for several hosts, with the names of those."""
        self._addresses = 0
        self._events = 0
        self._hash = sha256()
        self.trace: deque[tuple[Any, ...]] = deque(maxlen=1_000)
        """The latest events, as (time, what, details...)."""
        self.wire = Wire(self.loop, self.child_rng("wire"), self.note, latency=latency, loss=loss)
        self.wire.duplication = duplication
        self.wire.reordering = reordering

    def __enter__(self) -> World:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    @property
    def now(self) -> float:
        """True time, in seconds since the world began."""
        return self.loop.time()

    @property
    def events(self) -> int:
        """The number of events so far."""
        return self._events

    @property
    def digest(self) -> str:
        """A hash of everything that has happened. Two runs of one seed agree on it."""
        return f"{self._events}:{self._hash.hexdigest()}"

    def host(self, name: str, *, skew: float = 0.0, rate: float = 1.0) -> Host:
        """The host called ``name``, made on first use. Clocks differ by ``skew`` and ``rate``."""
        if name not in self.hosts:
            self.hosts[name] = Host(self, name, self._new_address(), skew=skew, rate=rate)
        return self.hosts[name]

    def _new_address(self) -> str:
        self._addresses += 1
        return f"10.0.{self._addresses // 250}.{self._addresses % 250}"

    def readdress(self, host: Host | str, address: str = "", *, late: float = 0.0) -> str:
        """Give ``host`` a free ``address``, by default a new one; return its former address.

        Its processes keep running, and its cut links stay cut. For the first ``late`` seconds, the
        address carries no traffic.

        Raises:
            ValueError: a host has that address.
        """
        host, wire, new = self._host(host), self.wire, address or self._new_address()
        if new in wire.networks:
            raise ValueError(f"a host has the address {new}")
        self.note("readdress", host.name, new, late)
        old, host.address = host.address, new
        host.network.readdress(new)
        wire.cut = {(new if a == old else a, new if b == old else b) for a, b in wire.cut}
        if old in wire.uplinks:
            wire.uplinks[new] = wire.uplinks.pop(old)
        if late:
            wire.unrouted.add(new)
            self.loop.call_later(late, wire.unrouted.discard, new, context=wire.context)
        return old

    def run[T](self, work: Coroutine[Any, Any, T], *, limit: float = 3_600.0) -> T:
        """Let time pass until ``work`` is done, for at most ``limit`` seconds of virtual time.

        Raises:
            TimeoutError: it was not done by then.
            Stalled: nothing was left to happen.
        """

        async def limited() -> T:
            async with asyncio.timeout(limit):
                return await work

        return self.loop.run_until_complete(limited())

    def crash(self, host: Host | str) -> None:
        """Cut the power of ``host``: unsynced writes and all its tasks are lost."""
        self._host(host).crash()

    def vanish(self, host: Host | str) -> None:
        """Crash ``host`` so that no reset arrives. It is unreachable until :meth:`heal`."""
        self.partition([host])
        self.crash(host)

    def limit(self, *hosts: Host | str, rate: float = inf, loss: float = 0.0) -> None:
        """Let each of ``hosts`` send ``rate`` bytes a second in all, and lose some of its packets.

        A lost packet stalls its stream. With the defaults, the limits are lifted.
        """
        for host in map(self._host, hosts):
            self.note("limit", host.name, rate, loss)
            self.wire.uplinks.pop(host.address, None)
            if loss or rate < inf:
                self.wire.uplinks[host.address] = Uplink(self.wire.rng, rate=rate, loss=loss)

    def pause(self, host: Host | str) -> None:
        """Pause the processes of ``host`` (SIGSTOP)."""
        self._host(host).pause()

    def resume(self, host: Host | str) -> None:
        """Resume the processes of ``host`` (SIGCONT)."""
        self._host(host).resume()

    def partition(self, *groups: Iterable[Host | str]) -> None:
        """Partition the network into ``groups``. Hosts in none of them form one more group."""
        named = [[self._host(each) for each in group] for group in groups]
        rest = [host for host in self.hosts.values() if not any(host in each for each in named)]
        for one in [*named, rest]:
            for other in self.hosts.values():
                if other not in one:
                    for host in one:
                        self.cut(host, other)

    def cut(self, source: Host | str, target: Host | str) -> None:
        """Cut the link from ``source`` to ``target``; the other direction stays open."""
        way = (self._host(source).address, self._host(target).address)
        self.note("cut", *way)
        self.wire.cut.add(way)

    def heal(self) -> None:
        """Restore all links."""
        self.note("heal")
        self.wire.heal(list(self.wire.cut))

    def note(self, *what: Any) -> None:
        """Record that something happened."""
        event = (round(self.loop.time(), 9), *what)
        self._events += 1
        self._hash.update(repr(event).encode())
        self.trace.append(event)

    def child_rng(self, name: str) -> Random:
        """A separate rng for ``name``, so that one user's draws do not shift another's."""
        return Random(f"{self.seed} {name}")  # noqa: S311 - the point is that it repeats

    def resolve(self, host: str) -> str:
        """The address of the host called ``host``; an address resolves to itself."""
        return self.hosts[host].address if host in self.hosts else host

    async def addresses_of(self, host: str) -> list[str]:
        """The addresses of the hosts that an alias stands for, or the address of one host."""
        return [self.resolve(each) for each in self.aliases.get(host, [host])]

    def close(self) -> None:
        """End every task, and the loop."""
        for host in self.hosts.values():
            if host.is_paused:
                host.resume()
        tasks = [task for _, task in self.loop.tasks.values()]
        for task in tasks:
            task.add_done_callback(_forget)
            task.cancel()
        if tasks:
            self.loop.run_until_complete(asyncio.wait(tasks, timeout=60.0))
        self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        self.loop.close()

    def _host(self, host: Host | str) -> Host:
        return self.hosts[host] if isinstance(host, str) else host


__all__ = ["Host", "SimulatedClock", "SimulatedDisk", "SimulatedNetwork", "Stalled", "World"]

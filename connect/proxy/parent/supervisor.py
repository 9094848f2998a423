"""Supervises a proxy's workers: distributes snapshots and restarts workers that die."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol, override

import structlog

from lictor.connect.intentions.flows import Flows
from lictor.connect.proxy import ipc
from lictor.connect.proxy.access_log import Access
from lictor.connect.proxy.endpoint_updates import update_between
from lictor.connect.proxy.route_counts import WorkerRoutes
from lictor.connect.proxy.stats import Aggregator, Report, Tally, merge
from lictor.connect.proxycfg.snapshot import Address, Snapshot
from lictor.connect.traffic.paths import PathCounters
from lictor.connect.traffic.tap import Tap, TapBatch
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.interfaces import Clock

from .snapshot_trim import fit
from .span_exporter import SpanExporter

MIN_BACKOFF: Final = 0.1
MAX_BACKOFF: Final = 10.0
"""Maximum restart backoff in seconds; it doubles while replacements keep dying."""
HEALTHY_AFTER: Final = 30.0
"""Seconds of uptime after which a worker counts as healthy."""
REPORT_TIMEOUT: Final = 1.0
"""Seconds for a worker to report its metrics."""
MAX_UNSENT: Final = 64 << 20
"""Bytes buffered for a worker that is not reading, before it is replaced."""
MAX_MISSED_HEARTBEATS: Final = 3
"""Consecutive missed heartbeats before a worker is replaced."""
MAX_STARTING: Final = 12
"""Heartbeat intervals allowed before a worker's first message."""

log = structlog.get_logger("proxy")


class Process(Protocol):
    """A worker's process."""

    @property
    def pid(self) -> int:
        """The process id."""

    async def wait(self) -> int:
        """Wait for the process to exit, and return its exit code."""

    def kill(self) -> None:
        """Kill the process."""


class Start(Protocol):
    """Starts a worker."""

    async def __call__(
        self, talk: asyncio.Protocol, *, number: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        """Start worker ``number``, connected to ``talk``, replacing any earlier one.

        Raises:
            OSError: it cannot be started.
        """


class _WorkerLink(asyncio.Protocol):
    """The IPC connection to one worker."""

    def __init__(self, on_message: Callable[[ipc.FromWorker], None]) -> None:
        self._frames = ipc.Frames()
        self._on_message = on_message
        self._transport: asyncio.BaseTransport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    @override
    def data_received(self, data: bytes) -> None:
        try:
            for body in self._frames.feed(data):
                self._on_message(ipc.decode_from_worker(body))
        except ipc.BadFrame as error:
            log.warning("worker sent an invalid ipc.frame", error=str(error))
            assert self._transport is not None
            self._transport.close()  # it drains then, and is replaced


class Supervisor:
    """Runs ``size`` workers. ``log_access`` receives their access log entries."""

    def __init__(
        self,
        start: Start,
        clock: Clock,
        size: int,
        log_access: Callable[[Access], None],
    ) -> None:
        self._start = start
        self._clock = clock
        self.size = size
        self._log_access = log_access
        self._aggregator = Aggregator()
        self._lines: dict[int, asyncio.WriteTransport] = {}
        self._processes: dict[int, Process] = {}
        self._responsive: set[int] = set()
        """Workers that sent a message since the last liveness check."""
        self._configured: dict[int, ipc.Configured] = {}
        self._counted: dict[int, asyncio.Event] = {}
        self._collected: dict[int, asyncio.Event] = {}
        self._tapped: list[TapBatch] = []
        """Workers send these only on request or as they exit, which bounds the list."""
        self.unreached: dict[int, tuple[tuple[str, int, str], ...]] = {}
        """By worker, as of its last report."""
        self.routes = WorkerRoutes()
        self.paths = PathCounters()
        """Up to date after :meth:`report`."""
        self._snapshot: Snapshot | None = None
        self._snapshot_frame = b""
        """The frame with that whole snapshot; empty until one is needed."""
        self._omitted = ""
        """What was trimmed from it."""
        self._leaving = False
        self._inbound_drained: dict[int, asyncio.Event] | None = None
        """By worker; ``None`` until :meth:`drain_inbound`."""
        self._tally = Tally()
        self.spans = SpanExporter(clock, self._tally)
        """Gets the workers' spans. The caller configures and runs it."""
        self.flows = Flows()
        """All workers' flows that were not reported yet."""
        self.on_key_miss: Callable[[str], None] = lambda _: None
        """Gets the name of a JWT provider whose keys may be outdated."""
        self.on_lookup: Callable[[Address], None] = lambda _: None
        """Gets an address whose calls wait for :meth:`locate`."""
        self.restarts = 0
        """How many times a worker was replaced."""
        self.max_backoff = MAX_BACKOFF
        self.on_configured: Callable[[], None] = lambda: None
        """Called after a worker has applied a snapshot."""
        self._group: asyncio.TaskGroup | None = None

    def publish(self, snapshot: Snapshot) -> None:
        """Send ``snapshot`` to every worker; if only endpoints have changed, only those."""
        before, self._snapshot, self._snapshot_frame = self._snapshot, snapshot, b""
        encoded = b""
        # a trimmed snapshot is no base for changes
        if before and not self._omitted and (update := update_between(before, snapshot)):
            with suppress(ipc.BadFrame):  # too large; the whole one is trimmed
                encoded = ipc.frame(update)
        encoded = encoded or self._whole_frame(snapshot)
        for number in tuple(self._lines):
            self._send(number, encoded)

    def locate(self, address: Address, *, is_outside: bool) -> None:
        """Let the calls to ``address`` go on, with the snapshot that was last published."""
        for number in tuple(self._lines):
            self._send(number, ipc.frame(ipc.Located(address, is_outside)))

    def _whole_frame(self, snapshot: Snapshot) -> bytes:
        if not self._snapshot_frame:
            self._snapshot_frame, omitted = fit(snapshot)
            if omitted and not self._omitted:  # log once, not on every endpoint change
                log.error("snapshot is too large", lack=omitted)
            self._omitted = omitted
        return self._snapshot_frame

    @property
    def configured(self) -> dict[int, ipc.Configured]:
        """Each worker's acknowledgement of its latest snapshot."""
        return dict(self._configured)

    @property
    def ready(self) -> bool:
        """Whether every worker serves every listener."""
        if self._leaving or self._inbound_drained is not None or len(self._configured) < self.size:
            return False
        return not any(each.failing or each.is_opening for each in self._configured.values())

    async def report(self, timeout: float = REPORT_TIMEOUT) -> Report:
        """The summed metrics; a worker that does not respond contributes its last report."""
        await self._request(ipc.StatsRequest(), self._counted, timeout)
        return merge((self._aggregator.total(), self._tally.report()))

    async def collect_taps(self, taps: tuple[Tap, ...]) -> list[TapBatch]:
        """What the workers' taps have matched; they collect for ``taps`` from now on.

        The records of a worker that responds late are returned by the next call.
        """
        await self._request(ipc.CollectTaps(taps), self._collected, REPORT_TIMEOUT)
        batches, self._tapped = self._tapped, []
        return batches

    async def _request(
        self, message: ipc.ToWorker, replied: dict[int, asyncio.Event], timeout: float
    ) -> None:
        """Send ``message`` to every worker, and wait for their replies or the timeout."""
        waiting = []
        for number in tuple(self._lines):
            if number not in replied or replied[number].is_set():  # or another caller waits for it
                replied[number] = asyncio.Event()
            waiting.append(replied[number])
            self._send(number, ipc.frame(message))
        until = self._clock.now() + timeout
        for event in waiting:
            await self._clock.wait(event, until=until)

    async def run(self) -> None:
        """Run the workers until :meth:`drain` was called and they have exited."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            for number in range(self.size):
                group.create_task(self._keep(number))

    def add_worker(self) -> None:
        """Run one more worker from now on."""
        self.size += 1
        if self._group is not None and not self._leaving:
            self._group.create_task(self._keep(self.size - 1))

    async def drain_inbound(self) -> None:
        """Close the inbound listeners, and wait until no worker has an inbound connection.

        Those that outlast the drain timeout are reset. The upstreams stay open.
        """
        if self._inbound_drained is None:
            self._inbound_drained = {number: asyncio.Event() for number in self._lines}
            for number in tuple(self._lines):
                self._send(number, ipc.frame(ipc.DrainInbound()))
        if self._snapshot is not None:
            until = self._clock.now() + self._snapshot.bounds.drain_timeout + REPORT_TIMEOUT
            for event in self._inbound_drained.values():
                await self._clock.wait(event, until=until)

    def drain(self, timeout: float | None = None) -> None:
        """Make every worker drain and exit, within ``timeout`` seconds or the drain timeout."""
        self._leaving = True
        for number in tuple(self._lines):
            self._send(number, ipc.frame(ipc.Drain(timeout)))

    def retire(self, timeout: float) -> None:
        """Make every worker stop accepting, and exit once it is idle or after ``timeout``."""
        self._leaving = True
        self._inbound_drained = self._inbound_drained or {}
        for number in tuple(self._lines):
            self._send(number, ipc.frame(ipc.Retire(timeout)))

    def _on_inbound_drained(self, number: int) -> None:
        if self._inbound_drained and number in self._inbound_drained:
            self._inbound_drained[number].set()

    # -- one worker --------------------------------------------------------------------------------

    async def _keep(self, number: int) -> None:
        early_exits = 0
        while not self._leaving:
            began = self._clock.now()
            try:
                code = await self._live(number)
            except OSError as error:
                log.warning("worker failed to start", worker=number, error=str(error))
            else:
                if self._leaving:
                    return
                log.error("worker ended", worker=number, code=code)
            self.restarts += 1
            settled = self._clock.now() - began > HEALTHY_AFTER
            early_exits = 0 if settled else early_exits + 1
            await self._clock.sleep(backoff_delay(early_exits, MIN_BACKOFF, self.max_backoff))

    async def _live(self, number: int) -> int:
        """Run one process until it exits."""
        talk = _WorkerLink(lambda message: self._on_message(number, message))
        process, line = await self._start(talk, number=number)
        log.debug("worker started", worker=number, pid=process.pid)
        self._lines[number], self._processes[number] = line, process
        try:
            if self._inbound_drained is not None:  # first, or it would open the public listener
                self._send(number, ipc.frame(ipc.DrainInbound()))
            if self._snapshot is not None:
                self._send(number, self._whole_frame(self._snapshot))
            if self._leaving:
                self._send(number, ipc.frame(ipc.Drain()))
            async with asyncio.TaskGroup() as group:
                watching = group.create_task(self._watch(number, process))
                code = await process.wait()
                watching.cancel()
            return code
        finally:
            self._lines.pop(number, None)
            self._processes.pop(number, None)
            self._configured.pop(number, None)
            self._aggregator.retire(number)
            self.routes.retire(number, has_crashed=not self._leaving)
            self._on_inbound_drained(number)
            for replied in (self._counted, self._collected):
                if number in replied:
                    replied.pop(number).set()
            line.close()
            process.kill()

    async def _watch(self, number: int, process: Process) -> None:
        """Kill ``process`` if it stops sending heartbeats: it hangs or was stopped.

        This counts missed checks, not elapsed time, since the parent may have been stopped too.
        """
        self._responsive.discard(number)
        silent = MAX_MISSED_HEARTBEATS - MAX_STARTING
        while silent < MAX_MISSED_HEARTBEATS:
            await self._clock.sleep(ipc.HEARTBEAT_INTERVAL)
            silent = 0 if number in self._responsive else silent + 1
            self._responsive.discard(number)
            if self._leaving:
                return  # while draining, the shutdown timeout applies
        log.error("worker missed heartbeats; its connections are lost", worker=number)
        process.kill()

    def _send(self, number: int, encoded: bytes) -> None:
        line = self._lines[number]
        if line.get_write_buffer_size() > MAX_UNSENT:
            log.error("worker stopped reading; its connections are lost", worker=number)
            self._processes[number].kill()
            return
        line.write(encoded)

    def _on_message(self, number: int, message: ipc.FromWorker) -> None:
        self._responsive.add(number)
        if isinstance(message, ipc.AccessEntry | ipc.SpanEnded | ipc.FlowReport):
            self._on_traffic(message)
        elif isinstance(message, ipc.EndpointResult):
            for other in self._lines.keys() - {number}:
                self._send(other, ipc.frame(message))
        elif isinstance(message, ipc.InboundDrained):
            self._on_inbound_drained(number)
        elif isinstance(message, ipc.KeyMiss):
            self.on_key_miss(message.provider)
        elif isinstance(message, ipc.Lookup):
            self.on_lookup(message.address)
        elif isinstance(message, ipc.FaultReport):
            log.error(
                "unexpected error", worker=number, error=message.error, exception=message.traceback
            )
        elif isinstance(message, ipc.StatsReport | ipc.TapRecords | ipc.TapsCollected):
            self._on_reply(number, message)
        else:
            self._log_listeners(message)
            self._configured[number] = message
            self.on_configured()

    def _on_traffic(self, message: ipc.AccessEntry | ipc.SpanEnded | ipc.FlowReport) -> None:
        if isinstance(message, ipc.AccessEntry):
            self._log_access(message.access)
        elif isinstance(message, ipc.SpanEnded):
            self.spans.add(message.span)
        else:
            for flow in message.flows:
                self.flows.add(flow)

    def _on_reply(
        self, number: int, reply: ipc.StatsReport | ipc.TapRecords | ipc.TapsCollected
    ) -> None:
        if isinstance(reply, ipc.StatsReport):
            self._aggregator.post(number, reply.report)
            self.routes.post(number, reply.routes)
            self.paths.add(reply.paths)
            self.unreached[number] = reply.unreached
            if number in self._counted:
                self._counted[number].set()
        elif isinstance(reply, ipc.TapRecords):
            self._tapped.append(reply.batch)
        elif number in self._collected:
            self._collected[number].set()

    def _log_listeners(self, configured: ipc.Configured) -> None:
        """Log listener changes that no other worker has reported."""
        known = self._configured.values()
        for name, address in configured.listening.items():
            if all(each.listening.get(name) != address for each in known):
                log.info("listening", service=name, address=str(address))
        for name, why in configured.failing.items():
            if all(each.failing.get(name) != why for each in known):
                log.error("cannot serve", service=name, error=why)

"""Sends the spans of a proxy's workers to an OTLP/HTTP collector, in batches.

Invariants
    E1  At most :data:`MAX_QUEUED` spans wait, and one batch is in flight.
    E2  Each span that leaves is counted once: as exported, dropped or failed.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib.util import find_spec
from typing import Final

import structlog

from lictor.connect.discovery.tracing import BATCH, EXPORT_TIMEOUT, INTERVAL, UNSAMPLED, Tracing
from lictor.connect.proxy.stats import SPANS, Tally
from lictor.connect.proxy.tracing import Span
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.runtime.http_client import open_response, read_prefix
from lictor.runtime.imports import preload
from lictor.runtime.interfaces import Clock

MAX_QUEUED: Final = 2048
RETRY_DELAYS: Final = (1.0, 4.0)
RETRYABLE: Final = frozenset({429, 502, 503, 504})
"""Source: the OTLP specification, Retryable Response Codes."""
FLUSH_TIMEOUT: Final = 2.0
"""Seconds that a stopping proxy gives its last spans."""
MAX_RESPONSE: Final = 16 * 1024
NEEDS_EXTRA: Final = (
    "Tracing has no effect until you run pip install '.[tracing]' in Lictor's source folder,"
    " and restart the proxy"
)

log = structlog.get_logger("proxy")


async def post(settings: Tracing, body: bytes) -> tuple[int, bytes]:
    """The status and body of the collector's response to ``body``. Raises OSError."""
    tls = None
    if settings.ca_file:  # read each time, so that it can be replaced
        try:
            tls = await asyncio.to_thread(ssl.create_default_context, cafile=settings.ca_file)
        except OSError as error:
            raise OSError(f"Tracing.CAFile {settings.ca_file}: {error}") from error
    headers = (("Content-Type", "application/json"), UNSAMPLED)
    async with open_response(
        "POST", settings.url, timeout=EXPORT_TIMEOUT, tls=tls, headers=headers, data=body
    ) as response:
        return response.status, await read_prefix(response, MAX_RESPONSE)


def has_extra() -> bool:
    """Whether the extra ``tracing`` is installed."""
    return bool(find_spec("opentelemetry") and find_spec("opentelemetry.proto_json"))


class SpanExporter:
    """The queue of one proxy. It counts its spans in ``tally``."""

    def __init__(
        self,
        clock: Clock,
        tally: Tally,
        send: Callable[[Tracing, bytes], Awaitable[tuple[int, bytes]]] = post,
    ) -> None:
        self._clock = clock
        self._tally = tally
        self._send = send
        self._queue: deque[Span] = deque()
        self._has_spans = asyncio.Event()
        self._is_due = asyncio.Event()
        self._is_idle = asyncio.Event()
        self._is_idle.set()
        self._resource: dict[str, str] = {}
        self._is_failing = False
        self._is_stopping = False
        self.settings: Tracing | None = None
        """Those in effect; ``None`` while the workers must not trace."""
        self.unsupported: tuple[str, ...] = ()

    def configure(self, snapshot: Snapshot) -> None:
        """Follow the ``Tracing`` of ``snapshot``."""
        lacks_extra = snapshot.tracing is not None and not (self.settings or has_extra())
        if lacks_extra and not self.unsupported:
            log.warning("tracing not applied", error=NEEDS_EXTRA)
        self.unsupported = (NEEDS_EXTRA,) if lacks_extra else ()
        self.settings = None if lacks_extra else snapshot.tracing
        self._resource = {
            "service.name": snapshot.service,
            "service.instance.id": snapshot.proxy_id,
            "lictor.datacenter": snapshot.datacenter,
        }

    def add(self, span: Span) -> None:
        """Queue ``span``, in place of the oldest if the queue is full: E1."""
        if len(self._queue) >= MAX_QUEUED:
            self._queue.popleft()
            self._count("dropped", 1)
        self._queue.append(span)
        self._is_idle.clear()
        self._has_spans.set()
        if len(self._queue) >= BATCH:
            self._is_due.set()

    async def run(self) -> None:
        """Export until cancelled."""
        queue = self._queue
        while True:
            await self._has_spans.wait()
            if len(queue) < BATCH and not self._is_stopping:
                self._is_due.clear()
                await self._clock.wait(self._is_due, until=self._clock.now() + INTERVAL)
            batch = [queue.popleft() for _ in range(min(BATCH, len(queue)))]
            try:
                await self._export(batch)
            except Exception as error:  # noqa: BLE001 - a broken library must not end the proxy
                self._on_result(0, len(batch), repr(error))
            if not queue:
                self._has_spans.clear()
                self._is_idle.set()

    async def flush(self) -> None:
        """Let :meth:`run` export what is left, for at most :data:`FLUSH_TIMEOUT`."""
        self._is_stopping = True
        self._is_due.set()
        if self._is_idle.is_set():
            return
        try:
            with suppress(Exception):  # the export has the same error, and logs it
                for module in (f"{__package__}.otlp", "aiohttp"):  # seconds, on a busy host
                    await preload(module)
            await self._clock.wait(self._is_idle, until=self._clock.now() + FLUSH_TIMEOUT)
        finally:
            if not self._is_idle.is_set():
                log.warning("the last spans were not exported in time")

    async def _export(self, batch: list[Span]) -> None:
        await preload(f"{__package__}.otlp")
        from . import otlp

        body, error = otlp.encode(self._resource, batch), ""
        for delay in (0.0, *RETRY_DELAYS):
            await self._clock.sleep(delay)
            if self.settings is None:
                self._count("dropped", len(batch))
                return
            try:
                status, response = await self._send(self.settings, body)
            except OSError as failure:
                error = str(failure)
                continue
            if 200 <= status < 300:
                rejected = min(otlp.rejected_spans(response), len(batch))
                self._on_result(len(batch) - rejected, rejected, "the collector rejected spans")
                return
            error = f"the collector answered with status {status}"
            if status not in RETRYABLE:
                break
        self._on_result(0, len(batch), error)

    def _on_result(self, exported: int, failed: int, error: str) -> None:
        """Count a batch, and log if exports have begun to fail or have recovered."""
        self._count("exported", exported)
        self._count("failed", failed)
        if failed and not self._is_failing:
            log.warning("span export failed", error=error)
        elif self._is_failing and not failed:
            log.info("span export recovered")
        self._is_failing = bool(failed)

    def _count(self, outcome: str, spans: int) -> None:
        self._tally.count(SPANS, outcome, by=spans)

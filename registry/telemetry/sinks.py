"""Pushes metrics to the configured statsd, DogStatsD and statsite sinks.

Every ten seconds each sink gets the gauge values, the counter deltas and a sample of each timer's
values. Consul sends each event as it happens; the sums are the same.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import structlog

from lictor.runtime.interfaces import Runtime

from .collector import Sample
from .distribution import Distribution

log = structlog.get_logger("telemetry")

INTERVAL: Final = 10.0
"""Seconds. Source: Consul, the interval of its metrics."""

CONNECT_TIMEOUT: Final = 5.0
"""Seconds to connect to statsite."""

PACKET: Final = 1400
"""Bytes in a datagram at most, as Consul has it."""

MAX_TIMINGS: Final = 100
"""Values of one timer in an interval. If it has more, these are sent with a sample rate."""

STATSD_PORT: Final = 8125

_SEPARATORS: Final = re.compile(r"[\s:|@#,]")


class Sink(NamedTuple):
    """The address and protocol of one sink."""

    host: str
    """A host, or the path of a Unix socket."""
    port: int
    stream: bool = False
    """Over TCP."""
    tags: tuple[str, ...] | None = None
    """Tags for every line; ``None`` if the sink has no tags, and labels go into the name."""

    @classmethod
    def at(cls, address: str, *, stream: bool = False, tags: Sequence[str] | None = None) -> Sink:
        """Parse ``host``, ``host:port``, ``[v6]:port`` or, with ``tags``, ``unix:///path``.

        Raises:
            ValueError: the port or the path is invalid.
        """
        named = None if tags is None else tuple(tags)
        scheme, _, path = address.partition("://")
        if named is not None and scheme in ("unix", "unixgram"):
            if not path.startswith("/") or "\0" in path:
                raise ValueError(f"{address}: the socket needs an absolute path")
            return cls(path, 0, tags=named)
        host, colon, port = address.rpartition(":")
        if not colon or port.endswith("]"):
            host, port = address, str(STATSD_PORT)
        if not (port.isascii() and port.isdigit() and 0 < int(port) < 65_536):
            raise ValueError(f"{address}: invalid port")
        return cls(host.strip("[]"), int(port), stream=stream, tags=named)

    def line(self, one: Sample) -> str:
        """The statsd line for ``one``."""
        kind = "c" if one.cumulative else "g"
        if one.rate is not None:
            kind = "ms" if one.rate == 1 else f"ms|@{one.rate:.9f}"
        if self.tags is None:
            name = ".".join((one.name, *one.labels.values()))
            return f"{_SEPARATORS.sub('_', name)}:{one.value:f}|{kind}"
        tags = (
            *self.tags,
            *(f"{key}:{_SEPARATORS.sub('_', value)}" for key, value in one.labels.items()),
        )
        line = f"{_SEPARATORS.sub('_', one.name)}:{one.value:.15g}|{kind}"
        return f"{line}|#{','.join(tags)}" if tags else line


def packets(lines: Iterable[str]) -> Iterator[bytes]:
    """``lines`` in as few datagrams as they fit in."""
    packet = b""
    for line in lines:
        more = f"{line}\n".encode()
        if packet and len(packet) + len(more) > PACKET:
            yield packet
            packet = b""
        packet += more
    if packet:
        yield packet


class CounterDeltas:
    """Converts cumulative counters to deltas since the previous call."""

    def __init__(self) -> None:
        self._previous: Mapping[tuple[str, tuple[str, ...]], Sample] = {}

    def since(self, measured: Iterable[Sample]) -> list[Sample]:
        """``measured`` with deltas in place of totals; unchanged counters are omitted."""
        found: list[Sample] = []
        counts: dict[tuple[str, tuple[str, ...]], Sample] = {}
        for one in measured:
            if not one.cumulative:
                found.append(one)
                continue
            key = one.name, tuple(one.labels.values())
            counts[key] = one
            before = self._previous.get(key) or Sample(one.name, 0.0)
            grown = one.value - before.value
            if one.buckets is not None:
                added = Distribution(one.buckets, before.buckets or {}, grown)
                sent = added.spread(MAX_TIMINGS)
                found += (
                    Sample(one.name, it, one.labels, rate=len(sent) / added.times) for it in sent
                )
            elif grown:
                found.append(one._replace(value=grown))
        self._previous = counts
        return found


async def push_metrics(
    sinks: Sequence[Sink], measured: Callable[[], Iterable[Sample]], runtime: Runtime
) -> None:
    """Push metrics to ``sinks`` until cancelled. An unreachable sink misses that interval."""
    growth = CounterDeltas()
    silent: set[Sink] = set()
    while True:
        await runtime.clock.sleep(INTERVAL)
        try:
            found = growth.since(measured())
        except OSError as error:  # process statistics are read from files, which may hit the limit
            log.warning("metrics collection failed", error=str(error))
            continue
        for sink in sinks:
            try:
                await _send(sink, [sink.line(one) for one in found], runtime)
            except (OSError, UnicodeError) as error:  # an invalid host name raises UnicodeError
                if sink not in silent:
                    log.warning(
                        "metrics push failed", to=f"{sink.host}:{sink.port}", error=str(error)
                    )
                silent.add(sink)
            else:
                silent.discard(sink)


async def _send(sink: Sink, lines: list[str], runtime: Runtime) -> None:
    network = runtime.network
    if sink.stream:
        stream, _ = await network.connect_stream(
            asyncio.Protocol, sink.host, sink.port, timeout=CONNECT_TIMEOUT
        )
        stream.write("".join(f"{line}\n" for line in lines).encode())
        stream.close()
        return
    datagrams, _ = await network.connect_datagrams(asyncio.DatagramProtocol, sink.host, sink.port)
    for packet in packets(lines):
        datagrams.sendto(packet)
    datagrams.close()

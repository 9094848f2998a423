"""W3C trace context and sampling in a worker. Pure, given an rng.

The parent process exports the spans, so a worker loads no tracing library and never waits for a
collector.

Source: W3C Trace Context, sections 3.2 and 4.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

TRACEPARENT: Final = "traceparent"
TRACESTATE: Final = "tracestate"
SAMPLED: Final = 0x01
KNOWN_FLAGS: Final = 0x03
"""``sampled`` and ``random-trace-id``."""
MAX_STATE: Final = 512
"""Characters of a ``tracestate`` in a span. A longer one is only forwarded."""

_PARENT: Final = re.compile(
    r"(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(-.*)?"
)

_Headers = tuple[tuple[str, str], ...]


class SpanContext(msgspec.Struct, frozen=True, array_like=True):
    """The place of a span in its trace. The IDs are hexadecimal."""

    trace_id: str
    span_id: str
    flags: int
    parent_id: str = ""
    """Empty if the trace begins with this span."""
    state: str = ""

    def injected(self, headers: _Headers) -> _Headers:
        """``headers`` with this span as the parent. A new trace inherits no ``tracestate``."""
        replaced = (TRACEPARENT,) if self.parent_id else (TRACEPARENT, TRACESTATE)
        others = [field for field in headers if field[0].lower() not in replaced]
        return (*others, (TRACEPARENT, f"00-{self.trace_id}-{self.span_id}-{self.flags:02x}"))


class Span(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A sampled request that has ended."""

    context: SpanContext
    name: str
    is_server: bool
    start: float
    """A Unix time."""
    duration: float
    is_error: bool
    attributes: dict[str, str | int]


class Tracer:
    """Begins the spans of one worker."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.percent: float | None = None
        """The share of new traces that are sampled; ``None`` while tracing is off."""
        self.export: Callable[[Span], None] = lambda _: None

    def begin(self, headers: _Headers) -> SpanContext:
        """The span of a request: the child of a valid ``traceparent``, or else a new root."""
        assert self.percent is not None
        rng = self._rng
        span_id = f"{rng.getrandbits(64) or 1:016x}"
        parents = _values(headers, TRACEPARENT)
        if len(parents) == 1 and (found := _PARENT.fullmatch(parents[0])):
            version, trace_id, parent_id, flags, rest = found.groups()
            if version != "00" or rest is None:  # a later version may have more fields
                state = ",".join(_values(headers, TRACESTATE))
                if len(state) > MAX_STATE or not state.isascii():
                    state = ""
                known = int(flags, 16) & KNOWN_FLAGS
                return SpanContext(trace_id, span_id, known, parent_id, state)
        decision = SAMPLED if rng.random() * 100 < self.percent else 0
        return SpanContext(f"{rng.getrandbits(128) or 1:032x}", span_id, decision)


def trace_id_of(headers: _Headers) -> str:
    """The trace ID in a valid ``traceparent``; empty if there is none."""
    found = _PARENT.fullmatch(",".join(_values(headers, TRACEPARENT)))
    return found[2] if found else ""


def _values(headers: _Headers, name: str) -> list[str]:
    return [value.strip(" \t") for key, value in headers if key.lower() == name]

"""Taps: the record of a request, the filter, and the buffer in which a proxy collects matches.

Pure. A proxy counts every request that matches a tap, whether or not it keeps the record. The
reader subtracts the records that arrive from that count, so a later loss is known exactly.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from lictor.connect.records import Record

MAX_TEXT: Final = 256
"""Characters per field; longer text is truncated with an ellipsis."""
DEFAULT_RATE: Final = 100
MAX_RATE: Final = 500
"""Records per second and tap."""
MAX_PROXY_TAPS: Final = 16
"""Taps that one proxy feeds at a time."""
LEASE: Final = 15.0
"""Seconds for which the leader and a proxy keep a tap that is not renewed."""
FEED_PATH: Final = "/v1/lictor/proxies/taps"
TAPPED_HEADER: Final = "X-Lictor-Tapped"
"""In the response to a proxy's report, if a tap is waiting for that proxy."""
CALLER_LEFT: Final = "the caller gave up"
"""The reason of a request whose caller closed its connection before the response ended."""

_MAX_NUMBER: Final = 2**40
_STATUS: Final = re.compile(r"[1-5]([0-9][0-9]|xx)")
_QUERY: Final = re.compile(r"[?#]")
_PARAMETERS: Final = re.compile(r"(;|%3[bB])[^/]*")
_USERINFO: Final = re.compile(r"(^|//|:/|/(?=[^/:]*:[^/]*@))[^/]*@")


class TappedRequest(Record, frozen=True, kw_only=True):
    """One request that has ended, or one TCP connection."""

    time: str
    """When it began, in RFC 3339, by the proxy's clock."""
    node: str = ""
    """The proxy's node, if the token may read it. The servers set it."""
    instance: str = ""
    """The ID of the service instance, job or gateway that is tapped. The servers set it."""
    source: str = ""
    """The calling service, from its certificate. Empty for a client outside the mesh."""
    destination: str = ""
    """The service that was called."""
    protocol: str
    """``http``, ``http2``, ``grpc`` or ``tcp``."""
    method: str = ""
    """The HTTP method."""
    path: str = ""
    """The path, without its query, ``;`` parameters and user information."""
    status: int = 0
    """The HTTP status, if there was a response."""
    grpc_status: int | None = None
    """The gRPC status code, if there was one."""
    outcome: str
    """``ok``, ``failed`` or ``denied``, as the traffic figures count it."""
    duration: float = 0.0
    """Seconds from its beginning to its end."""
    route: str = ""
    """The label of the route that the caller's proxy or the gateway matched."""
    intention: str = ""
    """The intention or default that decided it, where the proxy knows."""
    outgoing: bool = False
    """Whether the tapped service made the request."""
    target: str = ""
    """The service to which a route or a failover led, if that is not ``Destination``."""
    subset: str = ""
    """The subset that the caller's proxy or the gateway chose."""
    version: str = ""
    """The version of the called instance, or of a subset that a rollout made."""
    reason: str = ""
    """Why the proxy failed or refused it, or that its caller gave up."""
    trace_id: str = ""
    """The ID of its W3C trace."""


class TapFilter(Record, frozen=True, kw_only=True):
    """The conditions that a request must all meet. An empty one always holds."""

    source: str = ""
    """The calling service."""
    destination: str = ""
    """The service that was called."""
    method: str = ""
    """The HTTP method."""
    path: str = ""
    """A prefix of the path."""
    status: str = ""
    """An HTTP status such as ``404``, or a class such as ``5xx``."""
    outcome: str = ""
    """``ok``, ``failed`` or ``denied``."""
    route: str = ""
    """The label of the route."""
    min_duration: float = 0.0
    """The shortest duration, in seconds."""
    outgoing: bool = False
    """The requests that the service makes, in place of those that it receives."""

    def matches(self, request: TappedRequest) -> bool:
        """Whether ``request`` meets the conditions."""
        return (
            self.outgoing == request.outgoing
            and self.source in {"", request.source}
            and self.destination in {"", request.destination}
            and self.method in {"", request.method}
            and self.outcome in {"", request.outcome}
            and self.route in {"", request.route}
            and request.path.startswith(self.path)
            and str(request.status).startswith(self.status.rstrip("x"))
            and request.duration >= self.min_duration
        )

    def error(self) -> str:
        """Why the filter is invalid; empty if it is valid."""
        texts = (self.source, self.destination, self.method, self.path, self.route)
        if max(map(len, texts)) > MAX_TEXT:
            return f"a filter must have at most {MAX_TEXT} characters"
        if self.status and not _STATUS.fullmatch(self.status):
            return "status must be a code such as 404, or a class such as 5xx"
        if self.outcome not in {"", "ok", "failed", "denied"}:
            return "outcome must be ok, failed or denied"
        if self.path and (self.path[0] != "/" or redacted_path(self.path) != self.path):
            return "path must begin with / and have no query or parameters"
        return "" if self.min_duration >= 0 else "min-duration must not be negative"


class Tap(Record, frozen=True, kw_only=True):
    """What a proxy is asked to collect."""

    id: str
    """Identifies the tap."""
    service: str
    """The service that is tapped."""
    filter: TapFilter = TapFilter()
    """Which requests to collect."""
    limit: int = DEFAULT_RATE
    """The most records to keep between two reports."""


class TapBatch(Record, frozen=True, kw_only=True):
    """What a buffer has collected for one tap since it was last drained."""

    id: str
    """The tap's ID."""
    matched: int
    """The requests that matched, including those whose records were dropped."""
    requests: tuple[TappedRequest, ...] = ()
    """The records that were kept."""
    incomplete: bool = False
    """Whether requests may have been lost before they could be counted."""


class TapDelivery(Record, frozen=True, kw_only=True):
    """What a proxy sends for one tap."""

    id: str
    service: str
    session: str
    """Chosen by the proxy when it learns of the tap."""
    matched: int = 0
    """The requests that have matched since then."""
    requests: tuple[TappedRequest, ...] = ()
    incomplete: bool = False
    """Whether that count may be too low."""
    outgoing: bool = False
    """The direction in which the proxy has collected. The leader compares it with the tap's."""


class TapReport(Record, frozen=True, kw_only=True):
    """A proxy's deliveries, one for each tap that it feeds."""

    node: str = ""
    proxy_id: str
    service: str
    deliveries: tuple[TapDelivery, ...] = ()

    def error(self) -> str:
        """Why the report is invalid; empty if it is valid."""
        if len(self.deliveries) > MAX_PROXY_TAPS:
            return f"a report can feed at most {MAX_PROXY_TAPS} taps"
        for each in self.deliveries:
            if len(each.session) > MAX_TEXT or len(each.requests) > MAX_RATE:
                return f"Session can have {MAX_TEXT} characters, and Requests {MAX_RATE} records"
            numbers: list[float] = [each.matched]
            for request in each.requests:
                numbers += (request.status, request.grpc_status or 0, request.duration)
            if not all(abs(number) <= _MAX_NUMBER for number in numbers):
                return f"a number must be at most {_MAX_NUMBER}"
        return ""


class TapAssignment(Record, frozen=True, kw_only=True):
    """The leader's response to a proxy's deliveries."""

    taps: tuple[Tap, ...] = ()
    """The taps that the proxy should feed."""
    complete: bool = False
    """Whether all other taps have ended. A new leader does not know that yet."""


_TEXTS: Final = (
    "time", "source", "destination", "protocol", "method", "path", "outcome", "route", "intention",
    "target", "subset", "version", "reason", "trace_id",
)  # fmt: skip


def redacted_path(target: str) -> str:
    """A request target without its query, fragment, ``;`` parameters and user information."""
    path = _QUERY.split(target, maxsplit=1)[0]
    if "@" in path:
        path = _USERINFO.sub(r"\1", path)
    return _PARAMETERS.sub("", path)


def redacted(request: TappedRequest) -> TappedRequest:
    """``request`` with a redacted path, and with texts that are short and valid Unicode."""
    if (path := redacted_path(request.path)) != request.path:
        request = replace(request, path=path)
    changes = {
        name: _shortened(text)
        for name in _TEXTS
        if len(text := getattr(request, name)) > MAX_TEXT or not text.isascii()
    }
    return replace(request, **changes) if changes else request


def _shortened(text: str) -> str:
    text = text[: MAX_TEXT + 1].encode("utf-8", "backslashreplace").decode()
    return text if len(text) <= MAX_TEXT else text[: MAX_TEXT - 1] + "…"


class TapBuffer:
    """The matching requests of one worker or one Envoy, up to the limit of each tap."""

    def __init__(self) -> None:
        self.taps: tuple[Tap, ...] = ()
        self.directions: frozenset[str] = frozenset()
        """``inbound`` and ``outbound``, as far as tapped. Test this before building a record."""
        self._matched: dict[str, int] = {}
        self._kept: dict[str, list[TappedRequest]] = {}
        self._incomplete = False

    def note_loss(self) -> None:
        """Note that an unknown number of requests were never offered."""
        self._incomplete = True

    def offer(self, request: TappedRequest) -> None:
        """Redact ``request``, and add it to each tap that it matches."""
        request = redacted(request)
        for tap in self.taps:
            if tap.filter.matches(request):
                self._matched[tap.id] += 1
                if len(kept := self._kept[tap.id]) < tap.limit:
                    kept.append(request)

    def collect(self, taps: Iterable[Tap]) -> tuple[TapBatch, ...]:
        """Remove and return what has matched, and collect for ``taps`` from now on."""
        lost, self._incomplete = self._incomplete, False
        batches = tuple(
            TapBatch(
                id=tap_id, matched=matched, requests=tuple(self._kept[tap_id]), incomplete=lost
            )
            for tap_id, matched in self._matched.items()
            if matched or lost
        )
        self.taps = tuple(taps)
        self.directions = frozenset(
            "outbound" if tap.filter.outgoing else "inbound" for tap in self.taps
        )
        self._matched = {tap.id: 0 for tap in self.taps}
        self._kept = {tap.id: [] for tap in self.taps}
        return batches

"""The interface between the shared HTTP code and the inbound and outbound directions."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec

from lictor.connect.discovery.header_variables import RequestFacts
from lictor.connect.intentions.paths import Target
from lictor.connect.proxy.policy.retries import RetryBudget, RetryPolicy
from lictor.connect.proxy.route_counts import Backend
from lictor.connect.proxy.tracing import SpanContext, Tracer

from .bodies import BufferedBody
from .channel import Channel
from .headers import HeaderEdits
from .parser import Headers, Irregularity, RequestHead
from .pool import Key, Pool, PrivateWay

REQUEST_TIMEOUT: Final = 15.0
"""Seconds from the end of a request to the start of its response. Source: Envoy's route timeout."""
NO_TIMEOUT: Final = 365 * 86_400.0
"""The timeout in seconds that stands in for no timeout."""


class Timeouts(msgspec.Struct, frozen=True):
    """The timeouts of a request, in seconds."""

    response: float = REQUEST_TIMEOUT
    """From the end of the request to the start of the response, for each attempt."""
    spans_retries: bool = False
    """Whether ``response`` is for all attempts together, with the time to connect."""
    spans_body: bool = False
    """Whether ``response`` lasts until the end of the response."""
    idle: float | None = None
    """Without a byte in either direction; ``None`` leaves it to the connection's timeout."""


DEFAULT_TIMEOUTS: Final = Timeouts()


class Refused(msgspec.Struct, frozen=True):
    """A local reply to a request that is not forwarded."""

    status: int
    body: str
    outcome: str
    """The access log outcome."""
    reason: str
    """For the log; the client sees only ``body``."""
    headers: Headers = ()
    hold_until: float | None = None
    """If set, a new request waits until then for a policy that allows it."""


def refusal_of(irregularity: Irregularity) -> Refused:
    """The reply to an irregular request that cannot be passed as it was sent."""
    return Refused(irregularity.status, irregularity.reason, "malformed", irregularity.reason)


class Route(msgspec.Struct, frozen=True):
    """The route of a request."""

    pool: Pool
    budget: RetryBudget
    head: RequestHead
    """As it is forwarded."""
    reason: str = ""
    """Why it was allowed."""
    timeouts: Timeouts = DEFAULT_TIMEOUTS
    retry: RetryPolicy | None = None
    response_headers: HeaderEdits | None = None
    hashed: int | None = None
    """The request's hash, for a hashing load balancer."""
    body: BufferedBody | None = None
    """Gets a copy of the request body."""
    delay: float = 0.0
    """An injected delay in seconds."""
    abort: Refused | None = None
    """An injected reply, sent after the delay."""
    guarded: Container[str] = ()
    """Headers that were authorized, and so must not come again as trailers."""
    facts: RequestFacts | None = None
    """Set if ``response_headers`` has variables."""
    is_from_proxy: bool = False
    """Whether the caller is a proxy, which is told if the application was not reached."""
    is_to_proxy: bool = False
    """Whether the endpoints are proxies, which are believed if they say so."""
    backend_of: Callable[[Key], Backend] | None = None
    """If outbound, gives the target that an endpoint belongs to."""
    callee_of: Callable[[Key], Callee | None] | None = None
    """Gives the inbound side of an endpoint that the request reaches in one hop."""
    is_lenient: bool = False
    """Whether the proxy is a container's, which accepts irregular responses."""


@dataclass(slots=True)
class Served:
    """The outcome of a request. Times are seconds on the worker's clock."""

    began: float
    method: str = ""
    path: str = ""
    status: int = 0
    """0 if there was no response."""
    outcome: str = "ok"
    reason: str = ""
    attempts: int = 0
    endpoint: str = ""
    connect_seconds: float = 0.0
    """Until an upstream connection was available."""
    received_bytes: int = 0
    """Of the request body."""
    sent_bytes: int = 0
    """Of the response body."""
    client: str = ""
    """The downstream address."""
    request_headers: Headers = ()
    response_headers: Headers = ()
    span: SpanContext | None = None
    """Set if the request is sampled."""
    backend: Backend | None = None
    """Of the last attempt that had an endpoint."""
    grpc_status: int | None = None
    is_sent: bool = False
    """Whether an attempt got a connection."""
    is_aborted: bool = False
    """Whether the upstream or a timeout cut the response short."""
    responded_at: float | None = None
    """When the head of the upstream's response arrived."""
    left_at: float | None = None
    """When the downstream closed, or sent EOF, before the end of the response."""

    def take_response(self, other: Served) -> None:
        """Copy the sizes and the response from ``other``, the same request at its caller."""
        self.received_bytes, self.sent_bytes = other.received_bytes, other.sent_bytes
        self.response_headers, self.grpc_status = other.response_headers, other.grpc_status
        self.is_aborted = other.is_aborted
        self.responded_at, self.left_at = other.responded_at, other.left_at


class Callee(PrivateWay, Protocol):
    """The inbound side of an endpoint in the same process, for one request at a time."""

    decided: Route | Refused | None
    """The callee's decision on the request, or its reply if the program was not reached."""
    is_over: bool
    """Whether the callee has ended the call, as if its proxy had closed the connection."""

    def begin(self, head: RequestHead, at_caller: Served) -> None:
        """Take the next request, whose progress the caller's side records in ``at_caller``."""

    def enter(self, channel: Channel) -> Route | Refused:
        """Decide on the request that is about to be sent over ``channel``."""

    def retries(self, *, has_body: bool) -> bool:
        """Whether the callee sends the request again, after its program has reset it."""

    def end(self, status: int, outcome: str, reason: str) -> None:
        """Count the request."""

    def withdraw(self) -> None:
        """Forget the request without counting it."""


class Counters(Protocol):
    """The metrics that an exchange updates."""

    def overflowed(self, limit: str) -> None:
        """Count a circuit breaker overflow."""

    def retried(self, outcome: str) -> None:
        """Count a retry decision."""


class Side(Counters, Protocol):
    """The routing and accounting of one direction, inbound or outbound."""

    tracer: Tracer

    @property
    def max_request_headers_kb(self) -> int:
        """The configured limit on the head of a request; 0 for the default."""

    @property
    def is_lenient(self) -> bool:
        """Whether :meth:`decide` gets irregular requests. It refuses them if a rule applies."""

    def decide(self, head: RequestHead, target: Target) -> Route | Refused:
        """Route or refuse a request by the current configuration. Has no effect on rate limits."""

    def admit(self) -> Refused | None:
        """Count the request that was just routed against the rate limits."""

    def served(self, what: Served) -> None:
        """Log and count a finished request."""

"""Inbound HTTP without mutual TLS: exposed paths, and callers of a permissive service."""

from __future__ import annotations

import msgspec

from lictor.connect.intentions.overrides import PATH_OVERRIDES
from lictor.connect.intentions.paths import Target
from lictor.connect.intentions.permissions import Request
from lictor.connect.proxy.stats import RETRIES
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxy.tracing import Tracer
from lictor.connect.traffic.telemetry import PLAINTEXT

from . import stats
from .headers import forwarded
from .inbound import Application
from .interfaces import Refused, Route, Served
from .parser import RequestHead


class PlaintextRequests:
    """The :class:`~.interfaces.Side` of a caller without an identity.

    Without ``application``, only the ``exposed`` paths are served. Headers that the application
    trusts its sidecar to set, the caller's identity and JWT payloads, are removed.
    """

    is_lenient = False

    def __init__(
        self,
        state: WorkerState,
        application: Application | None,
        exposed: dict[str, Application] | None = None,
    ) -> None:
        self._state = state
        self._application = application
        self._exposed = exposed
        self.tracer = Tracer(state.io.rng) if exposed else state.tracer
        """Always off for an exposed path, which serves health checks and scrapes."""
        self._request = Request(method="", path="")

    @property
    def max_request_headers_kb(self) -> int:
        """The limit of the local service."""
        snapshot = self._state.snapshot
        return snapshot.max_request_headers_kb if snapshot else 0

    def decide(self, head: RequestHead, target: Target) -> Route | Refused:
        """Forward the request, unless it is for a path that is not exposed."""
        state = self._state
        text = target.as_written
        if self._exposed:  # as written: only one reading
            self._application = self._exposed.get(text.partition("?")[0])
        if (application := self._application) is None:
            return Refused(404, "not found", "denied", "the path is not exposed")
        overrides = PATH_OVERRIDES if self._exposed else frozenset()
        out = forwarded(head, target=text, authority=target.authority, overrides=overrides)
        if (jwt := state.rbac.jwt) is not None:
            headers = jwt.tokens("", (), now=0.0).forwarded(out.headers)
            out = msgspec.structs.replace(out, headers=headers)
        self._request = Request(method=head.method, path=target.path)
        reason = "exposed path" if self._exposed else "permissive mutual TLS"
        return Route(
            application.pool,
            application.budget,
            out,
            reason,
            application.timeouts,
            guarded=jwt.headers if jwt else (),
        )

    def admit(self) -> Refused | None:
        """Count the request against the service's rate limits."""
        assert self._application is not None
        return self._application.admit(self._request)

    def served(self, what: Served) -> None:
        """Count and log the request."""
        state = self._state
        stats.settle(
            state, what, direction="inbound", peer=PLAINTEXT, source="", destination=state.service
        )

    def retried(self, outcome: str) -> None:
        """Count a retry decision."""
        self._state.tally.count(RETRIES, self._state.service, outcome)

    def overflowed(self, limit: str) -> None:
        """Unreachable: the application has no circuit breaker."""
        raise AssertionError(f"the application has no {limit} limit")

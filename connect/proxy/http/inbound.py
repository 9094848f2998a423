"""Inbound HTTP: authorizes each request and forwards it to the local application."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.intentions.paths import Target
from lictor.connect.intentions.permissions import AMBIGUOUS, AMBIGUOUS_FIELD, Request
from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker
from lictor.connect.proxy.policy.load_balancer import Candidate, LoadBalancer
from lictor.connect.proxy.policy.outlier_detection import OutlierDetector
from lictor.connect.proxy.policy.retries import RetryBudget
from lictor.connect.proxy.stats import DENIALS, RETRIES
from lictor.connect.proxy.tcp.dialer import Failed, PlainDialer
from lictor.connect.proxy.tcp.streams import SecureStream, Stream
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import HTTP, Address

from . import stats
from .headers import client_certificate, forwarded
from .interfaces import Refused, Route, Served
from .parser import RequestHead
from .pool import Attempt, Key, Pool

NO_TIMEOUT: Final = 365 * 86_400.0
"""The timeout in seconds that stands in for no timeout."""
DENIED: Final = "RBAC: access denied"
"""Source: Envoy's message, which clients look for."""


class Application:
    """One worker's connection pool to the local application."""

    def __init__(self, state: WorkerState) -> None:
        self._state = state
        self.budget = RetryBudget()
        self.pool = Pool(
            io=state.io,
            dial=self._dial,
            balancer=LoadBalancer(state.io.rng),
            detector=OutlierDetector(max_failures=0),  # it is the only endpoint
            limits=CircuitBreaker(),
        )

    def refresh(self) -> None:
        """Apply the application's current address."""
        public = self._state.public
        if public is not None:
            key: Key = (public.app.host, public.app.port, public.app.path)
            self.pool.balancer.update([Candidate(key)])
            self.pool.detector.update([key])
            self.pool.connect_timeout = public.connect_timeout
            self.pool.refresh()

    def _dial(self, key: Key, ready: Callable[[Stream], None], failed: Failed) -> Attempt:
        host, port, path = key
        return PlainDialer(self._state.io, Address(host=host, port=port, path=path), ready, failed)


class InboundRequests:
    """The :class:`~.interfaces.Side` of one inbound connection."""

    def __init__(
        self,
        state: WorkerState,
        application: Application,
        stream: SecureStream,
        identity: ServiceIdentity,
    ) -> None:
        self._state = state
        self._application = application
        self._source = identity.service
        self._uri = identity.uri
        certificate = stream.tls.getpeercert(binary_form=True) or b""
        self._digest = hashlib.sha256(certificate).hexdigest()

    def decide(self, head: RequestHead, target: Target) -> Route | Refused:
        """Authorize the request, as the application would see it, by the current intentions."""
        state = self._state
        out = forwarded(head, target=target.text, authority=target.authority, client=self._client())
        if target.ambiguous and state.rbac.looks_at_paths(self._source):
            return Refused(400, AMBIGUOUS, "malformed", AMBIGUOUS)
        if state.rbac.has_ambiguous_header(self._source, out.headers):
            return Refused(400, AMBIGUOUS_FIELD, "malformed", AMBIGUOUS_FIELD)
        request = Request(method=head.method, path=target.path, headers=out.headers)
        jwt = state.rbac.jwt
        tokens = jwt and jwt.tokens(target.text, out.headers, now=state.io.wall())
        admission = state.rbac.permit(self._source, request, tokens)
        state.note(self._source, admission, protocol=HTTP, method=head.method, path=target.path)
        if not admission.allowed:
            layer = str(admission.layer)
            state.tally.count(DENIALS, self._source, admission.rule, layer)
            return Refused(403, DENIED, "denied", admission.reason)
        if tokens is not None:
            out = msgspec.structs.replace(out, headers=tokens.forwarded(out.headers))
        patience = state.public.request_timeout if state.public else 0.0
        return Route(
            self._application.pool,
            self._application.budget,
            out,
            admission.reason,
            patience or NO_TIMEOUT,
        )

    def served(self, what: Served) -> None:
        """Count and log the request."""
        stats.settle(
            self._state,
            what,
            direction="inbound",
            peer=self._source,
            source=self._source,
            destination=self._state.service,
        )

    def retried(self, outcome: str) -> None:
        """Count a retry decision."""
        self._state.tally.count(RETRIES, self._state.service, outcome)

    def overflowed(self, limit: str) -> None:
        """Unreachable: the application has no circuit breaker."""
        raise AssertionError(f"the application has no {limit} limit")

    def _client(self) -> str:
        snapshot = self._state.snapshot
        by = snapshot.leaf.uri if snapshot else ""
        return client_certificate(by=by, uri=self._uri, digest=self._digest)

"""Inbound HTTP: authorizes each request and forwards it to the local application."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.config_entries import InstanceRateLimits
from lictor.connect.discovery.request_normalization import Rejection, normalize
from lictor.connect.intentions.paths import Target
from lictor.connect.intentions.permissions import AMBIGUOUS, Request, as_text
from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker
from lictor.connect.proxy.policy.load_balancer import Candidate, LoadBalancer
from lictor.connect.proxy.policy.outlier_detection import OutlierDetector
from lictor.connect.proxy.policy.rate_limit import RateLimiter
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxy.policy.retries import RATE_LIMITED, RetryBudget
from lictor.connect.proxy.stats import DENIALS, RETRIES
from lictor.connect.proxy.tcp.application_probe import ApplicationProbe
from lictor.connect.proxy.tcp.dialer import Failed, PlainDialer
from lictor.connect.proxy.tcp.streams import Stream
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import HTTP, Address, Public

from . import stats
from .headers import client_certificate, forwarded
from .interfaces import DEFAULT_TIMEOUTS, NO_TIMEOUT, Refused, Route, Served, Timeouts, refusal_of
from .irregular import missing_host
from .parser import RequestHead
from .pool import Attempt, Key, Pool

DENIED: Final = "RBAC: access denied"
OVER_LIMIT: Final = "local_rate_limited"
"""Source: Envoy's messages, which clients look for."""


class Application:
    """One worker's connection pool to the local application, or to its other ``address``."""

    def __init__(self, state: WorkerState, address: Address | None = None) -> None:
        self._state = state
        self._address = address
        self.probe = ApplicationProbe(state)
        self.budget = RetryBudget()
        self.limiter = RateLimiter(InstanceRateLimits())
        self.timeouts = DEFAULT_TIMEOUTS
        self.pool = Pool(
            io=state.io,
            dial=partial(self._dial, ""),
            balancer=LoadBalancer(state.io.rng),
            detector=OutlierDetector(max_failures=0),  # it is the only endpoint
            limits=CircuitBreaker(),
        )
        self._pools: WeakValueDictionary[str, Pool] = WeakValueDictionary()
        """By source address. Each lasts while a caller or an idle connection uses it."""

    def pool_from(self, source: str) -> Pool:
        """The pool whose connections come from the address ``source``, if that is not empty."""
        if not source:
            return self.pool
        if (found := self._pools.get(source)) is None:
            own = self.pool
            dial = partial(self._dial, source)
            found = Pool(own.io, dial, own.balancer, own.detector, own.limits, own.connect_timeout)
            self._pools[source] = found
        return found

    def close(self) -> None:
        """Close the idle connections, and the others as their requests end."""
        for each in (self.pool, *self._pools.values()):
            each.close()

    def refresh(self) -> None:
        """Apply the application's current address, timeouts and rate limits."""
        public, own = self._state.public, self._address
        if own is not None:  # has the timeouts of the service, but not its rate limits
            public = msgspec.structs.replace(
                public or Public(bind=own, app=own), app=own, rate_limits=InstanceRateLimits()
            )
        if public is not None:
            key: Key = (public.app.host, public.app.port, public.app.path)
            self.pool.balancer.update([Candidate(key)])
            self.pool.detector.update([key])
            for each in (self.pool, *self._pools.values()):
                each.connect_timeout = public.connect_timeout
                each.refresh()
            idle = NO_TIMEOUT if public.idle_timeout == 0 else public.idle_timeout
            self.timeouts = Timeouts(public.request_timeout or NO_TIMEOUT, idle=idle)
            if public.rate_limits != self.limiter.limits:
                self.limiter = RateLimiter(public.rate_limits, self._state.shared)

    def admit(self, request: Request) -> Refused | None:
        """Count ``request`` against the rate limits."""
        if why := self.limiter.refusal(request, self._state.io.now):
            return Refused(429, OVER_LIMIT, "rate_limited", why, ((RATE_LIMITED, "true"),))
        return None

    def _dial(
        self, source: str, key: Key, ready: Callable[[Stream], None], failed: Failed
    ) -> Attempt:
        host, port, path = key
        address = Address(host=host, port=port, path=path)
        public = self._state.public
        if public is not None and (public.app.host, public.app.port, public.app.path) == key:
            address = public.app  # with the source address that applies now
        source = "" if ":" in host or host.startswith("127.") else source  # it has moved there
        return PlainDialer(self._state.io, address, ready, failed, source)


def _rejected(rejection: Rejection) -> Refused:
    reason, location = rejection
    if location:
        return Refused(307, "", "redirected", reason, (("Location", location),))
    return Refused(400, reason, "malformed", reason)


class InboundRequests:
    """The :class:`~.interfaces.Side` of one inbound connection."""

    def __init__(
        self,
        state: WorkerState,
        application: Application,
        pool: Pool,
        identity: ServiceIdentity,
        certificate: bytes,
    ) -> None:
        """``identity`` and the DER ``certificate`` are the caller's."""
        self._state = state
        self.tracer = state.tracer
        self._application = application
        self._pool = pool
        self._source = identity.service
        self._uri = identity.uri
        self._digest = hashlib.sha256(certificate).hexdigest()
        self._request: Request | None = None
        """The last one that was authorized."""
        self._admission: Admission | None = None
        """Of the request in flight, unless it was refused before authorization."""

    @property
    def max_request_headers_kb(self) -> int:
        """The limit of the local service."""
        snapshot = self._state.snapshot
        return snapshot.max_request_headers_kb if snapshot else 0

    @property
    def is_lenient(self) -> bool:
        """Whether the proxy is a container's."""
        snapshot = self._state.snapshot
        return snapshot is not None and snapshot.container is not None

    def decide(self, head: RequestHead, target: Target) -> Route | Refused:
        """Authorize the request, as the application would see it, by the current intentions."""
        state = self._state
        assert state.snapshot is not None, "a connection was accepted without a configuration"
        mesh, is_lenient = state.snapshot.mesh.http, state.snapshot.container is not None
        is_as_sent = bool(head.irregularity or target.authority) and self._takes_as_sent()
        if head.irregularity and not is_as_sent:
            return refusal_of(head.irregularity)
        if (settings := mesh.incoming.request_normalization) is not None:
            result = normalize(settings, head.method, head.headers, target)
            if isinstance(result, Rejection):
                return _rejected(result)
            headers, target = result
            head = msgspec.structs.replace(head, headers=headers)
        path = target.as_written
        if (target.raw or target.ambiguous) and state.rbac.matches_on_path(self._source):
            if target.ambiguous:
                return Refused(400, AMBIGUOUS, "malformed", AMBIGUOUS)
            path = target.text  # the application must get the path that is authorized
        client = None if mesh.sanitize_x_forwarded_client_cert else self._client()
        jwt, inspection = state.rbac.jwt, state.rbac.inspection(self._source)
        out = forwarded(
            head,
            target=head.target if is_as_sent else path,
            authority=missing_host(head, target) if is_as_sent else target.authority,
            client=client,
            overrides=inspection.overrides,
            keeps_login=is_lenient and not inspection.fields,
        )
        tokens = jwt.tokens(target.text, out.headers, now=state.io.wall()) if jwt else None
        seen = out.headers
        if inspection.fields:
            out = msgspec.structs.replace(out, headers=inspection.joined(seen))
            seen = as_text(
                tokens.inspected(out.headers, inspection.fields) if tokens else out.headers
            )
            if why := inspection.refusal(seen):
                return Refused(400, why, "malformed", why)
        request = Request(method=head.method, path=target.text, headers=seen)
        self._admission = admission = state.rbac.permit(self._source, request, tokens)
        if tokens and (until := state.key_misses.note(admission, state.io.now)) is not None:
            return Refused(403, DENIED, "denied", admission.reason, hold_until=until)
        state.note(self._source, admission, protocol=HTTP, method=head.method, path=target.path)
        if not admission.allowed:
            layer = str(admission.layer)
            state.tally.count(DENIALS, self._source, admission.rule, layer)
            return Refused(403, DENIED, "denied", admission.reason)
        out = msgspec.structs.replace(out, headers=tokens.forwarded(out.headers)) if tokens else out
        self._request = request
        return Route(
            self._pool,
            self._application.budget,
            out,
            admission.reason,
            self._application.timeouts,
            guarded=jwt.headers.union(inspection.fields) if jwt else inspection.fields,
            is_from_proxy=True,
            is_lenient=is_lenient,
        )

    def _takes_as_sent(self) -> bool:
        """Whether this is a container whose verdict on the caller is the same for every request."""
        state = self._state
        assert state.snapshot is not None
        verdict = state.rbac.admit(self._source).verdict
        is_inspected = verdict is not None and (verdict.access.permissions or verdict.access.jwt)
        is_normalized = state.snapshot.mesh.http.incoming.request_normalization is not None
        return self.is_lenient and not (is_inspected or is_normalized)

    def admit(self) -> Refused | None:
        """Count the request against the service's rate limits."""
        assert self._request is not None
        return self._application.admit(self._request)

    def served(self, what: Served) -> None:
        """Count and log the request."""
        stats.settle(
            self._state,
            what,
            direction="inbound",
            peer=self._source,
            source=self._source,
            destination=self._state.service,
            admission=self._admission,
        )
        self._admission = None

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

"""Authorizes and counts the inbound requests of a native service."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.discovery.request_normalization import Headers, filter_headers, without_identity
from lictor.connect.intentions.flows import Flows
from lictor.connect.intentions.overrides import without_overrides
from lictor.connect.intentions.permissions import Request, as_text
from lictor.connect.proxy.http.parser import MAX_HEAD, RequestHead
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxycfg.snapshot import HTTP

from .http1_gate import Admitted, HTTP1Gate
from .http2_gate import HTTP2Gate
from .http_requests import Decision, Received, Refusal, decide, refusal
from .request_gate import RequestGate
from .state import MeshState


class RequestAuthorizer:
    """Decides by the current policy of ``state``, and records the outcomes in ``flows``."""

    def __init__(self, state: MeshState, flows: Flows) -> None:
        self._state = state
        self._flows = flows

    def received(self, source: str, method: str, target: str, headers: Headers) -> Received:
        """A request that arrives now."""
        return Received(source, method, target, headers, self._state.runtime.clock.wall())

    def kept(self, headers: Headers) -> Headers:
        """``headers`` without a forged identity and those that the ``mesh`` entry drops."""
        return filter_headers(self._normalization(), without_identity(headers))

    def without_overrides(self, source: str, headers: Headers) -> Headers:
        """``headers`` without those that override what the permissions for ``source`` match on."""
        names = self._state.rbac.inspection(source).overrides
        return without_overrides(headers, names) if names else headers

    def decide(self, received: Received) -> Decision:
        """Authorize a request without counting it."""
        return decide(self._state.rbac, self._normalization(), received)

    def admit(self, received: Received) -> Decision:
        """Authorize a new request, and count it as a flow and against the rate limits."""
        state, decision = self._state, self.decide(received)
        admission, request, now = decision.admission, decision.request, state.runtime.clock.now()
        if request is None:
            return decision
        state.key_misses.note(admission, now)
        self.note(received.source, admission, HTTP, request)
        if admission.allowed and (why := state.limiter.refusal(request, now)):
            limited = Admission(allowed=False, reason=why, verdict=admission.verdict, status=429)
            return Decision(limited)
        return decision

    async def wait_for_keys(self, received: Received) -> None:
        """If no key verifies the request's JWT, fetch the provider's keys and wait a moment."""
        state = self._state
        if state.rbac.jwt is not None:
            now = state.runtime.clock.now()
            if (until := state.key_misses.note(self.decide(received).admission, now)) is not None:
                await state.next_policy(until)

    def gate(
        self, source: str, send: Callable[[bytes], None], may_send_anything: Callable[[], bool]
    ) -> RequestGate:
        """The gate for a connection from ``source``, to which ``send`` writes."""
        limit = max(self._state.snapshot.max_request_headers_kb * 1024, MAX_HEAD)
        admit = partial(self._admit_at_gate, source)
        return RequestGate(
            HTTP1Gate(partial(self._admit_http1, source), send, limit),
            partial(HTTP2Gate, admit, send, limit, may_send_anything, self._state.runtime.rng),
        )

    def note(
        self, source: str, admission: Admission, protocol: str, request: Request | None = None
    ) -> None:
        """Record a flow."""
        self._flows.note(
            source,
            self._state.service,
            now=int(self._state.runtime.clock.wall()),
            allowed=admission.allowed,
            rule=admission.reason,
            protocol=protocol,
            method=request.method if request else "",
            path=request.path.partition("?")[0] if request else "",
        )

    def _admit_http1(self, source: str, head: RequestHead) -> Admitted | Refusal:
        return self._admit_at_gate(source, head.method, head.target, head.headers)

    def _admit_at_gate(
        self, source: str, method: str, target: str, headers: Headers
    ) -> Admitted | Refusal:
        headers = self.without_overrides(source, headers)
        received = self.received(source, method, target, as_text(headers))
        if not (admission := self.admit(received).admission).allowed:
            return refusal(admission)
        rbac = self._state.rbac
        guarded = {*rbac.inspection(source).fields, *(rbac.jwt.headers if rbac.jwt else ())}
        return Admitted(received, self._vouched(headers, admission), guarded)

    def _vouched(self, headers: Headers, admission: Admission) -> Headers:
        """``headers`` for an application, which needs the tokens if it calls ``permit``."""
        kept, tokens = self.kept(headers), admission.tokens
        return tokens.forwarded(kept, keep_tokens=True) if tokens else kept

    def _normalization(self) -> RequestNormalization | None:
        return self._state.snapshot.mesh.http.incoming.request_normalization

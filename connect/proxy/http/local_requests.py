"""The callee's side of HTTP requests that take one hop: each is parsed once, and decided twice.

A caller's connection has a connection of its own to each program that it reaches, as without the
mesh. So a login that is bound to a connection serves no other caller.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import lru_cache, partial
from typing import override

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.intentions.paths import BadTarget, Target, read
from lictor.connect.proxy.policy.retries import UNREACHED, Failure, decide_retry
from lictor.connect.proxy.policy.upstream import EndpointSelector
from lictor.connect.proxy.tcp.dialer import Failed
from lictor.connect.proxy.tcp.local_call import LocalCall, takes_one_hop
from lictor.connect.proxy.tcp.streams import Stream
from lictor.connect.proxy.tcp.worker_state import OK, WorkerState
from lictor.connect.proxycfg.snapshot import Endpoint

from .channel import Channel
from .exchange import TIMED_OUT, UNREACHABLE
from .inbound import Application, InboundRequests
from .interfaces import Refused, Route, Served
from .irregular import target_of
from .parser import CONNECT, MAX_HEAD, RequestHead, request_bytes
from .pool import Attempt, Key, PooledConnection
from .session import REVOKE_GRACE, traced


@lru_cache(maxsize=1024)
def _leaf_der(chain: str) -> bytes:
    leaf, footer, _ = chain.partition(ssl.PEM_FOOTER)
    return ssl.PEM_cert_to_DER_cert(leaf + footer)


class LocalRequests(LocalCall):
    """The requests of one caller's connection to one endpoint; a :class:`~.interfaces.Callee`."""

    def __init__(self, caller: WorkerState, endpoint: Endpoint) -> None:
        super().__init__(caller, endpoint, is_http=True)
        self.idle: dict[Key, list[PooledConnection]] = {}
        self.decided: Route | Refused | None = None
        self._side: InboundRequests | None = None
        self._head: RequestHead | None = None
        """The request in flight, as the caller's side forwards it."""
        self._target: Target | None = None
        self._served: Served | None = None
        self._at_caller = Served(0.0)
        self._channel: Channel | None = None
        self._earlier_bytes = (0, 0)
        """Received and sent over connections to the program that are closed."""
        self._is_draining = False

    def begin(self, head: RequestHead, at_caller: Served) -> None:
        """Take the next request."""
        self._head, self._at_caller = head, at_caller
        self.decided = self._served = None

    def attempt(self, _: Key, ready: Callable[[Stream], None], failed: Failed) -> Attempt:
        """An attempt to connect to the program, which is made only for an allowed request."""
        self.dial(ready, failed)
        return self

    def enter(self, channel: Channel) -> Route | Refused:
        """Decide on the request that is about to be sent over ``channel``."""
        if channel is not self._channel:
            self._earlier_bytes, self._channel = self._bytes(), channel
        assert self.callee is not None, "a connection comes from a dial"
        decided = self.decided or self._decide(self.callee)
        if self._served is not None:
            self._served.is_sent = isinstance(decided, Route)
        return decided

    def retries(self, *, has_body: bool) -> bool:
        """Whether to send the request again, after the program has reset it."""
        route, served = self.decided, self._served
        assert isinstance(route, Route)
        assert served is not None
        assert self._side is not None
        retry = decide_retry(
            Failure.RESET,
            method=served.method,
            attempts=served.attempts,
            body_begun=has_body,
            budget=route.budget,
            now=self._io.now,
            policy=None,
        )
        self._side.retried("again" if retry.allowed else "given up")
        served.attempts += retry.allowed
        return retry.allowed

    @override
    def authorize(self, callee: WorkerState) -> bool:
        if isinstance(decided := self.decided or self._decide(callee), Refused):
            self.fail_dial(decided.reason, is_ours=True)
        return isinstance(decided, Route)

    @override
    def on_unreached(self, outcome: str, why: str) -> None:
        """Reply as a proxy that could not forward the request."""
        if outcome == "timeout":
            self.decided = Refused(504, TIMED_OUT, outcome, why, (UNREACHED,))
        else:
            self.decided = Refused(503, UNREACHABLE, "unreachable", why, (UNREACHED,))

    def _decide(self, callee: WorkerState) -> Route | Refused:
        head = self._head
        assert head is not None
        side = self._side = self._side or self._new_side(callee)
        served = self._served = Served(
            self._io.now, head.method, client=self._at_caller.client, request_headers=head.headers
        )
        decided: Route | Refused
        try:
            target = self._target = (
                target_of(head)
                if head.irregularity
                else read(head.target, method=head.method, lenient=True)
            )
        except BadTarget as error:
            decided = Refused(400, str(error), "malformed", str(error))
        else:
            served.path = target.path
            decided = self._refusal_by_size(side, head) or side.decide(head, target)
        if isinstance(decided, Route):
            decided = side.admit() or decided
        if isinstance(decided, Route):
            served.attempts = 1
            decided.budget.ask(now=self._io.now)
        if side.tracer.percent is not None:
            decided = traced(side.tracer, head, decided, served)
        served.reason = decided.reason
        self.decided = decided
        return decided

    def _refusal_by_size(self, side: InboundRequests, head: RequestHead) -> Refused | None:
        """The callee's limit on a head. The caller's side has applied its own."""
        assert self.caller.snapshot is not None
        if (
            kilobytes := side.max_request_headers_kb
        ) == self.caller.snapshot.max_request_headers_kb:
            return None
        limit = kilobytes * 1024 or MAX_HEAD
        why = f"request headers exceed {limit} bytes"
        return Refused(431, why, "malformed", why) if len(request_bytes(head)) > limit else None

    def _new_side(self, callee: WorkerState) -> InboundRequests:
        snapshot, application = self.caller.snapshot, callee.application
        assert snapshot is not None
        assert isinstance(application, Application)
        identity = ServiceIdentity(snapshot.trust_domain, snapshot.datacenter, snapshot.service)
        certificate = _leaf_der(snapshot.leaf.cert_pem)
        return InboundRequests(callee, application, application.pool, identity, certificate)

    def end(self, status: int, outcome: str, reason: str) -> None:
        """Count the request, if the callee has seen it."""
        self._head = None
        self._count(status, outcome, reason)
        if self._is_draining or self.callee is None:
            self.close()

    def _count(self, status: int, outcome: str, reason: str) -> None:
        served, self._served = self._served, None
        if served is not None and self._side is not None:
            served.status, served.outcome, served.reason = status, outcome, reason or served.reason
            if served.attempts:
                assert self._account is not None
                served.take_response(self._at_caller)
                served.endpoint = self._account.endpoint
            self._side.served(served)

    def withdraw(self) -> None:
        """Forget the request without counting it: it is tried again."""
        self._served = self._head = None
        if self._is_draining:
            self.close()

    @property
    @override
    def requesting_peer(self) -> str:
        return self.caller.service if self._served else ""

    @override
    def reauthorize(self) -> None:
        """Reset a tunnel or a long request that the new policy denies."""
        if self._head is not None and isinstance(self.decided, Route):
            grace = 0.0 if self._head.upgrade or self._head.method == CONNECT else REVOKE_GRACE
            self._io.at(self._io.now + grace, partial(self._reauthorize, self.decided))

    def _reauthorize(self, earlier: Route) -> None:
        if self.decided is earlier and self._head and self._target and self._side:
            decided = self._side.decide(self._head, self._target)
            if isinstance(decided, Refused):
                self.abort(decided.reason, decided.outcome)

    @override
    def drain(self) -> None:
        """Close after the request in flight."""
        self._is_draining = True
        if self._head is None:
            self.close()

    @override
    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection to the program, which fails a request in flight."""
        self._count(self._at_caller.status, outcome, why)
        self._leave(outcome, why)
        self.fail_dial(why)
        if self._channel is not None:
            self._channel.abort(why, outcome)

    def close(self) -> None:
        """Close the idle connection to the program."""
        self._leave(OK, "")
        for links in tuple(self.idle.values()):
            for link in tuple(links):
                link.channel.handler.ended()  # to the pool, as if the program had closed it

    def _leave(self, outcome: str, why: str) -> None:
        received, sent = self._bytes()
        self.leave(outcome, why, received=received, sent=sent)

    def _bytes(self) -> tuple[int, int]:
        (received, sent), channel = self._earlier_bytes, self._channel
        if channel is None:
            return received, sent
        return received + channel.sent_bytes, sent + channel.received_bytes


class LocalCallees:
    """The local endpoints that one caller's connection has used."""

    def __init__(self, caller: WorkerState) -> None:
        self._caller = caller
        self._by_key: dict[Key, LocalRequests] = {}

    def of(self, selector: EndpointSelector, key: Key) -> LocalRequests | None:
        """The callee behind ``key``; ``None`` if a request to it needs mutual TLS."""
        endpoint, known = selector.endpoints[key], self._by_key.get(key)
        if not takes_one_hop(self._caller, endpoint, is_http=True):
            return None
        if known is None or known.is_over or not known.leads_to(endpoint):
            if known is not None:
                known.close()
            self._by_key = {at: each for at, each in self._by_key.items() if not each.is_over}
            known = self._by_key[key] = LocalRequests(self._caller, endpoint)
        return known

    def close(self) -> None:
        """The caller's connection has ended."""
        while self._by_key:
            self._by_key.popitem()[1].close()

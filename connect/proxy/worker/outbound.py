"""An outbound TCP connection: endpoint selection, identity verification, then relaying.

Nothing is read from the application before that, so a failed endpoint can be retried with another.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.connect.proxy.io.interfaces import Socket, Timer
from lictor.connect.proxy.policy.upstream import EndpointSelector, Key
from lictor.connect.proxy.route_counts import Backend, RouteKey
from lictor.connect.proxy.stats import OVERFLOWS, Tally
from lictor.connect.proxy.tcp.dialer import Dialer
from lictor.connect.proxy.tcp.local_call import LocalConnection, takes_one_hop
from lictor.connect.proxy.tcp.relay import Relay
from lictor.connect.proxy.tcp.streams import TRUNCATED, PlainStream, SecureStream
from lictor.connect.proxy.tcp.worker_state import NOT_CONNECTED, OK, ConnectionStats, WorkerState
from lictor.connect.proxycfg.lost_targets import Placement
from lictor.connect.proxycfg.snapshot import ATTEMPTS, Address, Endpoint
from lictor.connect.traffic.results import Result

DIRECTION: Final = "outbound"
GRACE: Final = 0.05
"""Seconds for another worker to count a close that the application has already seen."""
HANG_UP_TIME: Final = 1.0
"""Seconds after the handshake in which a close without data points to a stopped application."""


class Outbound:
    """One outbound connection, from accept to close."""

    def __init__(
        self,
        state: WorkerState,
        selector: EndpointSelector,
        app: Socket,
        *,
        is_other_port: bool = False,
    ) -> None:
        self._state = state
        self._io = state.io
        self._selector = selector
        self._app = app
        self._account = ConnectionStats(state, DIRECTION, selector.upstream.name, app)
        self._account.destination = selector.upstream.name
        self._account.is_other_port = is_other_port
        self._tried: set[Key] = set()
        self._endpoint: Endpoint | None = None
        self._attempt: Dialer | LocalConnection | None = None
        self._local: LocalConnection | None = None
        """The callee's side, once a call that takes one hop is connected."""
        self._stream: PlainStream | SecureStream | None = None
        self._relay: Relay | None = None
        self._sessions = state.sessions
        self._begun = 0.0
        self._latency = 0.0
        self._outcome, self._reason = OK, ""
        self._over = False
        self._counted = False
        self._timer: Timer | None = None
        self._dialling = True
        self._backend = selector.backend
        self.open_route: RouteKey | None = None
        """Set once it is relayed."""
        state.outbound.add(self)
        selector.dialling += 1

    def start(self) -> None:
        """Start, unless the circuit breaker refuses."""
        self._begin(may_wait=True)

    def _begin(self, *, may_wait: bool = False) -> None:
        self._timer = None
        connections = self._selector.limits.connections
        refusal = connections.take()
        if refusal is not None and may_wait and connections.used < connections.maximum:
            self._timer = self._io.at(self._io.now + GRACE, self._begin)
            return
        if refusal is not None:
            self._state.tally.count(OVERFLOWS, self._account.peer, refusal.limit)
            self.abort(refusal.reason, "overflow")
            return
        self._counted = True
        self._try_next("")

    def sample(self, gauges: Tally) -> None:
        """Count what it has carried so far."""
        self._account.sample(gauges)

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        if self._over:
            return
        self._outcome, self._reason = outcome, why
        if self._relay is not None:
            self._relay.abort(why)
        else:
            self._give_up()

    def drain(self) -> None:
        """Do nothing: the message boundaries of a TCP stream are unknown."""

    @property
    def placement(self) -> Placement | None:
        """Where it leads, if a discovery chain has chosen that."""
        if self._selector.upstream.chain is None:
            return None
        return Placement(self._account.peer, self._backend, self._account.endpoint, is_http=False)

    def count_for(self, backend: Backend) -> None:
        """Belong to ``backend``, which has its instance."""
        self._backend = backend
        if self.open_route is not None:
            self.open_route = (*self.open_route[:2], backend)

    # -- an endpoint -------------------------------------------------------------------------------

    def _try_next(self, last: str) -> None:
        """Try an untried endpoint; ``last`` is why the previous one failed."""
        source = self._io.peer(self._app).host if self._selector.hashes_source else ""
        endpoint = (
            self._selector.choose(self._tried, source) if len(self._tried) < ATTEMPTS else None
        )
        if endpoint is None:
            self.abort(last or "no healthy endpoint", "handshake" if last else "no_endpoint")
            return
        self._endpoint = endpoint
        self._tried.add(endpoint.key)
        self._backend = self._selector.backend_of(endpoint.key)
        self._begun = self._io.now
        self._account.attempts += 1
        self._account.endpoint = str(Address(host=endpoint.host, port=endpoint.port))
        self._sessions = self._state.sessions  # valid only for the current contexts
        self._timer = self._io.at(self._begun + self._selector.timeout, self._on_connect_timeout)
        ready, failed = self._on_connected, self._on_connect_failed
        if takes_one_hop(self._state, endpoint, is_http=False):
            self._attempt = LocalConnection(self._state, endpoint, self._on_cut)
            self._attempt.dial(ready, failed)
        else:
            self._attempt = Dialer(self._state, endpoint, ready, failed)
        self._attempt.start()

    def _on_cut(self, why: str, outcome: str) -> None:
        """A local callee ends the call. A deny is no failure of its endpoint, nor of its route."""
        if self._relay is None and self._endpoint is not None:
            self._selector.left(self._endpoint, None)
            self._endpoint = None
            self._count("ok", self._account.opened())
        self.abort(why, outcome)

    def _on_connected(self, stream: PlainStream | SecureStream) -> None:
        assert self._endpoint is not None
        self._local = self._attempt if isinstance(self._attempt, LocalConnection) else None
        self._attempt, self._stream = None, stream
        self._stop_timer()
        self._dialled_out()
        selector = self._selector
        if selector.suspects and self._endpoint.key in selector.suspects:
            stays_open = partial(selector.ready, self._endpoint)  # its handshake proves nothing
            self._timer = self._io.at(self._io.now + HANG_UP_TIME, stays_open)
        else:
            selector.ready(self._endpoint)
        self._latency = self._io.now - self._begun
        route = self._count("ok", self._account.opened())
        # no route moves a connection to another port, so a rollout must not wait for it
        self.open_route = None if self._account.is_other_port else route
        self._relay = self._account.relay = Relay(
            self._state.batch,
            PlainStream(self._app),
            stream,
            self._state.bounds,
            self._relayed,
        )
        if self._local is not None:
            self._local.opened(self._relay)
        self._relay.start()

    def _count(self, result: Result, seconds: float | None) -> RouteKey | None:
        """Count the connection by subset, and return its key; a prepared query has none."""
        if self._selector.upstream.kind != "service":
            return None
        key = (self._account.peer, "", self._backend)
        self._account.target, self._account.subset = self._backend.service, self._backend.subset
        self._state.routes.count(key, result, seconds)
        return key

    def _on_connect_failed(self, why: str, ours: bool) -> None:  # noqa: FBT001 - as ``Failed`` has it
        self._attempt = None
        if ours and self._endpoint is not None:
            self._selector.left(self._endpoint, 0.0)
            self._endpoint = None
            self.abort(why, "overflow")
        else:
            self._fail(why)

    def _dialled_out(self) -> None:
        if self._dialling:
            self._dialling = False
            self._selector.dialling -= 1
            self._state.on_capacity_freed()

    def _on_connect_timeout(self) -> None:
        self._fail("connect timeout")

    def _fail(self, why: str) -> None:
        """Record the endpoint's failure and try the next."""
        self._drop_attempt(why)
        self._try_next(f"{self._account.endpoint}: {why}")

    def _drop_attempt(self, why: str) -> None:
        self._stop_timer()
        endpoint, self._endpoint = self._endpoint, None
        if endpoint is not None and self._selector.failed(endpoint, why):
            self._state.ejected(self._account.peer)
        if self._attempt is not None:
            attempt, self._attempt = self._attempt, None
            attempt.cancel()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- closing -----------------------------------------------------------------------------------

    def _relayed(self, why: str) -> None:
        endpoint, stream, sessions = self._endpoint, self._stream, self._sessions
        assert endpoint is not None
        assert stream is not None
        if why and self._outcome == OK:
            self._outcome, self._reason = "reset", why
        self._selector.left(endpoint, self._latency)
        now = self._io.now
        if isinstance(stream, PlainStream):  # the program itself has accepted the connection
            local, self._local = self._local, None
            assert local is not None
            assert self._relay is not None
            self._stop_timer()
            local.closed(self._relay, why)
        else:
            self._judge(endpoint, why)
            if not why and sessions.wants(endpoint, now):
                # the ticket arrives after the handshake, so it is available only now
                sessions.keep(endpoint, stream.tls.session, now)
        self._leave()

    def _judge(self, endpoint: Endpoint, why: str) -> None:
        """Tell outlier detection how the connection has ended."""
        relay = self._relay
        assert relay is not None
        is_early = self._io.now < self._begun + self._latency + HANG_UP_TIME
        if is_early and (relay.far_left_first or why == TRUNCATED) and not relay.sent:
            if self._selector.hung_up(endpoint):
                self._state.ejected(self._account.peer)
        elif is_early and self._timer is not None and relay.sent:
            self._selector.ready(endpoint)
        self._stop_timer()

    def _give_up(self) -> None:
        """Close whatever is not being relayed yet; the application sees a reset."""
        self._drop_attempt(self._reason)
        self._io.reset(self._app)
        if self._stream is not None:  # an unexpected error came before it was relayed
            self._stream.socket.close()
        if self._local is not None:
            self._local.leave(self._outcome, self._reason)
        self._leave()

    def _leave(self) -> None:
        self._over = True
        relay, self._relay = self._relay, None
        if self._counted:
            self._selector.limits.connections.give()
        self._dialled_out()  # first, since the rest may fail: these counters are shared
        if relay is None and self._outcome in NOT_CONNECTED:
            self._count("failed", None)
        self._account.closed(
            self._outcome,
            self._reason,
            received=relay.received if relay else 0,
            sent=relay.sent if relay else 0,
        )
        self._state.outbound.discard(self)
        self._state.on_capacity_freed()

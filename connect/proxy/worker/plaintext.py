"""Connections without mutual TLS: exposed paths, permissive mode and transparent passthrough."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from lictor.connect.proxy.http.interfaces import Side
from lictor.connect.proxy.http.session import Session
from lictor.connect.proxy.io.interfaces import Socket, Timer
from lictor.connect.proxy.stats import Tally
from lictor.connect.proxy.tcp.dialer import PlainDialer
from lictor.connect.proxy.tcp.relay import Relay
from lictor.connect.proxy.tcp.streams import PlainStream
from lictor.connect.proxy.tcp.worker_state import OK, ConnectionStats, WorkerState
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.traffic.telemetry import PLAINTEXT

CONNECT_TIMEOUT: Final = 5.0
"""Seconds to reach a destination outside the mesh."""


class Refusal(NamedTuple):
    """The target of a connection that goes nowhere."""

    why: str
    outcome: str = "denied"


class Plaintext:
    """One connection, which is relayed to an address, served as HTTP, or refused.

    ``revoked`` says why a later configuration no longer allows it; it is empty while it does.
    """

    silent: Final = False

    def __init__(
        self,
        state: WorkerState,
        accepted: Socket,
        target: Address | Side | Refusal,
        *,
        inbound: bool,
        limited: bool = False,
        revoked: Callable[[], str] = str,
    ) -> None:
        """With ``limited`` it counts against the service's ``MaxInboundConnections``."""
        self._state = state
        self._accepted = accepted
        self._target = target
        self._inbound = inbound
        self._limited = limited
        self._revoked = revoked
        self._account = ConnectionStats(
            state, "inbound" if inbound else "outbound", PLAINTEXT, accepted
        )
        if inbound:
            self._account.source = ""
        else:
            self._account.destination = ""
        self._dialer: PlainDialer | None = None
        self._timer: Timer | None = None
        self._relay: Relay | None = None
        self._session: Session | None = None
        self._outcome, self._reason = OK, ""
        self._admitted = self._over = False

    def start(self) -> None:
        """Start serving it."""
        state, target = self._state, self._target
        (state.inbound if self._inbound else state.outbound).add(self)
        if isinstance(target, Refusal):
            self.abort(*target)
            return
        if self._limited and (refusal := state.admitted.take()) is not None:
            self.abort(f"more than {refusal.at} connections", "overflow")
            return
        self._admitted = self._limited
        if not isinstance(target, Address):
            self._account.opened()
            self._account.carries_requests = True
            self._session = Session(state.io, PlainStream(self._accepted), target, self._ended)
            self._session.start()
            return
        self._account.endpoint, self._account.attempts = str(target), 1
        public = state.public
        timeout = public.connect_timeout if self._inbound and public else CONNECT_TIMEOUT
        self._timer = state.io.at(state.io.now + timeout, self._timed_out)
        self._dialer = PlainDialer(state.io, target, self._connected, self._failed)
        self._dialer.start()

    @property
    def requesting_peer(self) -> str:
        """The peer label, while an HTTP request is in flight."""
        return self._account.peer if self._session and self._session.in_flight else ""

    def reauthorize(self) -> None:
        """Close the connection if the configuration no longer allows it."""
        if why := self._revoked():
            self.abort(why, "denied")

    def sample(self, gauges: Tally) -> None:
        """Count what it has carried so far."""
        self._account.sample(gauges)

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        if self._over:
            return
        self._outcome, self._reason = outcome, why
        if self._session is not None:
            self._session.abort(why, outcome)
        elif self._relay is not None:
            self._relay.abort(why)
        else:
            if self._dialer is not None:
                self._dialer.cancel()
            self._state.io.reset(self._accepted)
            self._ended("")

    def drain(self) -> None:
        """Close after the HTTP request in flight; other protocols close by themselves."""
        if self._session is not None:
            self._session.drain_with_notice(self._state.drain_grace)

    def _connected(self, stream: PlainStream) -> None:
        state = self._state
        self._note("")
        self._stop_dialing()
        self._account.opened()
        near = PlainStream(self._accepted)
        self._relay = self._account.relay = Relay(
            state.batch, near, stream, state.bounds, self._ended
        )
        self._relay.start()

    def _failed(self, why: str, _: bool) -> None:  # noqa: FBT001 - as ``Failed`` has it
        self._note(why)
        self.abort(why, "no_endpoint")

    def _note(self, error: str) -> None:
        """A container's call may be for a neighbor's public port, which the doctor then names."""
        state, at = self._state, self._target
        if (
            isinstance(at, Address)
            and not self._inbound
            and state.snapshot
            and state.snapshot.container
        ):
            state.note_port(at, error)

    def _timed_out(self) -> None:
        self._note("connecting timed out")
        self.abort("connect timeout", "timeout")

    def _stop_dialing(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._dialer = None

    def _ended(self, why: str) -> None:
        self._over = True
        self._stop_dialing()
        if why and self._outcome == OK:
            self._outcome, self._reason = "reset", why
        if self._admitted:
            self._state.admitted.give()
        session, relay = self._session, self._relay
        self._session = self._relay = None
        received = session.received_bytes if session else relay.received if relay else 0
        sent = session.sent_bytes if session else relay.sent if relay else 0
        self._account.closed(self._outcome, self._reason, received=received, sent=sent)
        self._state.forget(self)

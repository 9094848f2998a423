"""An inbound connection: TLS handshake, authorization, and only then the application.

Nothing is dialed and no byte flows before authorization, so even a server-first protocol reveals
nothing to a denied caller.
"""

from __future__ import annotations

from typing import Final

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.proxy.http.inbound import Application, InboundRequests
from lictor.connect.proxy.http.interfaces import Side
from lictor.connect.proxy.http.plaintext import PlaintextRequests
from lictor.connect.proxy.http.session import Session
from lictor.connect.proxy.io.interfaces import READ, WRITE, Socket, Timer
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxy.stats import DENIALS, HANDSHAKES, OBSERVED, Tally
from lictor.connect.proxy.tcp.relay import Relay
from lictor.connect.proxy.tcp.streams import PlainStream, SecureStream
from lictor.connect.proxy.tcp.worker_state import OK, SILENT, ConnectionStats, WorkerState
from lictor.connect.proxy.tls.client_hello import HANDSHAKE
from lictor.connect.proxy.tls.contexts import BadPeer, error_text, failed, identity_of
from lictor.connect.proxycfg.snapshot import HTTP, HTTP2, PATIENT_TIMEOUT, Address, Public

from .plaintext import Plaintext, Refusal

DIRECTION: Final = "inbound"
UNKNOWN: Final = "unknown"


def permissive(state: WorkerState, accepted: Socket, application: Application) -> Plaintext:
    """A connection without mutual TLS to a permissive service. Intentions do not apply to it."""
    public = state.public
    target: Address | Side | Refusal = Refusal("the service is not served here any more")
    if public is not None:
        target = PlaintextRequests(state, application) if public.protocol == HTTP else public.app

    def revoked() -> str:
        return "" if state.permissive else "MutualTLSMode is no longer permissive"

    return Plaintext(state, accepted, target, inbound=True, limited=True, revoked=revoked)


class Inbound:
    """One inbound connection, from accept to close.

    One for the ``other_port`` of a container is always plain TCP with mutual TLS, whatever the
    service declares. So an intention with HTTP permissions denies it.
    """

    def __init__(
        self,
        state: WorkerState,
        accepted: Socket,
        application: Application,
        *,
        other_port: Address | None = None,
    ) -> None:
        assert state.contexts is not None, "listeners start only with a leaf"
        self._state = state
        self._io = state.io
        self._account = ConnectionStats(state, DIRECTION, UNKNOWN, accepted)
        self._account.source = ""
        self._other_port = other_port
        self._port = other_port.port if other_port else 0
        self._account.is_other_port = other_port is not None
        self._stream = SecureStream(accepted, state.contexts.server, server_side=True)
        self._app: Socket | None = None
        self._application = application
        self._relay: Relay | None = None
        self._session: Session | None = None
        self._is_draining = False
        self._identity: ServiceIdentity | None = None
        self._over = False
        self._admitted = False
        self._outcome, self._reason = OK, ""
        self._timer: Timer | None = None

    def start(self) -> None:
        """Start the handshake."""
        state, now = self._state, self._io.now
        state.inbound.add(self)
        state.handshaking[self] = now
        self._io.watch(self._stream.socket, self._handshake, READ)
        self._timer = self._io.at(now + state.bounds.handshake_timeout, self._on_handshake_timeout)

    @property
    def silent(self) -> bool:
        """Whether its ClientHello is still missing or incomplete."""
        return not self._stream.has_hello

    @property
    def requesting_peer(self) -> str:
        """The peer label, while an HTTP request is in flight."""
        return self._account.peer if self._session and self._session.in_flight else ""

    def reauthorize(self) -> None:
        """Re-authorize after a policy change, and close the connection if it is denied."""
        if self._session is not None:
            self._session.reauthorize()
            return
        if self._identity is None:
            return  # it is authorized when its handshake completes
        admission = self._state.rbac.admit(self._identity.service, self._port)
        if not admission.allowed:
            self._deny(admission)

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
            self._give_up()

    def drain(self) -> None:
        """Close after the HTTP request in flight; other protocols close by themselves."""
        self._is_draining = True
        if self._session is not None:
            self._session.drain_with_notice(self._state.drain_grace, is_from_proxy=True)

    # -- the handshake -----------------------------------------------------------------------------

    def _handshake(self, _: int) -> None:
        try:
            if self._other_port is None:
                if self._stream.silent and self._state.permissive and self._is_plaintext():
                    self._hand_over()
                    return
                if self._application.probe.is_down and self._is_starting():
                    self._await_probe()
                    return
            done = self._stream.handshake()
        except OSError as error:
            if self._stream.silent:
                self.abort("closed without sending data", SILENT)  # typical of health checks
            else:
                self._refuse(failed(error))
            return
        if done:
            self._stop_timer()
            self._handshake_done()
            self._authorize()
        elif self in self._state.parked and not self.silent:
            del self._state.parked[self]
            self._state.handshaking[self] = self._io.now

    def _is_starting(self) -> bool:
        return self._stream.silent and bool(self._io.peek(self._stream.socket))

    def _await_probe(self) -> None:
        self._io.hand_over(self._stream.socket, self._on_early_close)
        self._io.change(self._stream.socket, 0)
        self._application.probe.after_next(self._on_probed)

    def _on_probed(self) -> None:
        if self._application.probe.is_down:
            self.abort("the application refuses connections", "no_endpoint")
        elif not self._over:
            self._io.hand_over(self._stream.socket, self._handshake)
            self._io.change(self._stream.socket, READ)

    def _is_plaintext(self) -> bool:
        return self._io.peek(self._stream.socket) not in {b"", HANDSHAKE}

    def _hand_over(self) -> None:
        """Leave the connection to :func:`permissive`."""
        self._over = True
        self._stop_timer()
        self._io.forget(self._stream.socket)
        self._state.forget(self)
        plaintext = permissive(self._state, self._stream.socket, self._application)
        plaintext.start()
        if self._is_draining:
            plaintext.drain()

    def _refuse(self, bad_peer: BadPeer) -> None:
        self._state.tally.count(HANDSHAKES, DIRECTION, bad_peer.kind)
        self.abort(str(bad_peer), "handshake")

    def _handshake_done(self) -> None:
        self._state.parked.pop(self, None)
        if self._state.handshaking.pop(self, None) is not None:
            self._state.on_capacity_freed()

    def _on_handshake_timeout(self) -> None:
        self._state.tally.count(HANDSHAKES, DIRECTION, "timeout")
        self.abort("the handshake took too long", "timeout")

    # -- authorization -----------------------------------------------------------------------------

    def _authorize(self) -> None:
        state = self._state
        assert state.snapshot is not None
        try:
            self._identity = identity_of(
                self._stream.tls,
                trust_domain=state.snapshot.trust_domain,
                others=state.snapshot.other_trust_domains,
                wall=self._io.wall(),
            )
        except BadPeer as error:
            self._refuse(error)
            return
        state.tally.count(HANDSHAKES, DIRECTION, OK)
        if state.contexts is not None:
            state.contexts.accepted(self._stream.tls)
        source = self._identity.service
        self._account.peer = self._account.source = source
        public = state.public
        if public is not None and public.protocol == HTTP and self._other_port is None:
            self._listen(self._identity)
            return
        admission = state.rbac.admit(source, self._port)
        state.note(source, admission)
        if admission.allowed:
            self._reason = admission.reason
            self._account.admission = admission
            self._dial()
        else:
            self._deny(admission)

    def _deny(self, admission: Admission) -> None:
        self._account.admission = admission
        layer = str(admission.layer)
        self._state.tally.count(DENIALS, self._account.peer, admission.rule, layer)
        reason, public = admission.reason, self._state.public
        if self._other_port is not None:
            self._account.endpoint = str(self._other_port)
        elif admission.layer == 7 and public is not None and public.protocol in HTTP2:
            reason += f"; only Envoy authorizes {public.protocol} requests"
        self.abort(reason, "denied")

    # -- requests ----------------------------------------------------------------------------------

    def _listen(self, identity: ServiceIdentity) -> None:
        """Serve HTTP, authorizing each request."""
        if self._is_over_limit():
            return
        self._account.opened()
        self._account.carries_requests = True
        state, application = self._state, self._application
        source = state.source_of(self._stream.socket, state.public.app) if state.public else ""
        certificate = self._stream.tls.getpeercert(binary_form=True) or b""
        pool = application.pool_from(source)
        side = InboundRequests(state, application, pool, identity, certificate)
        session = Session(self._io, self._stream, side, self._on_session_end)
        self._io.forget(self._stream.socket)
        self._session = session
        if self._is_draining:  # the drain began during the handshake
            self.drain()
        session.start()

    def _on_session_end(self, why: str) -> None:
        if why and self._outcome == OK:
            self._outcome, self._reason = "reset", why
        self._leave()

    # -- the application ---------------------------------------------------------------------------

    def _dial(self) -> None:
        public = self._state.public
        if self._other_port is not None:
            app, timeout = self._other_port, PATIENT_TIMEOUT
        elif public is not None:
            app, timeout = self._program(public), public.connect_timeout
        else:
            self.abort("the service is not served here any more", "no_endpoint")
            return
        if self._is_over_limit():
            return
        self._account.endpoint = str(app)
        self._account.attempts = 1
        try:
            source = self._state.source_of(self._stream.socket, app)
            self._app, connected = self._io.connect(app, source)
        except OSError as error:
            self._on_dial_failed(error)
            return
        if connected:
            self._start_relay(None)
            return
        # not to _shake: buffered data would make it authorize and dial a second time
        self._io.hand_over(self._stream.socket, self._on_early_close)
        self._io.change(self._stream.socket, 0)
        self._io.watch(self._app, self._dialled, WRITE)
        self._timer = self._io.at(self._io.now + timeout, self._on_connect_timeout)

    def _program(self, public: Public) -> Address:
        """Where the program takes this call. A container has an address in each of its networks."""
        snapshot = self._state.snapshot
        if snapshot is None or snapshot.container is None:
            return public.app
        return self._state.program_at(self._io.bound(self._stream.socket).host)

    def _is_over_limit(self) -> bool:
        """Whether the service's connection limit is exceeded; if so, close this connection."""
        refusal = self._state.admitted.take()
        if refusal is not None:
            self.abort(f"more than {refusal.at} connections", "overflow")
            return True
        self._admitted = True
        return False

    def _dialled(self, _: int) -> None:
        assert self._app is not None
        if (failure := self._io.failure(self._app)) is not None:
            self._on_dial_failed(failure)
            return
        self._stop_timer()
        self._start_relay(WRITE)

    def _on_dial_failed(self, error: OSError) -> None:
        if self._other_port is None:
            self._application.probe.dial_failed(error)
        self._note_other_port(error_text(error))
        self.abort(f"the application: {error_text(error)}", "no_endpoint")

    def _on_early_close(self, _: int) -> None:
        self.abort("the downstream closed while connecting to the application", "reset")

    def _note_other_port(self, error: str) -> None:
        if self._other_port is not None:
            self._state.note_port(self._other_port, error)

    def _on_connect_timeout(self) -> None:
        self._note_other_port("connecting timed out")
        self.abort("the application did not accept the connection in time", "timeout")

    def _start_relay(self, app_mask: int | None) -> None:
        assert self._app is not None
        self._note_other_port("")
        self._account.opened()
        self._relay = self._account.relay = Relay(
            self._state.batch,
            self._stream,
            PlainStream(self._app),
            self._state.bounds,
            self._relayed,
        )
        self._relay.start(near_mask=READ if app_mask is None else 0, far_mask=app_mask)

    # -- closing -----------------------------------------------------------------------------------

    def _relayed(self, why: str) -> None:
        if why and self._outcome == OK:
            self._outcome, self._reason = "reset", why
        self._leave()

    def _give_up(self) -> None:
        """Close whatever is not being relayed yet."""
        self._stop_timer()
        self._handshake_done()
        for socket in (self._stream.socket, self._app):
            if socket is not None:
                self._io.forget(socket)
                socket.close()
        self._leave()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _leave(self) -> None:
        self._over = True
        if self._admitted:
            self._state.admitted.give()
        session, relay = self._session, self._relay
        self._session = self._relay = None
        if session and session.first_bytes:  # another proxy's pool may well be silent
            self._account.note_no_request(session.first_bytes, self._state.tally, OBSERVED)
        received = session.received_bytes if session else relay.received if relay else 0
        sent = session.sent_bytes if session else relay.sent if relay else 0
        self._account.closed(
            self._outcome,
            self._reason,
            received=received,
            sent=sent,
        )
        self._state.inbound.discard(self)
        self._state.on_capacity_freed()

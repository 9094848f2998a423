"""A call between two units of one node proxy. It takes one hop, without TLS.

The caller's identity is that of the worker whose listener accepted the call. The caller's event
loop runs the call, so the caller pays for it, and the callee's state authorizes and counts it.

Invariants
    L1  The program is dialed only after the network path is open and the callee has authorized.
    L2  From its arrival to its end, a call is among the callee's inbound connections, so a deny or
        a drain of the callee reaches it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, override

from lictor.connect.proxy.io.interfaces import WRITE, Socket, Timer
from lictor.connect.proxy.policy.rbac import Admission
from lictor.connect.proxy.stats import DENIALS, Tally
from lictor.connect.proxy.tls.contexts import error_text
from lictor.connect.proxycfg.snapshot import HTTP, Address, Endpoint, Public

from .dialer import LONG_ATTEMPT, Failed
from .network_paths import NetworkPath
from .relay import Relay
from .streams import PlainStream
from .worker_state import EXHAUSTED, OK, ConnectionStats, WorkerState

DIRECTION: Final = "inbound"
POLL_INTERVAL: Final = 0.02
"""Seconds between looks for a callee that this process does not serve yet."""
CLOSED: Final = "the port is closed to the mesh"
STOPPED: Final = "the container has stopped"


def takes_one_hop(caller: WorkerState, endpoint: Endpoint, *, is_http: bool) -> bool:
    """Whether a call to ``endpoint`` stays in this process.

    While the two ends disagree about the protocol, mutual TLS lets each keep its own.
    """
    container = caller.snapshot.container if caller.snapshot else None
    peer = container.local_peers.get(endpoint.service_id) if container else None
    if peer is None or endpoint.host not in peer.hosts or endpoint.sni:
        return False
    callee = caller.local_workers.get(endpoint.service_id)
    if callee is None or (public := _declared(callee, endpoint)) is None:
        return callee is None or not is_http
    return is_http == (public.protocol == HTTP)


def _declared(callee: WorkerState, endpoint: Endpoint) -> Public | None:
    """The callee's declared port, if ``endpoint`` means it.

    A caller whose snapshot lags behind dials that as another port. It gets the same checks.
    """
    public = callee.public
    return public if public and endpoint.port in {public.bind.port, public.app.port} else None


class LocalCall(ABC):
    """What a TCP connection and a caller's HTTP requests share: the way to the callee's program.

    After :meth:`dial`, a subclass's :meth:`authorize` is called, and then ``ready`` or ``failed``.
    """

    silent: Final = False

    def __init__(self, caller: WorkerState, endpoint: Endpoint, *, is_http: bool) -> None:
        self.caller = caller
        self.callee: WorkerState | None = None
        """Set from the call's arrival on: L2."""
        self.is_over = False
        self._io = caller.io
        self._endpoint = endpoint
        self._is_http = is_http
        self._other_port = 0
        """The called port, unless that is the declared one."""
        self._is_declared = False
        self._path: NetworkPath | None = None
        self._account: ConnectionStats | None = None
        self._is_admitted = False
        self._callbacks: tuple[Callable[[PlainStream], None], Failed] | None = None
        """Set while it dials."""
        self._began = 0.0
        self._timer: Timer | None = None
        self._socket: Socket | None = None

    @abstractmethod
    def authorize(self, callee: WorkerState) -> bool:
        """Decide on the call. A refusal ends the dial, by :meth:`fail_dial` or :meth:`cancel`."""

    @abstractmethod
    def on_unreached(self, outcome: str, why: str) -> None:
        """The program has not accepted the connection. The dial fails next."""

    @abstractmethod
    def abort(self, why: str, outcome: str) -> None:
        """End the call, and what the caller does with it."""

    @abstractmethod
    def reauthorize(self) -> None:
        """Decide again after a policy change."""

    @abstractmethod
    def drain(self) -> None:
        """Close as soon as nothing is in flight."""

    @property
    def requesting_peer(self) -> str:
        """The peer label, while an HTTP request is in flight."""
        return ""

    @property
    def owner(self) -> object:
        """The requester, while it dials."""
        return self._callbacks[0] if self._callbacks else None

    def leads_to(self, endpoint: Endpoint) -> bool:
        """Whether ``endpoint`` is the same container. Another one can get its address."""
        return endpoint.service_id == self._endpoint.service_id

    def sample(self, gauges: Tally) -> None:
        """Count what it has carried so far."""
        if self._account is not None:
            self._account.sample(gauges)

    # -- dialing -----------------------------------------------------------------------------------

    def dial(self, ready: Callable[[PlainStream], None], failed: Failed) -> None:
        """Prepare the connection attempt that :meth:`start` begins."""
        self._callbacks, self._began = (ready, failed), self._io.now

    def start(self) -> None:
        """Find the callee and the path to it."""
        self._timer = None
        if self.callee is not None:
            self._connect(self.callee)
        elif (callee := self.caller.local_workers.get(self._endpoint.service_id)) is None:
            self._await_callee()
        elif (port := self._called_port(callee)) is None:
            self._fail_path(CLOSED)
        elif callee is self.caller:
            self._arrive(callee)
        else:
            assert self.caller.network_paths is not None
            self._path = self.caller.network_paths.to(Address(host=self._endpoint.host, port=port))
            self._path.join(self)
            if self._path.is_open:
                self._arrive(callee)

    def _await_callee(self) -> None:
        container = self.caller.snapshot.container if self.caller.snapshot else None
        if container is not None and self._endpoint.service_id in container.local_peers:
            self._timer = self._io.at(self._io.now + POLL_INTERVAL, self.start)
        else:
            self._fail_path(STOPPED)

    def cancel(self) -> None:
        """Cancel the attempt."""
        if self._callbacks is not None and self._io.now - self._began >= LONG_ATTEMPT:
            self._note_failure("connecting timed out")
        self._stop_dialing()

    def fail_dial(self, why: str, *, is_ours: bool = False) -> None:
        """End the attempt, if there is one. With ``is_ours``, the endpoint is not to blame."""
        if (callbacks := self._stop_dialing()) is not None:
            callbacks[1](why, is_ours)

    def on_path_open(self) -> None:
        """Go on with the call that waited. The callee's ports may have changed meanwhile."""
        callee = self.caller.local_workers.get(self._endpoint.service_id)
        if callee is None:
            self._fail_path(STOPPED)
        elif self._called_port(callee) is None:
            self._fail_path(CLOSED)
        else:
            self._arrive(callee)

    def on_path_closed(self, why: str) -> None:
        """End the call, which the network would not carry."""
        if self.callee is None:
            self._fail_path(why)
        else:
            self.abort(why, "reset")

    def _called_port(self, callee: WorkerState) -> int | None:
        """The program's port that the endpoint stands for; ``None`` if the mesh may not call it."""
        endpoint, self._other_port = self._endpoint, 0
        assert callee.snapshot is not None
        assert self.caller.snapshot is not None
        if (public := _declared(callee, endpoint)) is not None:
            self._is_declared = True
            return public.app.port if self._is_http == (public.protocol == HTTP) else None
        calling, called = self.caller.snapshot.container, callee.snapshot.container
        peer = calling.local_peers.get(endpoint.service_id) if calling else None
        if self._is_http or self._is_declared or not (peer and called and called.inbound):
            return None
        self._other_port = endpoint.port
        return None if endpoint.port in peer.closed else endpoint.port

    def _fail_path(self, why: str) -> None:
        self._note_failure(why)
        self.leave("no_endpoint", why)
        self.fail_dial(why)

    def _note_failure(self, why: str) -> None:
        """Record it for the doctor. Its check covers a program that refuses its declared port."""
        endpoint = self._endpoint
        if self.callee is None:
            self.caller.unreached.note((endpoint.host, endpoint.port), why)
        elif self._other_port:
            self.callee.note_port(Address(host=endpoint.host, port=endpoint.port), why)

    def _arrive(self, callee: WorkerState) -> None:
        self.caller.unreached.forget((self._endpoint.host, self._endpoint.port))
        self.callee = callee
        callee.inbound.add(self)
        callee.local_calls += 1
        account = self._account = ConnectionStats(callee, DIRECTION, self.caller.service)
        account.source, account.is_other_port = self.caller.service, bool(self._other_port)
        account.carries_requests = self._is_http
        if not self._is_http:
            self._connect(callee)
        elif self._admit(callee):  # it counts from its first request on, allowed or not
            account.opened()
            self._connect(callee)

    def _admit(self, callee: WorkerState) -> bool:
        """Count the call against the callee's connection limit, or else end it."""
        if (refusal := callee.admitted.take()) is not None:
            why = f"more than {refusal.at} connections"
            self.leave("overflow", why)
            self.fail_dial(why)
        self._is_admitted = refusal is None
        return self._is_admitted

    def _connect(self, callee: WorkerState) -> None:
        if not (self.authorize(callee) and (self._is_admitted or self._admit(callee))):  # L1
            return
        assert self._account is not None
        host = self._endpoint.host
        if self._other_port:
            program = Address(host=host, port=self._other_port)
        else:
            program = callee.program_at(host)
        self._account.endpoint, self._account.attempts = str(program), 1
        try:
            self._socket, _ = callee.io.connect(program, callee.source_for(self._source(), program))
        except OSError as error:
            self._on_refused(error)
        else:
            self._io.watch(self._socket, self._on_connected, WRITE)
            if not self._other_port and (public := callee.public) is not None:
                self._timer = self._io.at(self._io.now + public.connect_timeout, self._on_timeout)

    def _source(self) -> str:
        """The caller's address. One that the engine has not given it could be the callee's own."""
        source = self._endpoint.host if self._path is None else self._path.source
        container = self.caller.snapshot.container if self.caller.snapshot else None
        return source if container and source in container.addresses else ""

    def _on_connected(self, events: int) -> None:
        socket, callbacks = self._socket, self._callbacks
        assert socket is not None
        assert callbacks is not None
        if events != WRITE and (error := self._io.failure(socket)) is not None:
            self._on_refused(error)
            return
        self._io.forget(socket)
        if self._timer is not None:
            self._timer.cancel()
        self._socket = self._callbacks = self._timer = None
        if self._other_port:
            self._note_failure("")
        callbacks[0](PlainStream(socket))

    def _on_refused(self, error: OSError) -> None:
        why = f"the application: {error_text(error)}"
        self._note_failure(error_text(error))
        self.on_unreached("no_endpoint", why)
        self.fail_dial(why, is_ours=error.errno in EXHAUSTED)

    def _on_timeout(self) -> None:
        why = "the application did not accept the connection in time"
        self.on_unreached("timeout", why)
        self.fail_dial(why)

    def _stop_dialing(self) -> tuple[Callable[[PlainStream], None], Failed] | None:
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._io.forget(self._socket)
            self._socket.close()
        callbacks, self._callbacks, self._timer, self._socket = self._callbacks, None, None, None
        return callbacks

    # -- closing -----------------------------------------------------------------------------------

    def leave(self, outcome: str, why: str, *, received: int = 0, sent: int = 0) -> None:
        """End the call at the callee, once. ``received`` counts the bytes from the caller."""
        if self.is_over:
            return
        self.is_over = True
        if self._path is not None:
            self._path.leave(self)
        if (callee := self.callee) is not None and self._account is not None:
            callee.local_calls -= 1
            if self._is_admitted:
                callee.admitted.give()
            callee.inbound.discard(self)
            self._account.closed(outcome, why, received=received, sent=sent)
            callee.on_capacity_freed()


class LocalConnection(LocalCall):
    """One TCP connection. ``cut`` resets the caller's side, with a reason and an outcome."""

    def __init__(
        self, caller: WorkerState, endpoint: Endpoint, cut: Callable[[str, str], None]
    ) -> None:
        super().__init__(caller, endpoint, is_http=False)
        self._cut = cut
        self._outcome, self._reason = OK, ""

    @override
    def drain(self) -> None:
        """Do nothing: the message boundaries of a TCP stream are unknown."""

    @override
    def authorize(self, callee: WorkerState) -> bool:
        """Decide by the callee's intentions."""
        assert self._account is not None
        admission = callee.rbac.admit(self.caller.service, self._other_port)
        callee.note(self.caller.service, admission)
        self._account.admission, self._reason = admission, admission.reason
        if not admission.allowed:
            self._deny(callee, admission)
        return admission.allowed

    @override
    def reauthorize(self) -> None:
        """Close the connection if the new policy denies it."""
        assert self.callee is not None
        admission = self.callee.rbac.admit(self.caller.service, self._other_port)
        if not admission.allowed:
            self._deny(self.callee, admission)

    @override
    def on_unreached(self, outcome: str, why: str) -> None:
        """End the call."""
        self.leave(outcome, why)

    def _deny(self, callee: WorkerState, admission: Admission) -> None:
        assert self._account is not None
        self._account.admission = admission
        if self._other_port:
            self._account.endpoint = str(Address(host=self._endpoint.host, port=self._other_port))
        callee.tally.count(DENIALS, self.caller.service, admission.rule, str(admission.layer))
        self.abort(admission.reason, "denied")

    @override
    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        if not self.is_over:
            self._outcome, self._reason = outcome, why
            self._cut(why, "reset")

    @override
    def cancel(self) -> None:
        """Cancel the attempt, which ends the call."""
        super().cancel()
        if self._outcome == OK:
            self._outcome, self._reason = "reset", "the caller gave up while connecting"
        self.leave(self._outcome, self._reason)

    def opened(self, relay: Relay) -> None:
        """Count the connection that ``relay`` carries from now on."""
        assert self._account is not None
        self._account.opened()
        self._account.relay = relay

    def closed(self, relay: Relay, why: str) -> None:
        """``relay`` has ended; ``why`` is empty if that was clean."""
        if why and self._outcome == OK:
            self._outcome, self._reason = "reset", why
        self.leave(self._outcome, self._reason, received=relay.received, sent=relay.sent)

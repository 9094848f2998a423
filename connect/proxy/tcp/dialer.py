"""Connection attempts: plaintext to the application, or mutual TLS to an endpoint.

Unless cancelled, an attempt calls ``ready`` or ``failed`` once, possibly during ``start``.
``failed`` gets the reason, and whether local resources ran out, which is not the peer's fault.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

from lictor.connect.proxy.io.interfaces import READ, WRITE, Socket, WorkerIO
from lictor.connect.proxy.stats import HANDSHAKES
from lictor.connect.proxy.tls.contexts import BadPeer, error_text, expect, identity_of
from lictor.connect.proxy.tls.contexts import failed as kind_of
from lictor.connect.proxycfg.snapshot import Address, Endpoint

from .streams import PlainStream, SecureStream
from .worker_state import EXHAUSTED, OK, WorkerState

Failed: TypeAlias = Callable[[str, bool], None]

LONG_ATTEMPT: Final = 0.9
"""Seconds after which an attempt that is cancelled has timed out."""


class PlainDialer:
    """A plaintext connection attempt on this host."""

    def __init__(
        self,
        io: WorkerIO,
        address: Address,
        ready: Callable[[PlainStream], None],
        failed: Failed,
        source: str = "",
    ) -> None:
        self._io = io
        self._address = address
        self._source = source
        self._ready = ready
        self._failed = failed
        self._socket: Socket | None = None

    @property
    def owner(self) -> object:
        """The requester."""
        return self._ready

    def start(self) -> None:
        """Start connecting."""
        try:
            self._socket, _ = self._io.connect(self._address, self._source)
        except OSError as error:
            self._failed(error_text(error), error.errno in EXHAUSTED)
            return
        self._io.watch(self._socket, self._connected, WRITE)

    def cancel(self) -> None:
        """Cancel the attempt."""
        if self._socket is not None:
            socket, self._socket = self._socket, None
            self._io.forget(socket)
            socket.close()

    def _connected(self, _: int) -> None:
        socket, self._socket = self._socket, None
        assert socket is not None
        self._io.forget(socket)
        failure = self._io.failure(socket)
        if failure is not None:
            socket.close()
            self._failed(error_text(failure), False)  # noqa: FBT003 - the other end is to blame
        else:
            self._ready(PlainStream(socket))


class Dialer:
    """A mutual TLS connection attempt that verifies the endpoint's identity."""

    def __init__(
        self,
        state: WorkerState,
        endpoint: Endpoint,
        ready: Callable[[SecureStream], None],
        failed: Failed,
    ) -> None:
        self._state = state
        self._io = state.io
        self._endpoint = endpoint
        self._path = (endpoint.host, endpoint.port)
        self._begun = state.io.now
        self._ready = ready
        self._failed = failed
        self._stream: SecureStream | None = None
        self._plain: PlainDialer | None = None
        """Only while it connects, since it refers back to this."""

    @property
    def owner(self) -> object:
        """The requester."""
        return self._ready

    def start(self) -> None:
        """Start connecting."""
        endpoint = self._endpoint
        address = Address(host=endpoint.host, port=endpoint.port, is_marked=endpoint.is_marked)
        self._plain = PlainDialer(self._io, address, self._connected, self._unreachable)
        self._plain.start()

    def cancel(self) -> None:
        """Cancel the attempt."""
        plain, self._plain = self._plain, None
        if self._io.now - self._begun >= LONG_ATTEMPT:
            step = "the TLS handshake" if plain is None else "connecting"
            self._state.unreached.note(self._path, f"{step} timed out")
        if plain is not None:
            plain.cancel()
        elif self._stream is not None:
            self._close()

    def _unreachable(self, why: str, is_ours: bool) -> None:  # noqa: FBT001 - as in ``Failed``
        self._plain = None
        if not is_ours:
            self._state.unreached.note(self._path, why)
        self._failed(why, is_ours)

    def _connected(self, plain: PlainStream) -> None:
        state, self._plain = self._state, None
        assert state.contexts is not None
        self._stream = SecureStream(
            plain.socket,
            state.contexts.client,
            server_side=False,
            session=state.sessions.of(self._endpoint),
            server_name=self._endpoint.sni or None,
        )
        self._io.watch(plain.socket, self._handshake, READ)
        try:
            self._stream.send_hello()
        except OSError as error:
            self._refuse(kind_of(error))

    def _handshake(self, _: int) -> None:
        stream, snapshot = self._stream, self._state.snapshot
        assert stream is not None
        assert snapshot is not None
        try:
            if not stream.handshake():
                return
            identity = identity_of(
                stream.tls,
                trust_domain=snapshot.trust_domain,
                others=snapshot.other_trust_domains,
                wall=self._io.wall(),
            )
            expect(identity, self._endpoint)
        except OSError as error:
            self._refuse(kind_of(error))
            return
        except BadPeer as error:
            self._refuse(error)
            return
        self._state.tally.count(HANDSHAKES, "outbound", OK)
        self._state.unreached.forget(self._path)
        self._io.forget(stream.socket)
        self._ready(stream)

    def _refuse(self, bad_peer: BadPeer) -> None:
        self._state.tally.count(HANDSHAKES, "outbound", bad_peer.kind)
        self._state.unreached.note(self._path, str(bad_peer))
        self._state.sessions.drop(self._endpoint)
        self._close()
        self._failed(str(bad_peer), False)  # noqa: FBT003 - the other end is to blame

    def _close(self) -> None:
        assert self._stream is not None
        self._io.forget(self._stream.socket)
        self._stream.socket.close()

"""Admits an agent's TLS connections by the peer's key, and ends those of removed hosts.

``hosts/admission.py`` decides. No certificate is parsed until the cluster manages its hosts.

Invariants
    H1  An unknown key is refused RPC only after the records were brought up to date, or that has
        failed: the host may have just enrolled.
    H2  A connection belongs to the host that it was admitted for, also after that host has
        replaced its key. It ends with that host's record.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Protocol
from urllib.parse import unquote
from weakref import WeakKeyDictionary

import structlog

from lictor.raft.transport.handshake import Rejected
from lictor.raft.transport.stream import Stream
from lictor.registry.hosts.admission import (
    ALREADY_RUNNING,
    REMOVED,
    UNRECORDED,
    PeerKey,
    Use,
    client_refusal,
    key_tag,
    refusal,
    server_datacenters,
)
from lictor.registry.hosts.identity import key_id, parse_uri
from lictor.registry.model.hosts import Host
from lictor.runtime.rejections import Reason
from lictor.runtime.tasks import cancel_and_wait
from lictor.runtime.tls import SecureStream

from .tls import peer_names
from .tls_streams import Retirable

log = structlog.get_logger("agent")

RESPONSE_GRACE: Final = 0.5
"""Seconds until a removed host's RPC connection ends: the removal may have come through it."""

_AUTO_ENCRYPT_URI: Final = re.compile(r"spiffe://[^/]+/agent/client/dc/[^/]+/id/([^/]+)")


class HostRecords(Protocol):
    """What a server knows of the hosts."""

    @property
    def is_managed(self) -> bool:
        """Whether the cluster keeps records of its hosts."""

    @property
    def is_current(self) -> bool:
        """Whether this is a leader whose records are up to date."""

    async def catch_up(self) -> bool:
        """Wait briefly for the latest records; return whether they are here."""

    def may_need(self, address: tuple[str, int]) -> bool:
        """Whether Raft may need the server at ``address`` although its key is not known."""

    def host_of(self, key: str) -> Host | None:
        """The host that has the key with this ID."""

    def exists(self, host: Host) -> bool:
        """Whether ``host`` is still recorded, with whatever key."""

    def is_removed(self, peer: PeerKey) -> bool:
        """Whether ``peer`` is known as a removed host."""

    def running_elsewhere(self, host: Host, address: str) -> str:
        """The address at which ``host`` is alive, if that is not the host of ``address``."""

    def log_copy(self, host: Host, *, original: str, copy: str) -> None:
        """Report that ``host`` was refused at the address ``copy``."""


@dataclass(slots=True)
class _Connection:
    use: Use
    carries_log: bool = False
    """Whether it is an outgoing Raft stream, which has the log as soon as this server leads."""
    peer: PeerKey | None = None
    host: Host | None = None
    """The record that it was admitted for (H2)."""
    caught_up: bool | None = None
    """The outcome of the catch-up that it has waited for (H1)."""


class HostGate:
    """The admission of one agent's connections."""

    def __init__(self, domain: str) -> None:
        self._domain = domain
        self.records: HostRecords | None = None
        """``None`` on a client agent, which knows only the removed keys."""
        self.on_refused: Callable[[], None] = lambda: None
        """Called when a server has refused this agent's own key."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when :attr:`own_tag` or :attr:`removed_tags` has changed."""
        self.own_tag = ""
        self._own_keys: tuple[str, ...] = ()
        """The present one and the one before, which local programs may still have."""
        self.removed_tags: frozenset[str] = frozenset()
        self._removed: frozenset[str] = frozenset()
        self._connections: WeakKeyDictionary[SecureStream, _Connection] = WeakKeyDictionary()
        self._waiting: dict[SecureStream, Callable[[], None]] = {}
        self._catching_up: asyncio.Task[None] | None = None

    def set_own_key(self, key: str) -> None:
        """Have gossip label this agent with the key of this ID."""
        if self.own_tag != key_tag(key):
            self.own_tag, self._own_keys = key_tag(key), (key, *self._own_keys[:1])
            self.on_change()

    def set_removed_keys(self, keys: Iterable[str]) -> None:
        """Refuse the keys with these IDs, also on open connections."""
        if (removed := frozenset(keys)) != self._removed:
            self._removed, self.removed_tags = removed, frozenset(map(key_tag, removed))
            self.review()
            self.on_change()

    def report_refusal(self) -> None:
        """A server has refused this agent's own key."""
        self.on_refused()

    async def close(self) -> None:
        """Stop waiting for the records."""
        await cancel_and_wait(self._catching_up)

    # -- new connections ---------------------------------------------------------------------------

    def check_handshake(self, role: str, stream: SecureStream) -> None:
        """Check an outgoing, HTTPS or gRPC connection; raises ``ssl.SSLError`` to refuse it."""
        if role == "outgoing":
            use = Use.RAFT if isinstance(stream.get_protocol(), Stream) else Use.CALL_RPC
        elif role in ("https", "grpc"):
            use = Use.SERVE_API
        else:
            return  # the server port calls admit() once it knows the protocol
        connection = self._connections[stream] = _Connection(use, carries_log=use is Use.RAFT)
        if reason := self._refusal(stream, connection):
            error = ssl.SSLError(ssl.SSL_ERROR_SSL, reason)
            error.reason = reason
            raise error

    def admit(self, stream: SecureStream, use: Use, retry: Callable[[], None]) -> bool:
        """Check a connection to the server port. If it must wait, ``retry`` is called later.

        Raises:
            Rejected: its key is not admitted.
        """
        connection = self._connections.setdefault(stream, _Connection(use))
        if stream in self._waiting:
            return False
        if connection.caught_up is None and self._is_in_doubt(stream, connection):
            self._after_catch_up(stream, retry)
            return False
        if reason := self._refusal(stream, connection):
            raise Rejected(Reason.WRONG_IDENTITY, reason)
        return True

    def address_check(self, stream: SecureStream) -> Callable[[str], None] | None:
        """What refuses a second copy of the admitted host, by the address in its handshake."""
        records, host = self.records, self._connections[stream].host
        if records is None or host is None:
            return None

        def check(address: str) -> None:
            if other := records.running_elsewhere(host, address):
                records.log_copy(host, original=other, copy=address.rpartition(":")[0].strip("[]"))
                raise Rejected(
                    Reason.WRONG_IDENTITY,
                    f'the host "{host.name}" {ALREADY_RUNNING} {other}; '
                    "its new address is admitted as soon as it no longer answers there",
                )

        return check

    def host_at(self, stream: asyncio.BaseTransport | None) -> Host | None:
        """The record of the key that the peer of ``stream`` has proved."""
        if not isinstance(stream, SecureStream) or stream not in self._connections:
            return None
        connection = self._connections[stream]
        return None if self._refusal(stream, connection) else connection.host

    # -- open connections --------------------------------------------------------------------------

    def review(self) -> None:
        """End the connections that the records no longer admit."""
        for stream, connection in list(self._connections.items()):
            if stream.is_closing() or stream in self._waiting:
                continue
            if reason := self._refusal(stream, connection):
                peer = stream.get_extra_info("peername") or ("",)
                log.info("connection of a host closed", address=peer[0], reason=reason)
                del self._connections[stream]
                if isinstance(protocol := stream.get_protocol(), Retirable):
                    protocol.retire()
                if connection.use in (Use.SERVE_RPC, Use.CALL_RPC):
                    asyncio.get_running_loop().call_later(RESPONSE_GRACE, stream.abort)
                else:
                    stream.abort()

    def _refusal(self, stream: SecureStream, connection: _Connection) -> str:
        records = self.records if self.records is not None and self.records.is_managed else None
        if records is None and not (self._removed or self._own_keys):
            return ""
        peer = connection.peer = connection.peer or self._peer_of(stream)
        if peer is None:
            return ""
        if records is None:
            is_removed, is_own = peer.key_id in self._removed, peer.key_id in self._own_keys
            return client_refusal(peer, connection.use, is_removed=is_removed, is_own=is_own)
        host = records.host_of(peer.key_id)
        if host is None and connection.host is not None:  # H2
            return "" if records.exists(connection.host) else UNRECORDED
        connection.host = host
        is_current = connection.caught_up or records.is_current
        if connection.carries_log and host is None and not is_current:
            is_current = not records.may_need(stream.get_extra_info("peername") or ("", 0))
        return refusal(
            peer, connection.use, host, is_removed=records.is_removed(peer), is_current=is_current
        )

    def _peer_of(self, stream: SecureStream) -> PeerKey | None:
        tls = stream.get_extra_info("ssl_object")
        certificate = tls.getpeercert(binary_form=True)
        if certificate is None:
            return None
        names = peer_names(tls)
        uris = [name for kind, name in names if kind == "uri"]
        node = next(filter(None, map(_AUTO_ENCRYPT_URI.fullmatch, uris)), None)
        return PeerKey(
            _key_id_of(certificate),
            is_marked=any(map(parse_uri, uris)),
            server_of=server_datacenters(
                (name for kind, name in names if kind == "dns"), self._domain
            ),
            auto_encrypt_node=unquote(node[1]) if node else "",
        )

    # -- unknown keys ------------------------------------------------------------------------------

    def _is_in_doubt(self, stream: SecureStream, connection: _Connection) -> bool:
        """Whether newer records could change the decision. Raft cannot wait: it brings them."""
        if connection.use is Use.RAFT or self.records is None or not self.records.is_managed:
            return False
        reason, peer = self._refusal(stream, connection), connection.peer
        if reason == REMOVED or peer is None or connection.host is not None:
            return False
        return peer.is_marked or bool(peer.server_of)

    def _after_catch_up(self, stream: SecureStream, retry: Callable[[], None]) -> None:
        self._waiting[stream] = retry
        if self._catching_up is None or self._catching_up.done():
            self._catching_up = asyncio.get_running_loop().create_task(self._catch_up())

    async def _catch_up(self) -> None:
        """One catch-up serves all the connections that arrived before it began."""
        assert self.records is not None
        while streams := list(self._waiting):
            caught_up = await self.records.catch_up()
            for stream in streams:
                retry = self._waiting.pop(stream)
                self._connections[stream].caught_up = caught_up
                if not stream.is_closing():
                    retry()


def _key_id_of(certificate: bytes) -> str:
    """Of a certificate in DER form. One that only OpenSSL can read has an ID that no host has."""
    from cryptography import exceptions, x509  # saves 7 MB in an unmanaged cluster
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    try:
        key = x509.load_der_x509_certificate(certificate).public_key()
    except ValueError, x509.InvalidVersion, exceptions.UnsupportedAlgorithm:
        return key_id(certificate)
    return key_id(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))

"""The channel on which hosts get their credentials (``docs/decisions/0027``).

It is TLS on the server port, chosen by :data:`~.tls.HOSTS_ALPN`, without a client certificate. The
server sends a challenge, the host a signed request, and the server its reply.

Invariants
    H1  A host sends nothing before it has seen a server's certificate under a root that it knows.
    H2  A signature covers the server's key and its nonce, so it is useless on other connections.
    H3  A connection counts as a pending handshake until it ends, which bounds their number.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias, cast, override

import msgspec
import structlog
from msgspec.structs import replace

from lictor.error_codes import parse_code
from lictor.registry.errors import InvalidRequest, Refused, RegistryError, Unavailable
from lictor.registry.hosts import agent_ca
from lictor.registry.hosts.messages import (
    AskLeader,
    CalledBack,
    Challenge,
    CredentialRequest,
    Denial,
    Grant,
    Message,
    Proof,
    Reply,
)
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import InvalidAddress
from lictor.runtime.admission import AdmittedConnection, close_gracefully
from lictor.runtime.interfaces import Clock, Runtime
from lictor.runtime.rejections import Reason
from lictor.runtime.tls import Outgoing, SecuredNetwork, describe_tls_error
from lictor.runtime.tls_context import client_context

from .tls import HOSTS_ALPN

log = structlog.get_logger("agent")

SERVER_PORT: Final = 8300
NONCE_BYTES: Final = 32
LENGTH_BYTES: Final = 4
MAX_REQUEST_BYTES: Final = 8 * 1024
MAX_REPLY_BYTES: Final = 4 * 1024 * 1024
MAX_LINKS: Final = 64
MAX_REDIRECTS: Final = 3

CONNECT_TIMEOUT: Final = 5.0
REPLY_TIMEOUT: Final = 20.0
"""Seconds. The reply may wait for the primary datacenter."""

_replies: Final[msgspec.msgpack.Decoder[Reply]] = msgspec.msgpack.Decoder(Reply)


class Unverified(Unavailable):
    """No peer proved to be a server of this cluster. Nothing was sent."""


class Proven(NamedTuple):
    """A request whose signatures are good."""

    request: CredentialRequest
    source: str = ""
    """The IP address that it came from."""
    relay_key: bytes = b""
    """If set, only this key has signed."""


Answerer: TypeAlias = Callable[[Proven], Awaitable[Grant | AskLeader | CalledBack]]


async def reply_to(proven: Proven, answer: Answerer) -> Reply:
    """The result of ``answer``, or its error as a denial."""
    try:
        return await answer(proven)
    except RegistryError as error:
        is_final = isinstance(error, Refused | InvalidRequest)
        return Denial(message=str(error), code=error.code.value, is_final=is_final)


def signed_bytes(server_key: bytes, nonce: bytes, request: bytes) -> bytes:
    """What the signatures of a proof cover (H2)."""
    return msgspec.msgpack.encode((HOSTS_ALPN, server_key, nonce, request))


def verify_proof(frame: bytes, server_key: bytes, nonce: bytes) -> Proven:
    """The request in ``frame``. Raises ValueError unless it is signed for this connection."""
    proof = msgspec.msgpack.decode(frame, type=Proof)
    request = msgspec.msgpack.decode(proof.request, type=CredentialRequest)
    signatures = [(proof.relay_key or request.public_key, proof.signature)]
    if request.next_key and not proof.relay_key:
        signatures.append((request.next_key, proof.next_signature))
    content = signed_bytes(server_key, nonce, proof.request)
    if not all(agent_ca.verify(key, signature, content) for key, signature in signatures):
        raise ValueError("wrong signature")
    return Proven(request, relay_key=proof.relay_key)


class _Frames(asyncio.Protocol):
    """Messages with a length prefix. It buffers at most ``limit`` bytes."""

    transport: asyncio.Transport

    def __init__(self, clock: Clock, limit: int) -> None:
        self._clock = clock
        self._limit = limit
        self._buffer = bytearray()
        self._changed = asyncio.Event()
        self._has_ended = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        if len(self._buffer) + len(data) > self._limit:
            self.transport.abort()
        else:
            self._buffer += data
            self._changed.set()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._has_ended = True
        self._changed.set()

    def send(self, message: Message) -> None:
        body = msgspec.msgpack.encode(message)
        self.transport.write(len(body).to_bytes(LENGTH_BYTES) + body)

    async def receive(self, timeout: float) -> bytes:
        """The next message. Raises OSError."""
        until, buffer = self._clock.now() + timeout, self._buffer
        while len(buffer) < (end := LENGTH_BYTES + int.from_bytes(buffer[:LENGTH_BYTES])):
            if self._has_ended:
                raise ConnectionResetError("it closed the connection; it may not manage its hosts")
            self._changed.clear()
            if not await self._clock.wait(self._changed, until=until):
                raise TimeoutError("it does not answer")
        frame = bytes(buffer[LENGTH_BYTES:end])
        del buffer[:end]
        return frame


class HostConnection(_Frames):
    """The server's side of one exchange. ``chain`` is what its TLS context presents."""

    def __init__(
        self, arrival: AdmittedConnection, runtime: Runtime, chain: str, answer: Answerer
    ) -> None:
        super().__init__(runtime.clock, MAX_REQUEST_BYTES)
        self._arrival = arrival
        self._nonce = runtime.secure_rng.randbytes(NONCE_BYTES)
        self._chain = chain
        self._answer = answer
        self._task: asyncio.Task[None] | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._arrival.cancel_timer()  # the exchange has its own; H3
        self._task = asyncio.get_running_loop().create_task(self._serve())

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._arrival.leave()
        if self._task is not None:
            self._task.cancel()  # every request can be repeated
            self._task = None

    async def _serve(self) -> None:
        try:
            # All hosts share one turn, so that a crowd of them delays neither RPC nor Raft.
            await self._arrival.arrivals.call_tasks.run(HOSTS_ALPN, self._exchange())
        except Exception:
            log.exception("failed to answer a host", source=self._arrival.source)
        close_gracefully(self.transport)

    async def _exchange(self) -> None:
        arrival = self._arrival
        own, *links = agent_ca.split(self._chain)
        self.send(Challenge(nonce=self._nonce, cross_signed=tuple(links)))
        try:
            frame = await self.receive(REPLY_TIMEOUT)
            proven = verify_proof(frame, agent_ca.inspect(own).public_key, self._nonce)
        except OSError, ValueError, RecursionError:
            arrival.refuse(Reason.MALFORMED, "no proof of a host's key")
            return
        reply = await reply_to(proven._replace(source=arrival.source), self._answer)
        if isinstance(reply, Denial) and reply.is_final:
            arrival.refuse(Reason.WRONG_IDENTITY, reply.message)
        self.send(reply)


class HostChannel:
    """The side of the holder of the private ``key``, who trusts the public ``root_keys``."""

    def __init__(
        self, runtime: Runtime, *, key: str, root_keys: Sequence[bytes], next_key: str = ""
    ) -> None:
        # OpenSSL would reject an expired certificate, so `_verify` does its job.
        outgoing = Outgoing(client_context(verify=False, protocols=(HOSTS_ALPN,)))
        self._network = SecuredNetwork(runtime.network, runtime.clock, lambda: outgoing)
        self._clock = runtime.clock
        self._key = key
        self._next_key = next_key
        self._root_keys = root_keys
        self.public_key = agent_ca.public_key_of(key)
        self.local_address = ""
        """This host's IP address on the last connection."""

    async def ask(
        self, servers: Iterable[str], request: CredentialRequest, *, local: Answerer | None = None
    ) -> Grant:
        """The grant of a leader, or else the latest one of the others.

        ``local`` is this agent's own server, which is asked first. A request for another key than
        ours is relayed.

        Raises:
            Refused: the cluster's final answer.
            Unverified: all of ``servers`` belong to another cluster.
            Unavailable: none could answer now.
        """
        waiting = list(dict.fromkeys([*([""] if local else []), *servers]))
        redirects: set[str] = set()
        failures: dict[str, str] = {}
        grants: list[Grant] = []
        foreign = 0
        while waiting:
            address = waiting.pop(0)
            try:
                reply = await self._exchange(address, request, local)
            except (Unverified, OSError, InvalidAddress, ValueError, RecursionError) as error:
                foreign += isinstance(error, Unverified)
                failures[address] = describe_tls_error(error) or "it does not answer"
                continue
            match reply:
                case Grant(is_from_leader=True):
                    return reply
                case Grant():
                    grants.append(reply)
                case Denial(is_final=True):
                    raise Refused(reply.message, code=parse_code(reply.code))
                case Denial() | CalledBack():
                    failures[address] = reply.message if isinstance(reply, Denial) else "no grant"
                case AskLeader(address=leader):
                    failures[address] = "it is not the leader"
                    if leader not in {*failures, *redirects} and len(redirects) < MAX_REDIRECTS:
                        redirects.add(leader)
                        waiting = list(dict.fromkeys([leader, *waiting]))
        if grants:
            return max(grants, key=lambda grant: grant.generation)
        kind = Unverified if 0 < foreign == len(failures) else Unavailable
        reasons = (f"{address or 'this server'}: {why}" for address, why in failures.items())
        raise kind("; ".join(reasons) or "no server is known")

    async def call_back(self, server: str, address: str) -> bool | None:
        """Whether ``server`` can connect to ``address``; ``None`` if it replies, but does not try.

        A server that does not know this host's key does not try.

        Raises:
            Unavailable: no server of this cluster replies there.
        """
        request = CredentialRequest(public_key=self.public_key, call_back=address)
        try:
            reply = await self._exchange(server, request, None)
        except (OSError, InvalidAddress, ValueError, RecursionError) as error:
            raise Unavailable(f"{server}: {describe_tls_error(error)}") from error
        return reply.is_connected if isinstance(reply, CalledBack) else None

    async def _exchange(
        self, address: str, request: CredentialRequest, local: Answerer | None
    ) -> Reply:
        if local is not None and not address:
            return await reply_to(Proven(request), local)
        transport, frames = await self._network.connect_stream(
            lambda: _Frames(self._clock, MAX_REPLY_BYTES),
            *parse_address(address, SERVER_PORT),
            timeout=CONNECT_TIMEOUT,
        )
        try:
            first = await frames.receive(REPLY_TIMEOUT)
            challenge = msgspec.msgpack.decode(first, type=Challenge)
            server_key = self._verify(transport.get_extra_info("ssl_object"), challenge)
            self.local_address = transport.get_extra_info("sockname")[0]
            if not request.addresses:
                request = replace(request, addresses=(self.local_address,))
            frames.send(self.prove(request, server_key, challenge.nonce))
            return _replies.decode(await frames.receive(REPLY_TIMEOUT))
        finally:
            transport.close()

    def prove(self, request: CredentialRequest, server_key: bytes, nonce: bytes) -> Proof:
        """``request``, signed for the connection with this server and nonce."""
        body = msgspec.msgpack.encode(request)
        content = signed_bytes(server_key, nonce, body)
        return Proof(
            request=body,
            signature=agent_ca.sign(self._key, content),
            next_signature=agent_ca.sign(self._next_key, content) if self._next_key else b"",
            relay_key=b"" if request.public_key == self.public_key else self.public_key,
        )

    def _verify(self, stream: ssl.SSLObject, challenge: Challenge) -> bytes:
        """The public key of the server (H1). Raises Unverified."""
        certificate = stream.getpeercert(binary_form=True) or b""
        with suppress(ValueError):
            if agent_ca.chains_to(certificate, self._root_keys, challenge.cross_signed[:MAX_LINKS]):
                facts = agent_ca.inspect(certificate)
                # The first name is the role's; a later one may be any host name.
                if facts.names and facts.names[0].startswith("server."):
                    return facts.public_key
                raise Unverified("its certificate is not that of a server")
        raise Unverified("it belongs to another cluster: its certificate is from another CA")

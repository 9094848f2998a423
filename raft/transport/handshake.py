"""The stream handshake: identity, version negotiation and proof of the gossip key.

Sans-IO, and shared by Raft streams and RPC. With a gossip key, each side proves it to the other::

    opens     Hello(sender, receiver, versions, nonce)
    accepts                              Challenge(nonce, proof)
    opens     Proof(proof)
    accepts                              Welcome(version) | Refused(reason)

A proof is an HMAC-SHA256 over the handshake so far, the side that sends it, and the stream's
purpose. Each side signs with its primary key and accepts any installed key, so key rotation never
splits a cluster. Only the handshake is protected: see
``docs/decisions/0008-who-may-speak-raft.md``.

A member that has a server key asks for it in place of the ``Welcome``::

    accepts                              KeyChallenge(nonce)
    opens     KeyProof(nonce, proofs)
    accepts                              KeyWelcome(version, proofs) | Refused(reason)

A server key has several secrets while it is replaced, and the two sides must share one of them. A
side that has the empty secret needs no proof.

Invariants
    G1  Only the cluster name is compared before the key is proved, so an unauthenticated peer does
        not learn this member's id.
    G2  The handshake messages never change, so that every version understands a refusal.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Container, Sequence
from random import Random
from typing import Final, NamedTuple, Protocol, override

import msgspec

from lictor.raft.errors import RaftError
from lictor.runtime.rejections import Reason

from .frames import (
    Challenge,
    Control,
    Hello,
    KeyChallenge,
    KeyProof,
    KeyWelcome,
    Proof,
    Refused,
    Welcome,
)

NONCE_SIZES: Final = range(16, 65)
NAME_LIMIT: Final = 256
"""Maximum characters of a cluster name or an address."""

OPENS: Final = "opens"
ACCEPTS: Final = "accepts"

OTHER_CLUSTER_ID: Final = "the cluster IDs differ"
"""The reason of a refusal, by which the peer recognizes it."""
NOT_MOVED: Final = "this member has not moved"
"""The start of the refusal of a clone."""
OTHER_CLUSTER: Final = "another cluster"
OTHER_MEMBER: Final = "this address belongs to another member"
NO_SERVER_KEY: Final = "the peer does not have this cluster's server key"
OUTDATED: Final = (
    "an agent of Lictor 0.5.0 or earlier does not work with one after 0.6.0: upgrade every agent "
    "to 0.6.0 first, or stop all agents and start the new release on their data"
)
"""The refusal of a peer from before the last release. Both sides log it, so it fits NAME_LIMIT."""

_PEERS_NEWEST: Final = re.compile(r"it speaks .*, this side speaks .* (\d{1,10})")
"""How every release refuses a peer with which it has no version in common."""

_encoder = msgspec.msgpack.Encoder()


class Rejected(RaftError):
    """The peer was rejected, or rejected us; the message says why."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason


class Versions(NamedTuple):
    """An inclusive range of protocol versions."""

    oldest: int
    newest: int

    def common(self, other: Versions) -> int | None:
        """The newest version in both ranges."""
        newest = min(self.newest, other.newest)
        return newest if newest >= max(self.oldest, other.oldest) else None

    @override
    def __str__(self) -> str:
        if self.oldest == self.newest:
            return f"version {self.oldest}"
        return f"versions {self.oldest} to {self.newest}"


RAFT_VERSIONS: Final = Versions(2, 2)
"""The versions of this release. A new one is supported one release before it may be required."""


class Keys(Protocol):
    """The gossip keys; changes take effect with the next handshake."""

    @property
    def keys(self) -> Sequence[bytes]:
        """The primary first; never empty."""


class Handshake:
    """The handshake settings of one process for the streams of one purpose.

    ``ask`` requires inbound peers to prove the key, and ``insist`` outbound ones, like Consul's
    ``encrypt_verify_incoming`` and ``encrypt_verify_outgoing``. Without keys both have no effect.

    ``cluster_id`` is for streams whose ends have no member id. It is sent in its place, and a peer
    that sends another one is refused; 0 stands for an ID that is not known. ``address`` gives
    the sender's address for such streams. ``server_key`` gives the secrets of the server key, and
    ``is_exempt`` tells whether a member need not prove it.

    ``outdated`` has the members that are known to run a release before the last one. The
    version does not show that where several releases speak the same one.
    """

    def __init__(
        self,
        *,
        purpose: str,
        cluster: str,
        rng: Random,
        keys: Keys | None = None,
        ask: bool = True,
        insist: bool = True,
        versions: Versions = RAFT_VERSIONS,
        cluster_id: Callable[[], int] = int,
        address: Callable[[], str] = str,
        server_key: Callable[[], Sequence[str]] = lambda: ("",),
        is_exempt: Callable[[int], bool] = lambda _: False,
        outdated: Container[int] = (),
    ) -> None:
        self.outdated = outdated
        self.server_key = server_key
        self.is_exempt = is_exempt
        self._address = address
        self.cluster_id = cluster_id
        self.purpose = purpose
        self.cluster = cluster
        self.keys = keys
        self.ask = ask
        self.insist = insist
        self.versions = versions
        self._rng = rng

    def open(self, *, sender: int = 0, to: int = 0, address: str = "") -> OutboundHandshake:
        """Start an outbound handshake with the member ``to``."""
        sender, address = sender or self.cluster_id(), address or self._address()
        return OutboundHandshake(
            self, Hello(self.cluster, sender, to, address, *self.versions, self.nonce())
        )

    def accept(self, member: int = 0) -> InboundHandshake:
        """Start an inbound handshake as ``member``."""
        return InboundHandshake(self, member)

    def nonce(self) -> bytes:
        """A unique nonce from the rng, whose state is hidden by the key; empty without a key."""
        if self.keys is None:
            return b""
        return hmac.digest(self.keys.keys[0], b"nonce" + self._rng.randbytes(32), "sha256")

    def prove(self, side: str, hello: Hello, nonce: bytes) -> bytes:
        """The proof that ``side`` has the primary key."""
        assert self.keys is not None
        return hmac.digest(self.keys.keys[0], self._transcript(side, hello, nonce), "sha256")

    def verifies(self, proof: bytes, side: str, hello: Hello, nonce: bytes) -> bool:
        """Whether ``proof`` was made with one of our keys. Compares in constant time."""
        if self.keys is None:
            return False
        signed = self._transcript(side, hello, nonce)
        found = [
            hmac.compare_digest(proof, hmac.digest(key, signed, "sha256")) for key in self.keys.keys
        ]
        return any(found)

    def key_nonce(self) -> bytes:
        """A unique nonce from the rng, whose state is hidden by the server key."""
        secret = "".join(self.server_key()).encode()
        return hmac.digest(secret, b"nonce" + self._rng.randbytes(32), "sha256")

    def key_proofs(self, side: str, hello: Hello, nonces: bytes) -> tuple[bytes, ...]:
        """The proofs that ``side`` has each secret of the server key."""
        signed = self._transcript(f"{side} with the server key", hello, nonces)
        return tuple(hmac.digest(each.encode(), signed, "sha256") for each in self.server_key())

    def require_key(self, proofs: Sequence[bytes], side: str, hello: Hello, nonces: bytes) -> None:
        """Raise Rejected unless ``side`` has proved a secret of the server key, or need not."""
        if "" in self.server_key():
            return
        expected = self.key_proofs(side, hello, nonces)
        if not any(hmac.compare_digest(proof, valid) for proof in proofs for valid in expected):
            raise Rejected(Reason.KEY, NO_SERVER_KEY)

    def _transcript(self, side: str, hello: Hello, nonce: bytes) -> bytes:
        return _encoder.encode(("lictor greeting", self.purpose, side, hello, nonce))


class OutboundHandshake:
    """The client side of a handshake: send :attr:`hello`, then what :meth:`answer` returns."""

    def __init__(self, handshake: Handshake, hello: Hello) -> None:
        self.hello = hello
        self._handshake = handshake
        self._verified = False
        self._key_nonces = b""
        self.version = 0
        """The negotiated version; 0 until the handshake is complete."""

    def answer(self, control: Control) -> Proof | KeyProof | None:
        """The reply to ``control``; ``None`` when the handshake is complete.

        Raises:
            Rejected: either side rejected the other.
        """
        handshake = self._handshake
        if isinstance(control, Refused):
            raise _rejection(control.reason[:NAME_LIMIT], handshake.versions)
        if isinstance(control, Challenge) and not self._verified:
            if handshake.keys is None:
                raise Rejected(Reason.KEY, "the peer requires a gossip key")
            _check_nonce(control.nonce)
            if not handshake.verifies(control.proof, ACCEPTS, self.hello, control.nonce):
                raise Rejected(Reason.KEY, "they have none of our gossip keys")
            self._verified = True
            return Proof(handshake.prove(OPENS, self.hello, control.nonce))
        if isinstance(control, KeyChallenge) and not self._key_nonces:
            self._require_gossip_key()
            _check_nonce(control.nonce)
            nonce = handshake.key_nonce()
            self._key_nonces = control.nonce + nonce
            return KeyProof(nonce, handshake.key_proofs(OPENS, self.hello, self._key_nonces))
        if isinstance(control, Welcome):
            self._require_gossip_key()
            if self.hello.to in handshake.outdated:
                raise Rejected(Reason.VERSION, OUTDATED)
            proofs = control.proofs if isinstance(control, KeyWelcome) and self._key_nonces else ()
            if not handshake.is_exempt(self.hello.to):
                handshake.require_key(proofs, ACCEPTS, self.hello, self._key_nonces)
            if not handshake.versions.oldest <= control.version <= handshake.versions.newest:
                raise Rejected(
                    Reason.VERSION,
                    f"they chose version {control.version}; this side speaks {handshake.versions}",
                )
            self.version = control.version
            return None
        raise Rejected(Reason.MALFORMED, f"unexpected {type(control).__name__}")

    def _require_gossip_key(self) -> None:
        if self._handshake.keys is not None and self._handshake.insist and not self._verified:
            raise Rejected(Reason.KEY, "they prove no gossip key")


class InboundHandshake:
    """The server side of a handshake: pass each frame to :meth:`answer` until it is complete."""

    def __init__(self, handshake: Handshake, member: int) -> None:
        self._handshake = handshake
        self._member = member
        self._is_compared = False
        self._nonce = b""
        self._key_nonce = b""
        self.hello: Hello | None = None
        """The peer's claimed identity; authenticated after the handshake if a key is required."""
        self.version = 0
        """The negotiated version; 0 until the handshake is complete."""

    def answer(self, control: Control) -> Challenge | KeyChallenge | Welcome:
        """The reply to ``control``. A :class:`Welcome` completes the handshake.

        Raises:
            Rejected: the peer is rejected.
        """
        if isinstance(control, Hello) and self.hello is None:
            return self._on_hello(control)
        if isinstance(control, Proof) and self._nonce and self.hello is not None:
            if not self._handshake.verifies(control.proof, OPENS, self.hello, self._nonce):
                raise Rejected(Reason.KEY, "the peer has none of our gossip keys")
            return self._welcome(self.hello)
        if isinstance(control, KeyProof) and self._key_nonce and self.hello is not None:
            return self._on_key_proof(self.hello, control)
        if self.hello is None:
            raise Rejected(Reason.MALFORMED, "a stream must begin with a handshake")
        raise Rejected(Reason.MALFORMED, f"unexpected {type(control).__name__}")

    def check_cluster(self) -> None:
        """Compare the cluster IDs, as soon as this side has one. Call it again with each message.

        Raises:
            Rejected: they differ.
        """
        if not self._is_compared and self.hello and (cluster_id := self._handshake.cluster_id()):
            if self.hello.sender not in (0, cluster_id):
                raise Rejected(Reason.CLUSTER, OTHER_CLUSTER_ID)
            self._is_compared = True

    def _on_hello(self, hello: Hello) -> Challenge | KeyChallenge | Welcome:
        handshake = self._handshake
        if (
            not 0 <= hello.sender < 2**63
            or len(hello.cluster) > NAME_LIMIT
            or len(hello.address) > NAME_LIMIT
            or not 0 < hello.oldest <= hello.newest < 2**31
        ):
            raise Rejected(Reason.MALFORMED, "the handshake has an invalid field")
        self.hello = hello
        if hello.cluster != handshake.cluster:
            raise Rejected(Reason.CLUSTER, OTHER_CLUSTER)
        if handshake.keys is None or (not hello.nonce and not handshake.ask):
            return self._welcome(hello)
        if not hello.nonce:
            raise Rejected(Reason.KEY, "a gossip key is needed here")
        _check_nonce(hello.nonce)
        self._nonce = handshake.nonce()
        return Challenge(self._nonce, handshake.prove(ACCEPTS, hello, self._nonce))

    def _on_key_proof(self, hello: Hello, proof: KeyProof) -> KeyWelcome:
        _check_nonce(proof.nonce)
        nonces = self._key_nonce + proof.nonce
        self._handshake.require_key(proof.proofs, OPENS, hello, nonces)
        self.version = self._negotiate(hello)
        return KeyWelcome(self.version, self._handshake.key_proofs(ACCEPTS, hello, nonces))

    def _welcome(self, hello: Hello) -> KeyChallenge | Welcome:
        version = self._negotiate(hello)
        if any(self._handshake.server_key()) and not self._handshake.is_exempt(hello.sender):
            self._key_nonce = self._handshake.key_nonce()
            return KeyChallenge(self._key_nonce)
        self.version = version
        return Welcome(version)

    def _negotiate(self, hello: Hello) -> int:
        """The version to speak; raises Rejected if the peer wants another member or cluster."""
        ours = self._handshake.versions
        theirs = Versions(hello.oldest, hello.newest)
        if theirs.newest < ours.oldest or hello.sender in self._handshake.outdated:
            raise Rejected(Reason.VERSION, OUTDATED)
        version = ours.common(theirs)
        if version is None:
            raise Rejected(Reason.VERSION, f"it speaks {theirs}, this side speaks {ours}")
        if hello.to != self._member:
            raise Rejected(Reason.MEMBER, OTHER_MEMBER)
        self.check_cluster()
        return version


def _rejection(refusal: str, ours: Versions) -> Rejected:
    """The error for a peer's ``refusal``. An outdated peer does not know what to advise."""
    newest = _PEERS_NEWEST.fullmatch(refusal)
    if newest and int(newest[1]) < ours.oldest:
        return Rejected(Reason.VERSION, OUTDATED)
    reason = Reason.CLUSTER if refusal == OTHER_CLUSTER_ID else Reason.NOT_READY
    reason = Reason.WRONG_IDENTITY if refusal.startswith(NOT_MOVED) else reason
    return Rejected(reason, f"refused: {refusal}")


def _check_nonce(nonce: bytes) -> None:
    if len(nonce) not in NONCE_SIZES:
        raise Rejected(Reason.MALFORMED, f"a nonce of {len(nonce)} bytes")

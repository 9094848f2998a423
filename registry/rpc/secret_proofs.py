"""The calls by which a server proves secrets without sending them, and gets the server key. Pure.

A proof covers the address that the caller has dialed. A server proves nothing for another address,
so a challenge that is passed on to a true server gains nothing.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from lictor.registry.model.acl import secret_digest
from lictor.registry.model.server_key import ServerKey

MAX_PROOFS: Final = 32
"""Secrets that one call asks for, and that one answer proves."""


class ProveSecrets(msgspec.Struct, frozen=True, array_like=True, tag=50):
    """Challenge the server at ``address``; the result is :class:`SecretProofs`."""

    nonce: str
    address: str
    digests: tuple[str, ...] = ()
    """The digests of the caller's tokens, which the server proves if it stores them."""
    is_refused: bool = False
    """Tells the server that its last answer has not admitted it."""


class Proof(msgspec.Struct, frozen=True, array_like=True):
    """Shows that its maker has the secret with this digest."""

    digest: str
    signature: bytes


class SecretProofs(msgspec.Struct, frozen=True, array_like=True):
    """The answer to :class:`ProveSecrets`."""

    key_digest: str = ServerKey().digest
    """Of the server key that it stores."""
    key_generation: int = 0
    proofs: tuple[Proof, ...] = ()


class StoreServerKey(msgspec.Struct, frozen=True, array_like=True, tag=51):
    """Give an admitted server the server key. ``proof`` is of a secret that both sides have."""

    key: ServerKey
    proof: Proof


class ListRemoteServers(msgspec.Struct, frozen=True, array_like=True, tag=52):
    """Ask which servers of another datacenter are admitted; the result has addresses by Raft id."""

    datacenter: str


AdmissionCall: TypeAlias = ProveSecrets | StoreServerKey | ListRemoteServers


def prove(secret: str, subject: ProveSecrets | ServerKey) -> Proof:
    """The proof of ``secret`` for a challenge, or for the handover of a key."""
    signed = msgspec.msgpack.encode(("lictor server admission", subject))
    key = secret.encode("utf-8", "surrogateescape")
    return Proof(secret_digest(secret), hmac.digest(key, signed, "sha256"))


def proven(
    secrets: Iterable[str], proofs: Iterable[Proof], subject: ProveSecrets | ServerKey
) -> list[str]:
    """The ``secrets`` that ``proofs`` show."""
    signatures = {proof.digest: proof.signature for proof in proofs}
    expected = ((secret, prove(secret, subject)) for secret in secrets)
    return [
        secret
        for secret, valid in expected
        if hmac.compare_digest(valid.signature, signatures.get(valid.digest, b""))
    ]

"""The text that ``lictor host invite`` prints, and that ``-enroll-file`` reads."""

from __future__ import annotations

import base64
import hashlib
import re
from itertools import accumulate
from typing import Final, override

import msgspec

PREFIX: Final = "lictor-invite-1-"
CHECKSUM_BYTES: Final = 4
MAX_LINES: Final = 256
"""Of a wrapped invitation."""


class InvitationText(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """All that a new host needs. New fields go last, with a default."""

    id: str
    secret: str
    servers: tuple[str, ...]
    """``host:port`` of the server ports to ask."""
    root_keys: tuple[bytes, ...]
    """The public keys of the agent CA's roots. Unlike a fingerprint, a key can still verify its
    cross-signed successor when the cluster has forgotten the root."""

    @override
    def __repr__(self) -> str:
        return f"InvitationText(id={self.id!r}, ...)"


def hash_secret(secret: str) -> str:
    """The form in which the servers store an invitation's secret."""
    return hashlib.sha256(secret.encode()).hexdigest()


def encode(invitation: InvitationText) -> str:
    """One word, which needs no quoting in a shell."""
    body = msgspec.msgpack.encode(invitation)
    return PREFIX + base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def decode(text: str) -> InvitationText:
    """The invitation in ``text``, which may be wrapped, quoted, or among other text.

    Raises:
        ValueError: there is none. The message does not quote ``text``.
    """
    _, *found = re.split(r"\s*".join(PREFIX), text)
    if not found:
        raise ValueError(f"it is not an invitation, which begins with {PREFIX}")
    if len(found) > 1:
        raise ValueError("it has more than one invitation")
    pieces = re.findall(r"[\w-]+", found[0])[:MAX_LINES]
    body = next(filter(None, map(_verified, accumulate(pieces))), None)
    if body is None:
        raise ValueError("the invitation is mistyped or incomplete; copy it again")
    try:
        return msgspec.msgpack.decode(body, type=InvitationText)
    except msgspec.DecodeError:
        raise ValueError("this version of Lictor cannot read the invitation") from None


def _verified(word: str) -> bytes | None:
    """The body in ``word``, if that ends with its checksum."""
    try:
        content = base64.urlsafe_b64decode(word + "==")
    except ValueError:
        return None
    body, checksum = content[:-CHECKSUM_BYTES], content[-CHECKSUM_BYTES:]
    return body if checksum == _checksum(body) else None


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:CHECKSUM_BYTES]

"""The gossip encryption keyring: the primary key encrypts, any key may decrypt.

To rotate without downtime: install the new key everywhere, use it, then remove the old one.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from .errors import KeyringError, MalformedMessage

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_SIZES: Final = (16, 24, 32)
"""Bytes of a key: AES-128, AES-192 or AES-256."""

MAX_KEYS: Final = 32
"""Bounds the cost of an undecryptable packet, on which every key is tried."""

VERSION_SIZE: Final = 1
NONCE_SIZE: Final = 12
TAG_SIZE: Final = 16
BLOCK_SIZE: Final = 16
OVERHEAD: Final = VERSION_SIZE + NONCE_SIZE + TAG_SIZE
"""Bytes that encryption of version 1 adds; version 0 also pads to whole blocks."""


def decode_key(text: str) -> bytes:
    """Decode a base64 key; raises KeyringError for bad base64 or a wrong size."""
    try:
        key = base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as error:
        raise KeyringError("the key is not valid base64") from error
    check_key(key)
    return key


def check_key(key: bytes) -> None:
    """Raise KeyringError unless ``key`` has 16, 24 or 32 bytes."""
    if len(key) not in KEY_SIZES:
        raise KeyringError("a key needs 16, 24 or 32 bytes; `lictor keygen` makes one")


def encode_key(key: bytes) -> str:
    """``key`` in base64."""
    return base64.b64encode(key).decode()


class Keyring:
    """Keys in order, the primary first. Never logged."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._ciphers: dict[bytes, AESGCM] = {}
        self.version = 0
        """Grows with each change."""
        self.on_confirmed: Callable[[], None] | None = None
        """Called once, by :meth:`confirm`."""
        self.sealed = False
        """Whether gossip queries may neither list nor change the keys."""
        for key in keys:
            self.install(key)
        if not self._ciphers:
            raise KeyringError("keyring has no keys")
        self.version = 0

    @classmethod
    def load(cls, content: bytes) -> Keyring:
        """Parse a JSON array of base64 keys, the primary first; raises KeyringError if invalid."""
        try:
            texts = msgspec.json.decode(content, type=list[str])
        except ValueError as error:  # invalid UTF-8 is not a msgspec error
            raise KeyringError(f"failed to read the keyring: {error}") from error
        return cls([decode_key(text) for text in texts])

    def dump(self) -> bytes:
        """What :meth:`load` reads."""
        return msgspec.json.encode([encode_key(key) for key in self._ciphers])

    @property
    def primary(self) -> bytes:
        """The key that encrypts."""
        return next(iter(self._ciphers))

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All keys, the primary first."""
        return tuple(self._ciphers)

    def install(self, key: bytes) -> None:
        """Append ``key`` unless it is present; raises KeyringError if invalid or one too many."""
        check_key(key)
        if key in self._ciphers:
            return
        if len(self._ciphers) >= MAX_KEYS:
            raise KeyringError(f"keyring is full: it holds {MAX_KEYS} keys")
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # saves 7 MB when unused

        self._ciphers[key] = AESGCM(key)
        self.version += 1

    def use(self, key: bytes) -> None:
        """Make ``key`` the primary; raises KeyringError if it is not installed."""
        if key not in self._ciphers:
            raise KeyringError("that key is not installed; install it before you use it")
        if key != self.primary:
            cipher = self._ciphers.pop(key)
            self._ciphers = {key: cipher, **self._ciphers}
            self.version += 1

    def remove(self, key: bytes) -> None:
        """Remove ``key`` if it is installed; raises KeyringError for the primary."""
        if key == self.primary:
            raise KeyringError("that key is the primary; use another before you remove it")
        if self._ciphers.pop(key, None) is not None:
            self.version += 1

    def replace(self, keys: Iterable[bytes]) -> None:
        """Hold exactly ``keys``, the primary first; raises KeyringError and changes nothing."""
        other = Keyring(keys)
        if other.keys != self.keys:
            self._ciphers = other._ciphers
            self.version += 1

    def confirm(self) -> None:
        """Note that another member was reached with these keys."""
        confirmed, self.on_confirmed = self.on_confirmed, None
        if confirmed is not None:
            confirmed()

    def encrypt(self, content: bytes, *, nonce: bytes, bound: bytes) -> bytes:
        """Encrypt in format version 1; ``bound`` is the authenticated associated data."""
        cipher = self._ciphers[self.primary]
        return b"\x01" + nonce + cipher.encrypt(nonce, content, bound)

    def decrypt(self, content: bytes, *, bound: bytes) -> bytes:
        """Decrypt format version 0 or 1 with any of the keys.

        Raises:
            MalformedMessage: unknown version, too short, or no key matches.
        """
        if not content or content[0] > 1:
            raise MalformedMessage("wrong encryption version")
        if len(content) < OVERHEAD + (BLOCK_SIZE if content[0] == 0 else 0):
            raise MalformedMessage("too short to decrypt")
        from cryptography.exceptions import InvalidTag

        nonce, sealed = content[1 : 1 + NONCE_SIZE], content[1 + NONCE_SIZE :]
        for cipher in self._ciphers.values():
            try:
                plain = cipher.decrypt(nonce, sealed, bound)
            except InvalidTag:
                continue
            return plain if content[0] == 1 else _unpad(plain)
        raise MalformedMessage("no key fits")


def _unpad(content: bytes) -> bytes:
    """Without the padding of version 0 (PKCS #7)."""
    count = content[-1] if content else 0
    if not 1 <= count <= BLOCK_SIZE or content[-count:] != bytes((count,)) * count:
        raise MalformedMessage("wrong padding")
    return content[:-count]

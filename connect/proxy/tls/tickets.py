"""TLS session ticket keys, shared by all workers of a proxy.

The kernel gives a connection to any worker. With separate keys, only the worker that issued a
ticket could resume it, and a full handshake costs 50% more.

Invariants
    T1  Keys are regenerated for each leaf and set of roots and never reused, so no ticket outlives
        the certificates under which it was issued.

Source: RFC 8446, section 4.6.1; SSL_CTX_ctrl(3).
"""

from __future__ import annotations

import ctypes
import ssl
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from lictor.connect.proxycfg.snapshot import Snapshot

from .openssl import call_openssl

KEY_BYTES: Final = 80
"""A key name, an HMAC key and an encryption key."""
SET_KEYS: Final = 59
"""``SSL_CTRL_SET_TLSEXT_TICKET_KEYS``."""


class TicketKeys:
    """One proxy's ticket keys, generated in the parent. ``draw`` returns secure random bytes."""

    def __init__(self, draw: Callable[[int], bytes]) -> None:
        self._draw = draw
        self._under: object = None
        self._keys = b""

    def put_into(self, snapshot: Snapshot) -> Snapshot:
        """``snapshot`` with the keys for its leaf and roots."""
        under = (snapshot.leaf, snapshot.roots_pem, snapshot.mesh.tls)
        if under != self._under:  # T1
            self._under, self._keys = under, self._draw(KEY_BYTES)
        return replace(snapshot, leaf=replace(snapshot.leaf, ticket_keys=self._keys))


def seal_with(context: ssl.SSLContext, keys: bytes) -> None:
    """Set the ticket ``keys`` of ``context``; if empty, OpenSSL generates its own."""
    if keys:
        call_openssl(context, "SSL_CTX_ctrl", SET_KEYS, ctypes.c_long(len(keys)), keys)

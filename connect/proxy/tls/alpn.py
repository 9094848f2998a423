"""ALPN: rejects a client that offers only unsupported protocols.

A client may offer nothing, or include a protocol that mesh services use. Any other is rejected
before it sends data. OpenSSL could do that, but Python's callback accepts every client, so the
ClientHello is parsed first. Source: RFC 7301, section 3.2.
"""

from __future__ import annotations

import ssl
from typing import Final

from lictor.connect.proxycfg.snapshot import HTTP, HTTP2

from .client_hello import offered

SUPPORTED: Final = frozenset({b"h2", b"http/1.1"})
_ALERT: Final = b"\x15\x03\x03\x00\x02\x02\x78"
"""Fatal, ``no_application_protocol``."""


def preferred(protocol: str) -> list[str]:
    """The ALPN preference of a ``protocol`` service; ``tcp`` is unknown, so the simpler wins."""
    if protocol == HTTP:
        return ["http/1.1"]
    return ["h2", "http/1.1"] if protocol in HTTP2 else ["http/1.1", "h2"]


def check_hello(incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> None:
    """Check the ClientHello in ``incoming`` without consuming it.

    Raises:
        ssl.SSLWantReadError: it is incomplete.
        ssl.SSLError: it offers no supported protocol. The alert is in ``outgoing``.
    """
    data = incoming.read()
    incoming.write(data)
    protocols = offered(data)
    if protocols is None:
        raise ssl.SSLWantReadError(ssl.SSL_ERROR_WANT_READ, "incomplete ClientHello")
    if protocols and SUPPORTED.isdisjoint(protocols):
        outgoing.write(_ALERT)
        error = ssl.SSLError(ssl.SSL_ERROR_SSL, "no application protocol")
        error.reason = "NO_APPLICATION_PROTOCOL"
        raise error

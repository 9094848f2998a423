"""The one place where TLS contexts are made, so that all verify alike on every Python.

Imports little besides ``ssl``: proxy workers and the command line use it too.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Buffer, Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from typing import Final, override

VERIFY_FLAGS: Final = ssl.VERIFY_X509_PARTIAL_CHAIN | ssl.VERIFY_X509_TRUSTED_FIRST
"""Every trusted certificate is a trust anchor, self-signed or not, as in Go's ``crypto/x509``.

``VERIFY_X509_STRICT``, Python's default, is off: it rejects a CA without a key usage
extension, which is what a plain ``openssl req -x509`` makes.
"""

HTTP1: Final = ("http/1.1",)
"""The ALPN protocols of an HTTP/1.1 client or server."""


class IsolatedSocket(ssl.SSLSocket):
    """A TLS socket whose failure does not fail the next TLS connection that its thread uses.

    After a failed write, CPython leaves the error in the thread's OpenSSL queue (gh-148594). A read
    of any other connection then raises that error instead of waiting.
    """

    @override
    def send(self, data: Buffer, flags: int = 0) -> int:
        with _clearing_errors():
            return super().send(data, flags)

    @override
    def read(self, len: int = 1024, buffer: Buffer | None = None) -> bytes:
        with _clearing_errors():  # it may write an alert
            return super().read(len, buffer)


@contextmanager
def _clearing_errors() -> Iterator[None]:
    try:
        yield
    except ConnectionError:
        # ssl has no call that empties the queue, but it does so for each new connection
        context = new_context(ssl.PROTOCOL_TLS_SERVER)
        context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
        raise


def new_context(
    side: int,
    *,
    verify: bool = True,
    check_hostname: bool = True,
    protocols: tuple[str, ...] = (),
    kind: type[ssl.SSLContext] = ssl.SSLContext,
) -> ssl.SSLContext:
    """A context of ``side`` (``ssl.PROTOCOL_TLS_CLIENT`` or ``_SERVER``) that trusts no CA yet.

    With ``verify`` the peer must present a trusted certificate. Only a client checks host names.
    """
    context = kind(side)
    context.sslsocket_class = IsolatedSocket
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_COMPRESSION
    if side == ssl.PROTOCOL_TLS_SERVER:
        context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags = VERIFY_FLAGS
    context.check_hostname = verify and check_hostname and side == ssl.PROTOCOL_TLS_CLIENT
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    if protocols:
        context.set_alpn_protocols(protocols)
    return context


def add_trust_anchors(context: ssl.SSLContext, pem: bytes) -> None:
    """Trust each certificate in ``pem`` on its own; never pass one that only links a chain.

    Raises:
        ssl.SSLError, ValueError: ``pem`` holds no certificate.
    """
    # bundles have comments between their certificates, in any encoding
    context.load_verify_locations(cadata=pem.decode("ascii", "ignore"))


def load_identity(context: ssl.SSLContext, chain_pem: str, key_pem: str) -> None:
    """Have ``context`` present a certificate whose key is in memory only.

    ``ssl`` reads nothing but paths, so both are passed through pipes.

    Raises:
        OSError: they are unusable (``ssl.SSLError``), or longer than a pipe holds.
    """
    with ExitStack() as stack:
        paths: list[str] = []
        for content in (chain_pem.encode(), key_pem.encode()):
            reading, writing = os.pipe()
            stack.callback(os.close, reading)
            try:
                os.set_blocking(writing, False)
                if os.write(writing, content) < len(content):
                    raise OSError("the certificate chain is too long")
            finally:
                os.close(writing)
            paths.append(f"/dev/fd/{reading}")
        context.load_cert_chain(paths[0], paths[1], password="")


@lru_cache(maxsize=64)
def client_context(
    *, verify: bool = True, ca_pem: str = "", protocols: tuple[str, ...] = ()
) -> ssl.SSLContext:
    """A client context that trusts ``ca_pem``, or the system's CAs. Shared: never change it.

    It is cached because loading the system's CAs takes tens of milliseconds.

    Raises:
        ssl.SSLError, ValueError: ``ca_pem`` is given and holds no certificate.
    """
    context = new_context(ssl.PROTOCOL_TLS_CLIENT, verify=verify, protocols=protocols)
    if ca_pem:
        add_trust_anchors(context, ca_pem.encode("ascii", "replace"))
    elif verify:
        context.load_default_certs()
    return context

"""Which cipher of TLS 1.3 a server would rather have: AES-128, as Consul's proxies and Envoy.

OpenSSL's own first choice, AES-256, takes a fifteenth more of a proxy's time for each MB, and is no
stronger than the keys it is agreed by. Only the order is changed, never what the machine allows.
Python has a method for that since 3.15; before, OpenSSL is asked by itself where that can be done.

Source: SSL_CTX_set_ciphersuites(3).
"""

from __future__ import annotations

import _ssl
import ctypes
import ssl
import sys
from typing import Final

FIRST: Final = "TLS_AES_128_GCM_SHA256"
KNOWN: Final = sys.implementation.name == "cpython" and sys.version_info < (3, 15)
"""Whether a context is known to begin with OpenSSL's own, behind the head of every object."""


def prefer_aes_128(context: ssl.SSLContext) -> None:
    """Put :data:`FIRST` first, if ``context`` has it and there is a way to."""
    names = [each["name"] for each in context.get_ciphers() if each["protocol"] == "TLSv1.3"]
    if FIRST not in names:
        return
    order = ":".join(sorted(names, key=lambda name: name != FIRST))
    if method := getattr(context, "set_ciphersuites", None):
        method(order)
    elif KNOWN and (module := getattr(_ssl, "__file__", None)):
        # through Python's module, so that it is the very OpenSSL that has made the context
        function = getattr(ctypes.CDLL(module), "SSL_CTX_set_ciphersuites", None)
        if function is not None:
            inner = ctypes.c_void_p.from_address(id(context) + object.__basicsize__)
            function(inner, order.encode())

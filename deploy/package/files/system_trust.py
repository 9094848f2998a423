"""The system's certificate authorities, for an OpenSSL that was not built for this system.

The package's ``ssl`` and ``certifi`` call this. Setting ``SSL_CERT_FILE`` instead would also change
the programs that Lictor starts.
"""

import _ssl
import os
from contextlib import suppress

BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL, Fedora, Amazon Linux
    "/etc/pki/tls/certs/ca-bundle.crt",  # their older path
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
DIRECTORY = "/etc/ssl/certs"


def bundle() -> str:
    """The system's file of certificates. It may not exist."""
    return next(filter(os.path.isfile, BUNDLES), BUNDLES[0])


def set_default_verify_paths(context: _ssl._SSLContext) -> None:
    """Trust the system's file and directory, unless OpenSSL's variables name others."""
    _ssl._SSLContext.set_default_verify_paths(context)  # noqa: SLF001 - it reads the variables
    if "SSL_CERT_DIR" not in os.environ:
        context.load_verify_locations(capath=DIRECTORY)
    if "SSL_CERT_FILE" not in os.environ:
        with suppress(OSError):  # as in OpenSSL, a missing or empty file adds no trust
            context.load_verify_locations(cafile=bundle())

"""Loads the key set of a ``jwt-provider`` entry: from the entry, a file or a URL.

Proxies, the library and ``intention explain`` use it. Only a URL loads the HTTP client.
"""

from __future__ import annotations

import base64
import os
from pathlib import Path
from typing import Final

import msgspec

from lictor.connect.intentions.jwt_authn import listed_keys
from lictor.connect.intentions.jwt_config import JWKSCluster, JWTProvider, RemoteJWKS
from lictor.registry.compat import durations
from lictor.registry.errors import Refused
from lictor.runtime.interfaces import Disk

MAX_BYTES: Final = 1024 * 1024
DEFAULT_TIMEOUT: Final = 5.0
"""Seconds for a fetch without ``RequestTimeoutMs``."""


async def load_key_set(provider: JWTProvider, disk: Disk) -> str:
    """The JSON Web Key Set of ``provider``.

    Raises:
        Refused: it cannot be loaded; the message quotes nothing of a file.
    """
    source = provider.json_web_key_set
    try:
        if source is not None and source.remote is not None:
            content = await _fetch(source.remote, disk)
        elif source is None or source.local is None:
            raise ValueError("the entry has no key set")
        elif source.local.filename:
            content = await _read(disk, source.local.filename)
        else:
            content = base64.b64decode(source.local.jwks)
        return msgspec.json.encode({"keys": listed_keys(content)}).decode()
    except (OSError, ValueError) as error:
        raise Refused(str(error)) from error


async def _fetch(remote: RemoteJWKS, disk: Disk) -> bytes:
    from .http_client import RealHTTPClient  # most proxies never need it

    cluster = remote.jwks_cluster or JWKSCluster()
    timeout = remote.request_timeout_ms / 1000 or (
        DEFAULT_TIMEOUT + durations.parse(cluster.connect_timeout or "0")
    )
    ca_cert = await _trusted(cluster, disk)
    return msgspec.json.encode(await RealHTTPClient(timeout).ask(remote.uri, ca_cert=ca_cert))


async def _trusted(cluster: JWKSCluster, disk: Disk) -> str:
    """The CAs that verify the JWKS server, as PEM; empty for those of the system."""
    if cluster.tls_certificates is None:
        return ""
    trusted = cluster.tls_certificates.trusted_ca
    if trusted is None:
        raise ValueError("CaCertificateProviderInstance needs Envoy")
    if trusted.filename:
        pem = (await _read(disk, trusted.filename)).decode(errors="replace")
    elif trusted.environment_variable:
        pem = os.environ.get(trusted.environment_variable, "")
    else:
        pem = trusted.inline_string or base64.b64decode(trusted.inline_bytes).decode()
    if not pem:
        raise ValueError("TrustedCA is empty")
    return pem


async def _read(disk: Disk, name: str) -> bytes:
    def read() -> bytes:
        path = Path(name)
        if not path.is_file() or path.stat().st_size > MAX_BYTES:  # a device or a FIFO has no end
            raise ValueError(f"{name} is not a regular file of at most {MAX_BYTES} bytes")
        return disk.read(path)

    return await disk.run_aside(read)

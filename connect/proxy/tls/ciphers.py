"""The TLS versions and cipher suites of the mesh config entry."""

from __future__ import annotations

import ssl
from typing import Final

from lictor.connect.discovery.config_entries import DirectionalTLS

VERSIONS: Final = {
    "TLSv1_0": ssl.TLSVersion.TLSv1,
    "TLSv1_1": ssl.TLSVersion.TLSv1_1,
    "TLSv1_2": ssl.TLSVersion.TLSv1_2,
    "TLSv1_3": ssl.TLSVersion.TLSv1_3,
}
OPENSSL_NAMES: Final = {
    f"TLS_ECDHE_{key}_WITH_{iana}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for iana, openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("AES_128_CBC_SHA", "AES128-SHA"),
        ("AES_256_CBC_SHA", "AES256-SHA"),
    )
}
"""The TLS 1.2 suites of the mesh entry, by IANA name."""


def restrict(context: ssl.SSLContext, settings: DirectionalTLS) -> None:
    """Apply the mesh entry's ``settings``. Nothing older than TLS 1.2 is ever allowed.

    Raises:
        ValueError: a version or a suite is unknown; an earlier release stored it unchecked.
    """
    min_version, max_version = (
        _version(settings.tls_min_version),
        _version(settings.tls_max_version),
    )
    if min_version is not None:
        context.minimum_version = max(min_version, context.minimum_version)
    if max_version is not None:
        if max_version < context.minimum_version:
            raise ValueError(f"TLSMaxVersion {settings.tls_max_version} is too old")
        context.maximum_version = max_version
    if unknown := [name for name in settings.cipher_suites if name not in OPENSSL_NAMES]:
        raise ValueError(f"unknown CipherSuites: {', '.join(unknown)}")
    if settings.cipher_suites:
        context.set_ciphers(":".join(OPENSSL_NAMES[name] for name in settings.cipher_suites))


def _version(name: str) -> ssl.TLSVersion | None:
    if name not in {"", "TLS_AUTO", *VERSIONS}:
        raise ValueError(f"unknown TLS version {name}")
    return VERSIONS.get(name)

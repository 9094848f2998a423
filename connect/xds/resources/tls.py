"""Mutual TLS: the SDS secrets, and the transport sockets that refer to them."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable
from datetime import datetime
from typing import Final

from lictor.connect.discovery.config_entries import DirectionalTLS
from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxycfg.snapshot import Leaf
from lictor.connect.proxycfg.trust_domains import in_each
from lictor.connect.traffic.telemetry import trust_digest
from lictor.connect.xds.resource import JSON, SECRET, Built, Definition
from lictor.registry.compat.cipher_suites import SUITES

from .base import ADS, HTTP2, HTTP_PROTOCOLS, extension
from .context import Context

LEAF: Final = "leaf"
ROOTS: Final = "roots"
TICKETS: Final = "session-tickets"
MATCH_NO_SAN: Final[JSON] = {"exact": "spiffe://nobody.invalid"}
"""Stands in for an empty list of SANs, which would admit everybody."""


def leaf_secret(leaf: Leaf, name: str = LEAF) -> Built:
    """The secret with the proxy's certificate and key."""
    chain, key = {"inline_string": leaf.cert_pem}, {"inline_string": leaf.key_pem}
    certificate = {"certificate_chain": chain, "private_key": key}
    expires = int(datetime.fromisoformat(leaf.valid_before).timestamp())
    yield Definition(SECRET, {"name": name, "tls_certificate": certificate}, expires=expires)


def roots_secret(roots_pem: tuple[str, ...], trust_domains: tuple[str, ...]) -> Built:
    """The secret with the trusted roots."""
    secret = {"name": ROOTS, "validation_context": _trusting(roots_pem)}
    yield Definition(SECRET, secret, trust=trust_digest(roots_pem, trust_domains))


def peers_secret(name: str, roots_pem: tuple[str, ...], peers: list[JSON]) -> Definition:
    """A secret with the roots and an allow-list: other ``peers`` fail the TLS handshake."""

    def admitting(matchers: list[JSON]) -> JSON:
        return {"name": name, "validation_context": _trusting(roots_pem) | _sans(matchers)}

    return Definition(SECRET, admitting(peers), fallback=admitting([]))


def ca_file_secret(path: str) -> Definition:
    """A secret with the CAs in a file of Envoy's host. Only the files of secrets are followed."""
    trusted = {"trusted_ca": {"filename": path}}
    return Definition(SECRET, {"name": f"ca-file:{path}", "validation_context": trusted})


def certificate_files_secret(chain: str, key: str) -> Definition:
    """A secret with the certificate and the key in files of Envoy's host."""
    files = {"certificate_chain": {"filename": chain}, "private_key": {"filename": key}}
    return Definition(
        SECRET, {"name": f"certificate-files:{chain}:{key}", "tls_certificate": files}
    )


def tickets_secret(leaf: Leaf) -> Built:
    """The key of an edge's session tickets, which changes with the leaf.

    Envoy's own would change whenever it reads a certificate's file again.
    """
    key = hashlib.shake_256(f"session tickets {leaf.key_pem}".encode()).digest(80)
    keys = [{"inline_bytes": base64.urlsafe_b64encode(key).decode()}]  # protobuf decodes that form
    yield Definition(SECRET, {"name": TICKETS, "session_ticket_keys": {"keys": keys}})


def upstream_socket(
    context: Context, *, sni: str, identities: Iterable[str], protocol: str, leaf: str = LEAF
) -> JSON:
    """The transport socket to an upstream that must present one of ``identities``."""
    common = _common(context.mesh.tls.outgoing, leaf) | _verified(
        [{"exact": each} for each in in_each(identities, context.trust_domains)]
    )
    common["alpn_protocols"] = ["h2"] if protocol in HTTP2 else None
    return extension(
        "tls", "transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=common, sni=sni
    )


def downstream_socket(context: Context, *, protocol: str, peers: str, leaf: str = LEAF) -> JSON:
    """The transport socket of a mesh listener.

    ``peers`` names a :func:`peers_secret`, which can change without a drain of the listener.
    """
    common = _common(context.mesh.tls.incoming, leaf)
    common["validation_context_sds_secret_config"] = sds(peers)
    if protocol in HTTP_PROTOCOLS:
        common["alpn_protocols"] = ["h2", "http/1.1"] if protocol in HTTP2 else ["http/1.1"]
    return extension(
        # Envoy goes by the type. Another name changes the filter chain, which drains it.
        f"tls.{context.connection_epoch}" if context.connection_epoch else "tls",
        "transport_sockets.tls.v3.DownstreamTlsContext",
        common_tls_context=common,
        require_client_certificate=True,
        # a resumed session skips the check of the certificate, which may have expired since
        disable_stateless_session_resumption=True,
        disable_stateful_session_resumption=True,
    )


def sds(name: str) -> JSON:
    """A reference to the secret ``name``."""
    return {"name": name, "sds_config": ADS}


def verified_by(secret: str, sans: list[JSON]) -> JSON:
    """The members of a TLS context that trust the CAs of ``secret``, for any of ``sans``."""
    return {
        "combined_validation_context": {
            "default_validation_context": {"match_typed_subject_alt_names": sans},
            "validation_context_sds_secret_config": sds(secret),
        }
    }


def host_san(host: str) -> JSON:
    """The matcher for the certificate of a server with this name or IP address."""
    if is_ip(host):
        return {"san_type": "IP_ADDRESS", "matcher": {"exact": canonical_host(host)}}
    return {"san_type": "DNS", "matcher": {"exact": host}}


def parameters(settings: DirectionalTLS) -> JSON:
    """The TLS versions and cipher suites. Envoy as a client would stop at TLS 1.2 by default."""
    low, high = (
        version if version.startswith("TLSv") else default
        for version, default in (
            (settings.tls_min_version, "TLSv1_2"),
            (settings.tls_max_version, "TLSv1_3"),
        )
    )
    return {
        "tls_minimum_protocol_version": min(low, high),
        "tls_maximum_protocol_version": high,
        "cipher_suites": [SUITES.get(each, each) for each in settings.cipher_suites],
    }


def _common(settings: DirectionalTLS, leaf: str) -> JSON:
    return {"tls_params": parameters(settings), "tls_certificate_sds_secret_configs": [sds(leaf)]}


def _verified(matchers: list[JSON]) -> JSON:
    return verified_by(ROOTS, _sans(matchers)["match_typed_subject_alt_names"])


def _trusting(roots_pem: tuple[str, ...]) -> JSON:
    return {"trusted_ca": {"inline_string": "".join(f"{pem.strip()}\n" for pem in roots_pem)}}


def _sans(matchers: list[JSON]) -> JSON:
    names = [{"san_type": "URI", "matcher": each} for each in matchers or [MATCH_NO_SAN]]
    return {"match_typed_subject_alt_names": names}

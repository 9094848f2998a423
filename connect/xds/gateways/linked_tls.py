"""The TLS from a terminating gateway to the instances of a linked service."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.config_entries import DirectionalTLS, LinkedService
from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.connect.xds.resource import JSON, Definition
from lictor.connect.xds.resources import tls
from lictor.connect.xds.resources.base import HTTP2, extension
from lictor.connect.xds.resources.endpoints import by_priority, grouped, lb_endpoint

SOCKET_MATCH: Final = "envoy.transport_socket_match"
"""The metadata by which Envoy chooses an endpoint's transport socket."""


def file_secrets(link: LinkedService) -> Iterator[Definition]:
    """The secrets with the CA and with the client certificate, as far as ``link`` has them."""
    if link.ca_file:
        yield tls.ca_file_secret(link.ca_file)
        if link.cert_file:
            yield tls.certificate_files_secret(link.cert_file, link.key_file)


def verifies_each_instance(link: LinkedService) -> bool:
    """Whether each instance must have a certificate for its own address.

    The cluster must then list its endpoints itself, so that they change together with its sockets.
    """
    return bool(link.ca_file and not link.sni)


def tls_members(
    link: LinkedService, protocol: str, cluster: str, endpoints: tuple[Endpoint, ...]
) -> JSON:
    """The members of ``cluster`` that encrypt its connections and verify its ``endpoints``."""
    if not link.ca_file:
        return {}
    if link.sni:
        return {"transport_socket": _socket(link, protocol, tls.host_san(link.sni), link.sni)}
    hosts = sorted({canonical_host(endpoint.host) for endpoint in endpoints} - {""})
    matches = [
        {
            "name": host,
            "match": {"host": host},
            "transport_socket": _socket(
                link, protocol, tls.host_san(host), "" if is_ip(host) else host
            ),
        }
        for host in hosts
    ]
    groups = (list(map(_with_host, group)) for group in by_priority(endpoints))
    nobody = {"san_type": "URI", "matcher": tls.MATCH_NO_SAN}
    return {
        "transport_socket_matches": matches,
        "transport_socket": _socket(link, protocol, nobody, ""),  # for a malformed address
        "load_assignment": grouped(cluster, groups),
    }


def _with_host(endpoint: Endpoint) -> JSON:
    metadata = {SOCKET_MATCH: {"host": canonical_host(endpoint.host)}}
    return lb_endpoint(endpoint) | {"metadata": {"filter_metadata": metadata}}


def _socket(link: LinkedService, protocol: str, san: JSON, sni: str) -> JSON:
    ca, *client_certificates = (secret.name for secret in file_secrets(link))
    common: JSON = {
        "tls_params": tls.parameters(DirectionalTLS()),
        **tls.verified_by(ca, [san]),
        "tls_certificate_sds_secret_configs": [tls.sds(name) for name in client_certificates],
        "alpn_protocols": ["h2"] if protocol in HTTP2 else None,
    }
    message = "transport_sockets.tls.v3.UpstreamTlsContext"
    return extension("tls", message, common_tls_context=common, sni=sni)

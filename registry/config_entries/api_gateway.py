"""The kinds of API gateways: the gateway, its routes and its certificates."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import combinations
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery import gateway_binding
from lictor.connect.discovery.config_entries import WILDCARD, DirectionalTLS
from lictor.connect.discovery.gateway_entries import (
    API_GATEWAY,
    FILE_CERTIFICATE,
    INLINE_CERTIFICATE,
    SEGMENT_PREFIX,
    AnyRoute,
    APIGateway,
    APIListener,
    APIListenerTLS,
    FileSystemCertificate,
    HTTPFilters,
    HTTPRoute,
    HTTPRule,
    HTTPService,
    InlineCertificate,
    ResourceReference,
    RuleMatch,
    TCPRoute,
)
from lictor.connect.discovery.route_rules import REWRITE, TOKEN
from lictor.connect.intentions.permissions import is_pattern

from . import gateway_filters
from .gateway_filters import HOSTNAME
from .kind import MESH_READ, SERVICE_READ, Kind
from .mesh import tls_problems
from .problems import MAX_HEADERS_KB, MAX_PORT, MAX_UINT32, below, refuse, refuse_first
from .routing import RETRY_ON, budget_problems

LISTENER_NAME: Final = re.compile(r"[A-Za-z0-9._-]{0,253}")
METHODS: Final = ("CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE")
HEADER_MATCHES: Final = ("exact", "prefix", "present", "regex", "suffix")
QUERY_MATCHES: Final = ("exact", "present", "regex")
MIN_RSA_BITS: Final = 2048
"""Envoy refuses shorter keys."""
CURVES: Final = frozenset({"secp256r1", "secp384r1", "secp521r1"})


def _checked[E: (APIGateway, HTTPRoute, TCPRoute, InlineCertificate, FileSystemCertificate)](
    entry: E, problems: Iterator[str]
) -> E:
    if not entry.name:
        refuse("Name is required")
    refuse_first(problems)
    return entry


# -- API gateways ----------------------------------------------------------------------------------


def check_gateway(entry: APIGateway) -> APIGateway:
    """``entry``, normalized. Raises Refused."""
    entry = replace(entry, listeners=tuple(map(_normal_listener, entry.listeners)))
    return _checked(entry, _gateway_problems(entry))


def _normal_listener(listener: APIListener) -> APIListener:
    certificates = tuple(
        replace(each, kind=each.kind or INLINE_CERTIFICATE) for each in listener.tls.certificates
    )
    return replace(
        listener,
        protocol=listener.protocol.lower() or "tcp",
        hostname="" if listener.hostname == WILDCARD else listener.hostname.lower(),
        tls=replace(listener.tls, certificates=certificates),
    )


def _gateway_problems(entry: APIGateway) -> Iterator[str]:
    if not entry.listeners:
        yield "Listeners is empty; add at least one listener"
    names: set[str] = set()
    by_port: dict[int, list[APIListener]] = {}
    for at, listener in enumerate(entry.listeners):
        yield from below(f"Listeners[{at}]", _listener_problems(listener))
        if listener.name and listener.name in names:
            yield f'Listeners[{at}].Name "{listener.name}" is used by another listener'
        names.add(listener.name)
        by_port.setdefault(listener.port, []).append(listener)
    for port, sharing in by_port.items():
        for one, other in combinations(sharing, 2):
            if (
                {one.protocol, other.protocol} != {"http"}
                or one.hostname == other.hostname
                or bool(one.tls.certificates) != bool(other.tls.certificates)
            ):
                yield (
                    f"Listeners that share the Port {port} must have the Protocol http, a Hostname"
                    " each, and either all or none of them TLS"
                )
            elif not one.tls.certificates and one.trusted_proxies != other.trusted_proxies:
                yield f"Listeners on the Port {port} without TLS must have equal TrustedProxies"


def _listener_problems(listener: APIListener) -> Iterator[str]:
    if not LISTENER_NAME.fullmatch(listener.name):
        yield "Name may have only letters, digits, '.', '-' and '_'"
    if listener.protocol not in {"http", "tcp"}:
        yield f'Protocol must be "http" or "tcp", not "{listener.protocol}"'
    if not 0 < listener.port <= MAX_PORT:
        yield f"Port must be between 1 and {MAX_PORT}"
    if listener.hostname and listener.protocol == "tcp":
        yield "Hostname needs the Protocol http, since tcp carries no host name"
    if listener.hostname and not HOSTNAME.fullmatch(listener.hostname):
        yield f'Hostname "{listener.hostname}" is not a valid DNS name'
    if (listener.max_request_headers_kb or 0) > MAX_HEADERS_KB:
        yield f"MaxRequestHeadersKB must be at most {MAX_HEADERS_KB}"
    yield from _listener_tls_problems(listener.tls)
    yield from gateway_filters.listener_problems(listener)


def _listener_tls_problems(tls: APIListenerTLS) -> Iterator[str]:
    for at, each in enumerate(tls.certificates):
        if each.kind not in {INLINE_CERTIFICATE, FILE_CERTIFICATE}:
            yield f"TLS.Certificates[{at}].Kind must be {INLINE_CERTIFICATE} or {FILE_CERTIFICATE}"
        if not each.name:
            yield f"TLS.Certificates[{at}].Name is required"
    versions = DirectionalTLS(
        tls_min_version=tls.min_version,
        tls_max_version=tls.max_version,
        cipher_suites=tls.cipher_suites,
    )
    yield from below("TLS", (each.replace("TLSM", "M") for each in tls_problems(versions)))
    if versions != DirectionalTLS() and not tls.certificates:
        yield "TLS.Certificates is required with TLS versions or cipher suites"


# -- routes ----------------------------------------------------------------------------------------


def check_tcp_route(entry: TCPRoute) -> TCPRoute:
    """``entry``, normalized. Raises Refused."""
    entry = replace(entry, parents=_normal_parents(entry))
    if len(entry.services) > 1:
        refuse("Services: a tcp-route supports only one service")
    return _checked(entry, _route_problems(entry))


def check_http_route(entry: HTTPRoute) -> HTTPRoute:
    """``entry``, normalized. Raises Refused."""
    entry = replace(
        entry,
        parents=_normal_parents(entry),
        hostnames=tuple(each.lower() for each in entry.hostnames),
        rules=tuple(map(_normal_rule, entry.rules)),
    )
    return _checked(entry, _http_route_problems(entry))


def _normal_parents(route: AnyRoute) -> tuple[ResourceReference, ...]:
    return tuple(replace(each, kind=each.kind or API_GATEWAY) for each in route.parents)


def _normal_rule(rule: HTTPRule) -> HTTPRule:
    # Go clients send 0 for a weight that is not set, so weights that are all 0 are equal
    unset = 0 if any(each.weight for each in rule.services) else 1
    return replace(
        rule,
        matches=tuple(replace(each, method=each.method.upper()) for each in rule.matches),
        services=tuple(replace(each, weight=each.weight or unset) for each in rule.services),
    )


def _route_problems(route: AnyRoute) -> Iterator[str]:
    for at, parent in enumerate(route.parents):
        if parent.kind != API_GATEWAY:
            yield f'Parents[{at}].Kind must be {API_GATEWAY}, not "{parent.kind}"'
        if not parent.name:
            yield f"Parents[{at}].Name is required"
    if {"", WILDCARD} & set(route.service_names):
        yield "Services: each needs a Name, which cannot be a wildcard"


def _http_route_problems(route: HTTPRoute) -> Iterator[str]:
    yield from _route_problems(route)
    for at, host in enumerate(route.hostnames):
        if host != WILDCARD and not HOSTNAME.fullmatch(host):
            yield f'Hostnames[{at}] "{host}" is not a valid DNS name'
    for at, rule in enumerate(route.rules):
        yield from below(f"Rules[{at}]", _rule_problems(rule))


def _rule_problems(rule: HTTPRule) -> Iterator[str]:
    for at, match in enumerate(rule.matches):
        yield from below(f"Matches[{at}]", _match_problems(match))
    yield from gateway_binding.rule_problems(rule)
    yield from _filter_problems(rule, rule)
    yield from gateway_filters.rule_problems(rule)
    for at, service in enumerate(rule.services):
        if not 0 <= service.weight <= MAX_UINT32:
            yield f"Services[{at}].Weight must be between 0 and {MAX_UINT32}"
        yield from below(f"Services[{at}]", _filter_problems(service, rule))


def _match_problems(match: RuleMatch) -> Iterator[str]:
    if match.method and match.method not in METHODS:
        yield f"Method must be one of {', '.join(METHODS)}"
    path = match.path
    if path.match == "regex":
        if not path.value or not is_pattern(path.value):
            yield "Path.Value is not a valid regular expression"
    elif path.match in {"exact", "prefix", SEGMENT_PREFIX}:
        if not path.value.startswith("/") or not REWRITE.fullmatch(path.value):
            yield "Path.Value must start with '/', and be visible ASCII without '#'"
        if path.match == SEGMENT_PREFIX and "?" in path.value:
            yield "Path.Value must not have a query"
    elif path.match or path.value:
        yield f"Path.Match must be one of exact, prefix, regex, {SEGMENT_PREFIX}"
    yield from _condition_problems(match)


def _condition_problems(match: RuleMatch) -> Iterator[str]:
    for field, conditions, known in (
        ("Headers", match.headers, HEADER_MATCHES),
        ("Query", match.query, QUERY_MATCHES),
    ):
        for at, each in enumerate(conditions):
            if each.match not in known:
                yield f"{field}[{at}].Match must be one of {', '.join(known)}"
            if not each.name or (field == "Headers" and not TOKEN.fullmatch(each.name)):
                yield f"{field}[{at}].Name is missing or invalid"
            if each.match != "present" and not each.value:
                yield f"{field}[{at}].Value is required"
            if each.match == "regex" and not is_pattern(each.value):
                yield f"{field}[{at}].Value is not a valid regular expression"


def _filter_problems(owner: HTTPRule | HTTPService, rule: HTTPRule) -> Iterator[str]:
    yield from below("Filters", _request_filter_problems(owner.filters, rule))


def _request_filter_problems(filters: HTTPFilters, rule: HTTPRule) -> Iterator[str]:
    if (rewrite := filters.url_rewrite) and rewrite.path:
        if not REWRITE.fullmatch(rewrite.path):
            yield "URLRewrite.Path must be visible ASCII without '#'"
        if any(each.path.match == "regex" for each in rule.matches):
            yield "URLRewrite cannot be used with a regex path match"
    if retry := filters.retry_filter:
        for each in sorted(set(retry.retry_on) - RETRY_ON):
            yield f'RetryFilter.RetryOn has the unknown condition "{each}"'
        yield from (f"RetryFilter.{problem}" for problem in budget_problems(retry))
    timeouts = filters.timeout_filter
    if timeouts and "-" in timeouts.request_timeout + timeouts.idle_timeout:
        yield "TimeoutFilter: a timeout must not be negative"


# -- certificates ----------------------------------------------------------------------------------


def check_file_certificate(entry: FileSystemCertificate) -> FileSystemCertificate:
    """``entry``; its files are on another host. Raises Refused."""
    paths = {"Certificate": entry.certificate, "PrivateKey": entry.private_key}
    wrong = (name for name, path in paths.items() if not path or not path.isprintable())
    return _checked(entry, (f"{name} must be the path of a file" for name in wrong))


def check_inline_certificate(entry: InlineCertificate) -> InlineCertificate:
    """``entry``, if its key belongs to its certificate. Raises Refused."""
    return _checked(entry, _pem_problems(entry))


def _pem_problems(entry: InlineCertificate) -> Iterator[str]:
    # imported here: 7 MB that an agent without a mesh does not need
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec, rsa
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    try:
        leaf = x509.load_pem_x509_certificates(entry.certificate.encode())[0]
        public, extensions = leaf.public_key(), {type(each.value) for each in leaf.extensions}
    except (
        ValueError,
        UnsupportedAlgorithm,
        x509.DuplicateExtension,
        x509.InvalidVersion,
        x509.UnsupportedGeneralNameType,
    ):
        yield "Certificate is not a PEM certificate"
        return
    try:
        # the key is only compared, and checking a long RSA key takes seconds
        key = load_pem_private_key(
            entry.private_key.encode(), None, unsafe_skip_rsa_key_validation=True
        )
    except TypeError, ValueError, UnsupportedAlgorithm:
        yield "PrivateKey is not an unencrypted PEM private key"
        return
    if key.public_key() != public:
        yield "PrivateKey does not belong to Certificate"
    elif not isinstance(key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey):
        yield "PrivateKey must be an RSA or ECDSA key"
    elif isinstance(key, rsa.RSAPrivateKey) and key.key_size < MIN_RSA_BITS:
        yield f"PrivateKey: an RSA key must have at least {MIN_RSA_BITS} bits"
    elif isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name not in CURVES:
        yield "PrivateKey: an ECDSA key must be on the curve P-256, P-384 or P-521"
    elif x509.SubjectAlternativeName not in extensions and not leaf.subject.get_attributes_for_oid(
        x509.NameOID.COMMON_NAME
    ):
        yield "Certificate has neither a common name nor a subject alternative name"
    elif x509.TLSFeature in extensions:
        yield "Certificate requires OCSP stapling, which a gateway does not do"
    elif entry.certificate.count("-----BEGIN") != entry.certificate.count("-----END"):
        yield "Certificate has a PEM block that is cut off"


KINDS: Final = (
    Kind(InlineCertificate, check_inline_certificate, read=MESH_READ, write="mesh", write_order=80),
    Kind(
        FileSystemCertificate, check_file_certificate, read=MESH_READ, write="mesh", write_order=90
    ),
    Kind(
        APIGateway,
        check_gateway,
        read=SERVICE_READ,
        write="mesh",
        write_order=100,
        exposes_services=True,
    ),
    Kind(HTTPRoute, check_http_route, read=MESH_READ, write="mesh", exposes_services=True),
    Kind(TCPRoute, check_tcp_route, read=MESH_READ, write="mesh", exposes_services=True),
)

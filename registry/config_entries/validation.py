"""Normalization and validation of a single config entry.

Error texts are those of Consul 1.8.7, or of a later version for newer fields. Checks that involve
other entries are in ``registry/state/config_entries.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from lictor.connect.discovery.config_entries import (
    GLOBAL,
    KINDS,
    WILDCARD,
    AnyEntry,
    ExportedServices,
    IngressGateway,
    IngressListener,
    IngressService,
    Mesh,
    MeshSettings,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
)
from lictor.connect.discovery.gateway_entries import (
    APIGateway,
    FileSystemCertificate,
    HTTPRoute,
    InlineCertificate,
    TCPRoute,
)
from lictor.connect.discovery.traffic_entries import (
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.registry.compat.error_text import multierror
from lictor.registry.compat.mapstructure import decode
from lictor.registry.errors import InvalidRequest, Refused

from . import validation_1_9, validation_gateways, validation_mesh
from .bodies import IntentionsBody
from .jwt import check_provider
from .refusal import refuse, refuse_first
from .validation_discovery import check_resolver, check_router, check_splitter

TYPES: Final[dict[str, type[Any]]] = {**KINDS, "service-intentions": IntentionsBody}
"""The type that each kind is decoded to."""

INDEXES: Final = frozenset({"createindex", "modifyindex", "hash"})
"""Keys that come with an entry that was read, also from Consul, and are ignored in a write."""
HTTP_LIKE: Final = frozenset({"http", "http2", "grpc"})

MAX_META: Final = 64
MAX_META_KEY: Final = 128
MAX_META_VALUE: Final = 512


MAX_LABEL: Final = 63
MAX_HOST: Final = 254
"""The DNS limit for a host name. The characters of its labels are not checked."""

NAMELESS: Final = "serviceName is required"
"""The only validation error that Consul reports after the ACL check. Source: observed."""


def kind_of(document: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Split ``document`` into its kind and its other fields.

    Raises:
        InvalidRequest: it has no kind.
    """
    rest = dict(document)
    for key in ("Kind", "kind"):
        if key in rest:
            kind = rest.pop(key)
            if not isinstance(kind, str):
                raise InvalidRequest("Kind value in payload is not a string")
            return kind, rest
    raise InvalidRequest("Payload does not contain a kind/Kind key at the top level")


def decode_entry(kind: str, document: Mapping[str, Any]) -> AnyEntry | IntentionsBody:
    """Decode ``document`` as an entry of ``kind``, without normalizing or validating it.

    Raises:
        InvalidRequest: the kind is unknown, or the document cannot be decoded.
    """
    type_ = TYPES.get(kind)
    if type_ is None:
        raise InvalidRequest(f"invalid config entry kind: {kind}")
    ignored = INDEXES | {"status"} if "status" in type_.__struct_fields__ else INDEXES
    entry: AnyEntry | IntentionsBody = decode(document, type_, ignored=ignored)
    return entry


def read_entry(kind: str, document: Mapping[str, Any]) -> AnyEntry:
    """Decode, normalize and validate an entry of any kind but ``service-intentions``.

    Raises:
        InvalidRequest: the kind is unknown, or the document cannot be decoded.
        Refused: the entry is invalid.
    """
    entry = decode_entry(kind, document)
    assert not isinstance(entry, IntentionsBody)
    if not isinstance(entry, ServiceSplitter) or entry.splits:  # missing splits are reported first
        check_meta(entry.meta)
    entry = msgspec.structs.replace(entry, meta=entry.meta or None)
    checked: AnyEntry = CHECKS[type(entry)](entry)
    return checked


def check_meta(meta: Mapping[str, str] | None) -> None:
    """Enforce the limits on metadata.

    Raises:
        Refused: it exceeds them.
    """
    if problems := list(meta_problems(meta or {})):
        raise Refused(multierror(problems))


def meta_problems(meta: Mapping[str, str]) -> Iterator[str]:
    """The limits that ``meta`` exceeds."""
    if len(meta) > MAX_META:
        yield f"Meta exceeds maximum element count {MAX_META}"
    for key, value in meta.items():
        if len(key) > MAX_META_KEY:
            yield f'Meta key "{key}" exceeds maximum length {MAX_META_KEY}'
        if len(value) > MAX_META_VALUE:
            yield f'Meta value for key "{key}" exceeds maximum length {MAX_META_VALUE}'


def _service_defaults(entry: ServiceDefaults) -> ServiceDefaults:
    if not entry.name:
        refuse(NAMELESS)
    refuse_first(validation_1_9.proxy_problems(entry), validation_1_9.service_problems(entry))
    return msgspec.structs.replace(entry, protocol=entry.protocol.lower())


def _proxy_defaults(entry: ProxyDefaults) -> ProxyDefaults:
    refuse_first(
        validation_1_9.proxy_problems(entry),
        validation_1_9.log_problems(entry.access_logs),
        validation_1_9.failover_policy_problems(entry.failover_policy, "FailoverPolicy"),
        validation_1_9.locality_problems(entry.prioritize_by_locality),
    )
    return msgspec.structs.replace(entry, name=GLOBAL)


def _ingress(entry: IngressGateway) -> IngressGateway:
    if not entry.name:
        refuse("failed inserting config entry: object missing primary index")
    listeners = None
    if entry.listeners is not None:
        listeners = tuple(
            msgspec.structs.replace(listener, protocol=listener.protocol.lower() or "tcp")
            for listener in entry.listeners
        )
    ports: set[int] = set()
    for listener in listeners or ():
        if listener.port in ports:
            refuse(f"port {listener.port} declared on two listeners")
        ports.add(listener.port)
        _check_listener(listener, tls=entry.tls.enabled)
    entry = msgspec.structs.replace(entry, listeners=listeners)
    refuse_first(validation_gateways.ingress_problems(entry))
    return entry


def _check_listener(listener: IngressListener, *, tls: bool) -> None:
    where = f"(listener on port {listener.port})"
    if listener.protocol != "tcp" and listener.protocol not in HTTP_LIKE:
        refuse(
            "protocol must be 'tcp', 'http', 'http2', or 'grpc'."
            f" '{listener.protocol}' is an unsupported protocol"
        )
    services = listener.services or ()
    if not services:
        refuse(f"No service declared for listener with port {listener.port}")
    if len(services) > 1 and listener.protocol != "http":
        refuse(f"Multiple services per listener are only supported for protocol = 'http' {where}")
    for service in services:
        if problem := _listener_service_problem(service, listener.protocol):
            refuse(f"{problem} {where}")
    hosts = [host for service in services for host in service.hosts or ()]
    if len(set(hosts)) < len(hosts):
        refuse(f"Hosts must be unique within a specific listener {where}")
    for host in hosts:
        _check_host(host, tls=tls)


def _listener_service_problem(service: IngressService, protocol: str) -> str:
    if service.name == WILDCARD and protocol not in HTTP_LIKE:
        return "Wildcard service name is only valid for protocol = 'http'"
    if service.hosts and protocol == "tcp":
        return "Associating hosts to a service is not supported for the tcp protocol"
    if not service.name:
        return "Service name cannot be blank"
    if service.hosts and service.name == WILDCARD:
        return "Associating hosts to a wildcard service is not supported"
    return ""


def _check_host(host: str, *, tls: bool) -> None:
    if host == WILDCARD:
        if tls:
            refuse(
                "Host '*' is not allowed when TLS is enabled, all hosts must be valid DNS"
                " records to add as a DNSSAN"
            )
        return
    if WILDCARD in host.removeprefix("*."):
        refuse(
            f'Host "{host}" is not valid, a wildcard specifier is only allowed as the'
            " leftmost label"
        )
    labels = host.encode().split(b".")
    if not host or ".." in host or max(map(len, labels)) > MAX_LABEL or len(host) > MAX_HOST:
        refuse(f'Host "{host}" must be a valid DNS hostname')


def _terminating(entry: TerminatingGateway) -> TerminatingGateway:
    seen: set[str] = set()
    for service in entry.services or ():
        if not service.name:
            refuse("Service name cannot be blank.")
        if service.name in seen:
            refuse(f'Service "{service.name}" was specified more than once within a namespace')
        seen.add(service.name)
        files = (service.ca_file, service.cert_file, service.key_file)
        if (service.cert_file or service.key_file) and not all(files):
            refuse(
                f'Service "{service.name}" must have a CertFile, CAFile, and KeyFile specified'
                " for TLS origination"
            )
    if not entry.name:
        refuse(NAMELESS)
    return entry


def _mesh(entry: Mesh) -> Mesh:
    blocks = {"TLS": entry.tls, "HTTP": entry.http, "Peering": entry.peering}
    settings = decode(blocks, MeshSettings)
    refuse_first(validation_mesh.mesh_problems(settings))
    return msgspec.structs.replace(
        entry,
        name="mesh",
        tls=_plain(settings.tls),
        http=_plain(settings.http),
        peering=_plain(settings.peering),
    )


def _plain(block: msgspec.Struct) -> dict[str, Any] | None:
    """A block of the mesh entry as it is stored: with Consul's spelling of its keys."""
    return msgspec.json.decode(msgspec.json.encode(block), type=dict[str, Any]) or None


def _exported(entry: ExportedServices) -> ExportedServices:
    if entry.name != "default":
        refuse(f'invalid name ("{entry.name}"), only "default" is supported: it is the partition')
    for at, service in enumerate(entry.services or ()):
        if not service.name:
            refuse(f"Services[{at}]: service name cannot be empty")
        if not service.consumers:
            refuse(f"Services[{at}]: must have at least one consumer")
        for place, consumer in enumerate(service.consumers):
            where = f"Services[{at}].Consumers[{place}]"
            given = (consumer.partition, consumer.peer, consumer.sameness_group)
            if sum(map(bool, given)) != 1:
                refuse(f"{where}: must define exactly one of Peer, Partition, or SamenessGroup")
            if WILDCARD in given:
                refuse(f"{where}: exporting to all peers or partitions (wildcard) is not supported")
            if consumer.partition == entry.name:
                refuse(f"{where}: exporting to the same partition is not supported")
    return entry


CHECKS: Final[dict[type[Any], Callable[[Any], Any]]] = {
    ServiceDefaults: _service_defaults,
    ProxyDefaults: _proxy_defaults,
    ServiceRouter: check_router,
    ServiceSplitter: check_splitter,
    ServiceResolver: check_resolver,
    IngressGateway: _ingress,
    TerminatingGateway: _terminating,
    Mesh: _mesh,
    ExportedServices: _exported,
    JWTProvider: check_provider,
    APIGateway: validation_gateways.check_gateway,
    HTTPRoute: validation_gateways.check_http_route,
    TCPRoute: validation_gateways.check_tcp_route,
    InlineCertificate: validation_gateways.check_inline_certificate,
    FileSystemCertificate: validation_gateways.check_file_certificate,
}
"""One validator per kind."""

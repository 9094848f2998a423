"""Normalization and validation of a single config entry.

Error texts are those of Consul 1.8.7, or of a later version for newer fields. Checks that involve
other entries are in ``registry/state/config_entries.py``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from struct import Struct
from typing import Any, Final, NoReturn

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
from lictor.connect.discovery.route_rules import route_problems
from lictor.connect.discovery.traffic_entries import (
    HTTPMatch,
    Route,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.registry.compat.error_text import multierror
from lictor.registry.compat.mapstructure import MAX_FLOAT32, MIN_INT64, decode
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.filter import HEALTH_FIELDS, compile_filter

from . import validation_1_9, validation_gateways, validation_mesh
from .bodies import IntentionsBody
from .jwt import check_provider

TYPES: Final[dict[str, type[Any]]] = {**KINDS, "service-intentions": IntentionsBody}
"""The type that each kind is decoded to."""

INDEXES: Final = frozenset({"createindex", "modifyindex", "hash"})
"""Keys that come with an entry that was read, also from Consul, and are ignored in a write."""
HTTP_LIKE: Final = frozenset({"http", "http2", "grpc"})
SCALE: Final = 100
"""Weights are whole hundredths of a per cent."""

_SINGLE: Final = Struct("f")
MAX_META: Final = 64
MAX_META_KEY: Final = 128
MAX_META_VALUE: Final = 512

SUBSET: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
MAX_SUBSET: Final = 63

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


def _refuse(text: str) -> NoReturn:
    raise Refused(text)


def _refuse_first(*problems: Iterator[str]) -> None:
    for text in chain(*problems):
        raise Refused(text)


def _service_defaults(entry: ServiceDefaults) -> ServiceDefaults:
    if not entry.name:
        _refuse(NAMELESS)
    _refuse_first(validation_1_9.proxy_problems(entry), validation_1_9.service_problems(entry))
    return msgspec.structs.replace(entry, protocol=entry.protocol.lower())


def _proxy_defaults(entry: ProxyDefaults) -> ProxyDefaults:
    _refuse_first(
        validation_1_9.proxy_problems(entry),
        validation_1_9.log_problems(entry.access_logs),
        validation_1_9.failover_policy_problems(entry.failover_policy, "FailoverPolicy"),
        validation_1_9.locality_problems(entry.prioritize_by_locality),
    )
    return msgspec.structs.replace(entry, name=GLOBAL)


# -- routers --------------------------------------------------------------------------------------


def _router(entry: ServiceRouter) -> ServiceRouter:
    if not entry.name:
        _refuse("Name is required")
    routes = None if entry.routes is None else tuple(map(_normal_route, entry.routes))
    for at, route in enumerate(routes or ()):
        problem = next(_route_problems(route), None)
        if problem:
            _refuse(f"Route[{at}] {problem}")
    for at, route in enumerate(routes or ()):  # last, because Consul does not check these
        _refuse_first(f"Route[{at}] {problem}" for problem in route_problems(route))
    return msgspec.structs.replace(entry, routes=routes)


def _normal_route(route: Route) -> Route:
    http = route.match.http if route.match else None
    if route.match is None or http is None or not http.methods:
        return route
    methods = tuple(method.upper() for method in http.methods)
    match = msgspec.structs.replace(
        route.match, http=msgspec.structs.replace(http, methods=methods)
    )
    destination = route.destination
    if destination is not None and not destination.namespace:
        # a quirk of Consul 1.8: only routes with methods get it
        destination = msgspec.structs.replace(destination, namespace="default")
    return msgspec.structs.replace(route, match=match, destination=destination)


def _route_problems(route: Route) -> Iterator[str]:
    http = route.match.http if route.match else None
    if http is not None:
        yield from _match_problems(http)
    rewrites = route.destination is not None and route.destination.prefix_rewrite
    if rewrites and not (http and (http.path_exact or http.path_prefix)):
        yield "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix"
    if route.destination is not None:
        yield from validation_1_9.destination_problems(route.destination)


def _match_problems(http: HTTPMatch) -> Iterator[str]:
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            yield f"{field} doesn't start with '/': \"{path}\""
    if sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex))) > 1:
        yield "should only contain at most one of PathExact, PathPrefix, or PathRegex"
    yield from _matcher_problems(http)
    seen: set[str] = set()
    for method in http.methods:
        if method in seen:
            yield f'Methods contains "{method}" more than once'
        seen.add(method)


def _matcher_problems(http: HTTPMatch) -> Iterator[str]:
    for at, header in enumerate(http.header):
        if not header.name:
            yield f"Header[{at}] missing required Name field"
        given = (header.present, header.exact, header.prefix, header.suffix, header.regex)
        if sum(map(bool, given)) != 1:
            yield (
                f"Header[{at}] should only contain one of Present, Exact, Prefix, Suffix, or Regex"
            )
    for at, query in enumerate(http.query_param):
        if not query.name:
            yield f"QueryParam[{at}] missing required Name field"
        if sum(map(bool, (query.present, query.exact, query.regex))) != 1:
            yield f"QueryParam[{at}] should only contain one of Present, Exact, or Regex"


# -- splitters ------------------------------------------------------------------------------------


def _splitter(entry: ServiceSplitter) -> ServiceSplitter:
    if not entry.name:
        _refuse("Name is required")
    if not entry.splits:
        _refuse("no splits configured")
    splits = tuple(
        msgspec.structs.replace(split, weight=percent(_hundredths(split.weight)))
        for split in entry.splits
    )
    seen: set[tuple[str, str, str]] = set()
    for split in splits:
        target = (split.service or entry.name, split.service_subset, split.namespace)
        if target in seen:
            _refuse(_twice(*target))
        seen.add(target)
    total = sum(_hundredths(split.weight) for split in splits)
    if total != 100 * SCALE:
        shown = _single(sum(_single(split.weight) for split in splits))
        _refuse(f"the sum of all split weights must be 100, not {shown:f}")
    for at, split in enumerate(splits):
        if split.weight < 0:
            _refuse(f"Splits[{at}].Weight must not be negative")
    _refuse_first(validation_1_9.splitter_problems(entry))
    return msgspec.structs.replace(entry, splits=splits)


def _twice(service: str, subset: str, namespace: str) -> str:
    return (
        f'split destination occurs more than once: service="{service}", '
        f'subset="{subset}", namespace="{namespace}"'
    )


def percent(hundredths: int) -> int | float:
    """A weight as stored: an integer if it is whole."""
    whole, rest = divmod(hundredths, SCALE)
    return hundredths / SCALE if rest else whole


def _hundredths(weight: float) -> int:
    """``weight`` in hundredths, rounded half away from zero as in Go; ``MIN_INT64`` on overflow."""
    scaled = _single(_single(weight) * SCALE)
    if not abs(scaled) < -MIN_INT64:
        return MIN_INT64
    return int(scaled + 0.5) if scaled >= 0 else -int(-scaled + 0.5)


def _single(number: float) -> float:
    """``number`` rounded to float32."""
    if abs(number) > MAX_FLOAT32:
        return math.copysign(math.inf, number)
    return _SINGLE.unpack(_SINGLE.pack(number))[0]  # type: ignore[no-any-return]


# -- resolvers ------------------------------------------------------------------------------------


def _resolver(entry: ServiceResolver) -> ServiceResolver:
    if not entry.name:
        _refuse("Name is required")
    for name in entry.subsets:
        _check_subset(name)
    if entry.default_subset and entry.default_subset not in entry.subsets:
        _refuse(f'DefaultSubset "{entry.default_subset}" is not a valid subset')
    if entry.redirect and entry.failover:
        _refuse("Redirect and Failover cannot both be set")
    _check_redirect(entry)
    _check_failover(entry)
    if entry.connect_timeout.startswith("-"):
        _refuse(f"Bad ConnectTimeout '{entry.connect_timeout}', must be >= 0")
    _refuse_first(validation_1_9.resolver_problems(entry))
    for name, subset in entry.subsets.items():
        try:
            compile_filter(subset.filter, HEALTH_FIELDS)
        except Refused as error:
            _refuse(f'Filter for subset "{name}" is not a valid expression: {error}')
    return entry


def _check_subset(name: str) -> None:
    if not name:
        _refuse("Subset defined with empty name")
    if len(name) > MAX_SUBSET:
        _refuse(f'Subset "{name}" is invalid: must be non-empty and 63 characters or fewer')
    if not SUBSET.fullmatch(name):
        _refuse(
            f'Subset "{name}" is invalid: must be 63 characters or fewer, begin or end with lower'
            " case alphanumeric characters, and contain lower case alphanumeric characters or"
            " '-' in between"
        )


def _check_redirect(entry: ServiceResolver) -> None:
    redirect = entry.redirect
    if redirect is None:
        return
    if not (
        redirect.service or redirect.service_subset or redirect.namespace or redirect.datacenter
    ):
        _refuse("Redirect is empty")
    if not redirect.service:
        for field, value in (
            ("ServiceSubset", redirect.service_subset),
            ("Namespace", redirect.namespace),
        ):
            if value:
                _refuse(f"Redirect.{field} defined without Redirect.Service")
        return
    wanted = redirect.service_subset
    if redirect.service == entry.name and wanted and wanted not in entry.subsets:
        _refuse(f'Redirect.ServiceSubset "{wanted}" is not a valid subset of "{entry.name}"')


def _check_failover(entry: ServiceResolver) -> None:
    for subset, failover in sorted(entry.failover.items()):
        name = f'Bad Failover["{subset}"]'
        if subset != WILDCARD and subset not in entry.subsets:
            _refuse(f"{name}: not a valid subset")
        if not (
            failover.service
            or failover.service_subset
            or failover.namespace
            or failover.datacenters
            or failover.targets
        ):
            _refuse(f"{name} one of Service, ServiceSubset, Namespace, or Datacenters is required")
        wanted = failover.service_subset
        if wanted and failover.service in {"", entry.name} and wanted not in entry.subsets:
            _refuse(
                f'{name}.ServiceSubset "{wanted}" is not a valid subset of "{failover.service}"'
            )
        if "" in failover.datacenters:
            _refuse(f"{name}.Datacenters: found empty datacenter")


# -- gateways -------------------------------------------------------------------------------------


def _ingress(entry: IngressGateway) -> IngressGateway:
    if not entry.name:
        _refuse("failed inserting config entry: object missing primary index")
    listeners = None
    if entry.listeners is not None:
        listeners = tuple(
            msgspec.structs.replace(listener, protocol=listener.protocol.lower() or "tcp")
            for listener in entry.listeners
        )
    ports: set[int] = set()
    for listener in listeners or ():
        if listener.port in ports:
            _refuse(f"port {listener.port} declared on two listeners")
        ports.add(listener.port)
        _check_listener(listener, tls=entry.tls.enabled)
    entry = msgspec.structs.replace(entry, listeners=listeners)
    _refuse_first(validation_gateways.ingress_problems(entry))
    return entry


def _check_listener(listener: IngressListener, *, tls: bool) -> None:
    where = f"(listener on port {listener.port})"
    if listener.protocol != "tcp" and listener.protocol not in HTTP_LIKE:
        _refuse(
            "protocol must be 'tcp', 'http', 'http2', or 'grpc'."
            f" '{listener.protocol}' is an unsupported protocol"
        )
    services = listener.services or ()
    if not services:
        _refuse(f"No service declared for listener with port {listener.port}")
    if len(services) > 1 and listener.protocol != "http":
        _refuse(f"Multiple services per listener are only supported for protocol = 'http' {where}")
    for service in services:
        if problem := _let_in_problem(service, listener.protocol):
            _refuse(f"{problem} {where}")
    hosts = [host for service in services for host in service.hosts or ()]
    if len(set(hosts)) < len(hosts):
        _refuse(f"Hosts must be unique within a specific listener {where}")
    for host in hosts:
        _check_host(host, tls=tls)


def _let_in_problem(service: IngressService, protocol: str) -> str:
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
            _refuse(
                "Host '*' is not allowed when TLS is enabled, all hosts must be valid DNS"
                " records to add as a DNSSAN"
            )
        return
    if WILDCARD in host.removeprefix("*."):
        _refuse(
            f'Host "{host}" is not valid, a wildcard specifier is only allowed as the'
            " leftmost label"
        )
    labels = host.encode().split(b".")
    if not host or ".." in host or max(map(len, labels)) > MAX_LABEL or len(host) > MAX_HOST:
        _refuse(f'Host "{host}" must be a valid DNS hostname')


def _terminating(entry: TerminatingGateway) -> TerminatingGateway:
    seen: set[str] = set()
    for service in entry.services or ():
        if not service.name:
            _refuse("Service name cannot be blank.")
        if service.name in seen:
            _refuse(f'Service "{service.name}" was specified more than once within a namespace')
        seen.add(service.name)
        files = (service.ca_file, service.cert_file, service.key_file)
        if (service.cert_file or service.key_file) and not all(files):
            _refuse(
                f'Service "{service.name}" must have a CertFile, CAFile, and KeyFile specified'
                " for TLS origination"
            )
    if not entry.name:
        _refuse(NAMELESS)
    return entry


# -- newer than 1.8 -------------------------------------------------------------------------------


def _mesh(entry: Mesh) -> Mesh:
    blocks = {"TLS": entry.tls, "HTTP": entry.http, "Peering": entry.peering}
    settings = decode(blocks, MeshSettings)
    _refuse_first(validation_mesh.mesh_problems(settings))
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
        _refuse(f'invalid name ("{entry.name}"), only "default" is supported: it is the partition')
    for at, service in enumerate(entry.services or ()):
        if not service.name:
            _refuse(f"Services[{at}]: service name cannot be empty")
        if not service.consumers:
            _refuse(f"Services[{at}]: must have at least one consumer")
        for place, consumer in enumerate(service.consumers):
            where = f"Services[{at}].Consumers[{place}]"
            given = (consumer.partition, consumer.peer, consumer.sameness_group)
            if sum(map(bool, given)) != 1:
                _refuse(f"{where}: must define exactly one of Peer, Partition, or SamenessGroup")
            if WILDCARD in given:
                _refuse(
                    f"{where}: exporting to all peers or partitions (wildcard) is not supported"
                )
            if consumer.partition == entry.name:
                _refuse(f"{where}: exporting to the same partition is not supported")
    return entry


CHECKS: Final[dict[type[Any], Callable[[Any], Any]]] = {
    ServiceDefaults: _service_defaults,
    ProxyDefaults: _proxy_defaults,
    ServiceRouter: _router,
    ServiceSplitter: _splitter,
    ServiceResolver: _resolver,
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

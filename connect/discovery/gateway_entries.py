"""The config entries of API gateways: gateways, routes and certificates. Since Consul 1.15.

``status`` is computed for each read (``gateway_binding.py``), and ignored in a write.
"""

from __future__ import annotations

from typing import ClassVar, Final, TypeAlias

import msgspec
from typing_extensions import override

from lictor.connect.records import Entry, GoDuration, Record, Uint32

from .traffic_entries import HeaderModifiers

API_GATEWAY: Final = "api-gateway"
HTTP_ROUTE: Final = "http-route"
TCP_ROUTE: Final = "tcp-route"
INLINE_CERTIFICATE: Final = "inline-certificate"
FILE_CERTIFICATE: Final = "file-system-certificate"


class ResourceReference(Record, frozen=True, kw_only=True):
    """Another config entry; ``section_name`` is one of a gateway's listeners."""

    kind: str
    name: str
    section_name: str = ""


class Condition(Record, frozen=True, kw_only=True):
    """One aspect of an entry's state; ``status`` is ``True`` or ``False``."""

    type: str
    status: str
    reason: str
    message: str
    resource: ResourceReference | None = None


class EntryStatus(Record, frozen=True, kw_only=True):
    """The state of a gateway or a route."""

    conditions: tuple[Condition, ...] = ()


class APIListenerTLS(Record, frozen=True, kw_only=True):
    """A listener terminates TLS if it has certificates."""

    certificates: tuple[ResourceReference, ...] = ()
    max_version: str = ""
    min_version: str = ""
    cipher_suites: tuple[str, ...] = ()


class APIListener(Record, frozen=True, kw_only=True):
    """A port, or one host name on a port, that routes bind to."""

    name: str
    hostname: str = ""
    port: int
    protocol: str
    """``http`` or ``tcp``."""
    tls: APIListenerTLS = APIListenerTLS()
    max_request_headers_kb: Uint32 | None = msgspec.field(name="MaxRequestHeadersKB", default=None)


class APIGateway(Entry, frozen=True, kw_only=True, tag="api-gateway"):
    """The listeners of an API gateway."""

    name: str
    listeners: tuple[APIListener, ...]
    status: EntryStatus = EntryStatus()
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


class NamedMatch(Record, frozen=True, kw_only=True):
    """A condition on a header or a query parameter."""

    match: str
    name: str
    value: str = ""


class PathMatch(Record, frozen=True, kw_only=True):
    """A condition on the path: ``exact``, ``prefix`` or ``regex``."""

    match: str = ""
    value: str = ""


class RuleMatch(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match."""

    headers: tuple[NamedMatch, ...] = ()
    method: str = ""
    path: PathMatch = PathMatch()
    query: tuple[NamedMatch, ...] = ()


class URLRewrite(Record, frozen=True, kw_only=True):
    """What replaces the matched part of the path."""

    path: str = ""


class RetryFilter(Record, frozen=True, kw_only=True):
    """When to retry a request."""

    num_retries: Uint32 = Uint32(0)
    retry_on: tuple[str, ...] = ()
    retry_on_status_codes: tuple[Uint32, ...] = ()
    retry_on_connect_failure: bool = False


class TimeoutFilter(Record, frozen=True, kw_only=True):
    """The timeouts of a request."""

    request_timeout: GoDuration = GoDuration("")
    idle_timeout: GoDuration = GoDuration("")


class HTTPFilters(Record, frozen=True, kw_only=True):
    """What a rule, or one of its services, does to a request."""

    headers: tuple[HeaderModifiers, ...] = ()
    url_rewrite: URLRewrite | None = msgspec.field(name="URLRewrite", default=None)
    retry_filter: RetryFilter | None = None
    timeout_filter: TimeoutFilter | None = None


class HTTPResponseFilters(Record, frozen=True, kw_only=True):
    """What a rule, or one of its services, does to a response."""

    headers: tuple[HeaderModifiers, ...] = ()


class HTTPService(Record, frozen=True, kw_only=True):
    """A destination of a rule; its share is its weight over the sum of all."""

    OMITTED: ClassVar = {"weight": 1}
    """What a document means that leaves a field out, where that is not its zero value."""

    name: str
    weight: int
    filters: HTTPFilters = HTTPFilters()
    response_filters: HTTPResponseFilters = HTTPResponseFilters()


class HTTPRule(Record, frozen=True, kw_only=True):
    """Sends the requests that meet any of ``matches``, or all without one, to ``services``."""

    filters: HTTPFilters = HTTPFilters()
    response_filters: HTTPResponseFilters = HTTPResponseFilters()
    matches: tuple[RuleMatch, ...] = ()
    services: tuple[HTTPService, ...] = ()


class HTTPRoute(Entry, frozen=True, kw_only=True, tag="http-route"):
    """Routes the requests of HTTP listeners."""

    name: str
    parents: tuple[ResourceReference, ...]
    rules: tuple[HTTPRule, ...]
    hostnames: tuple[str, ...] = ()
    status: EntryStatus = EntryStatus()
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @property
    def service_names(self) -> tuple[str, ...]:
        """The services that it routes to."""
        return tuple(dict.fromkeys(each.name for rule in self.rules for each in rule.services))


class TCPService(Record, frozen=True, kw_only=True):
    """The destination of a TCP route."""

    name: str


class TCPRoute(Entry, frozen=True, kw_only=True, tag="tcp-route"):
    """Sends the connections of TCP listeners to one service."""

    name: str
    parents: tuple[ResourceReference, ...]
    services: tuple[TCPService, ...]
    status: EntryStatus = EntryStatus()
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @property
    def service_names(self) -> tuple[str, ...]:
        """The service that it routes to, if any."""
        return tuple(each.name for each in self.services)


class InlineCertificate(Entry, frozen=True, kw_only=True, tag="inline-certificate"):
    """A certificate chain and its key, as PEM."""

    name: str
    certificate: str
    private_key: str
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def __repr__(self) -> str:
        return f"InlineCertificate(name={self.name!r})"


class FileSystemCertificate(Entry, frozen=True, kw_only=True, tag="file-system-certificate"):
    """The paths of a certificate chain and its key on the gateway's host. Since Consul 1.19."""

    name: str
    certificate: str
    private_key: str
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


AnyRoute: TypeAlias = HTTPRoute | TCPRoute
AnyCertificate: TypeAlias = InlineCertificate | FileSystemCertificate

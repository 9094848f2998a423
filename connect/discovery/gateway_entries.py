"""The config entries of API gateways: gateways, routes and certificates. Since Consul 1.15.

``status`` is computed for each read (``gateway_binding.py``), and ignored in a write.
"""

from __future__ import annotations

from typing import Any, ClassVar, Final, TypeAlias, override

import msgspec

from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.records import UNNAMED, DefaultName, Entry, GoDuration, Record, Uint32

from .traffic_entries import HeaderModifiers, RetryBudget

API_GATEWAY: Final = "api-gateway"
HTTP_ROUTE: Final = "http-route"
TCP_ROUTE: Final = "tcp-route"
INLINE_CERTIFICATE: Final = "inline-certificate"
FILE_CERTIFICATE: Final = "file-system-certificate"
SEGMENT_PREFIX: Final = "segment-prefix"
"""The path match that compares whole segments, as the Kubernetes Gateway API's ``PathPrefix``."""


class ResourceReference(Record, frozen=True, kw_only=True):
    """Another config entry; ``section_name`` is one of a gateway's listeners."""

    kind: str
    """The kind of the other entry. A certificate may also be a ``file-system-certificate``.
    Default: ``api-gateway`` for a parent, ``inline-certificate`` for a certificate.
    """
    name: str
    """Required. The name of the other entry."""
    section_name: str = ""
    """In a route's parent, the one listener to attach to. Default: all listeners."""
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED


class Condition(Record, frozen=True, kw_only=True):
    """One aspect of an entry's state; ``status`` is ``True`` or ``False``."""

    type: str
    """What was checked: ``Accepted``, ``ResolvedRefs``, ``Conflicted`` or ``Bound``."""
    status: str
    """``True`` or ``False``. Only for ``Conflicted`` is ``True`` a problem."""
    reason: str
    """The cause as one word, such as ``GatewayNotFound``."""
    message: str
    """The cause as a sentence."""
    resource: ResourceReference | None = None
    """The gateway or listener that the condition is about."""


class EntryStatus(Record, frozen=True, kw_only=True):
    """The state of a gateway or a route."""

    conditions: tuple[Condition, ...] = ()
    """What the servers found by comparing the entries. It does not show whether a gateway runs."""


class APIListenerTLS(Record, frozen=True, kw_only=True):
    """A listener terminates TLS if it has certificates."""

    certificates: tuple[ResourceReference, ...] = ()
    """The certificate entries to serve. The listener uses TLS if there are any."""
    max_version: str = ""
    """The newest TLS version: ``TLSv1_0`` to ``TLSv1_3``, or ``TLS_AUTO``. Default: ``TLSv1_3``."""
    min_version: str = ""
    """The oldest TLS version: ``TLSv1_0`` to ``TLSv1_3``, or ``TLS_AUTO``. Default: ``TLSv1_2``."""
    cipher_suites: tuple[str, ...] = ()
    """The cipher suites for TLS 1.2 and older, by IANA name. Only ECDHE suites are accepted, and
    none if the oldest version is ``TLSv1_3``.
    """


class ListenerPolicy(Record, frozen=True, kw_only=True):
    """What a listener requires of the requests of its routes."""

    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """Requires a JSON Web Token. A request without a valid one gets 401."""


class TrustedProxies(Record, frozen=True, kw_only=True):
    """The load balancers in front of a listener, whose forwarded headers it believes."""

    cidrs: tuple[str, ...] = msgspec.field(name="CIDRs", default=())
    """Required. The networks that the load balancers connect from, such as ``10.0.8.0/24``."""
    hops: Uint32 = Uint32(0)
    """How many proxies before the gateway append to ``X-Forwarded-For``, up to 16. Default: 1."""
    headers: tuple[str, ...] = ()
    """Headers to trust besides ``X-Forwarded-For`` and ``X-Forwarded-Proto``. List only those that
    the load balancer overwrites.
    """


class APIListener(Record, frozen=True, kw_only=True):
    """A port, or one host name on a port, that routes bind to."""

    name: str
    """What routes give as ``SectionName``. It has letters, digits, ``.``, ``-`` and ``_``."""
    hostname: str = ""
    """The host that an ``http`` listener serves; it may start with ``*.``. Default: any host."""
    port: int
    """Required. The port to open. ``http`` listeners may share one if their host names differ."""
    protocol: str
    """``http`` for an ``http-route``, or ``tcp`` for a ``tcp-route``. Default: ``tcp``."""
    tls: APIListenerTLS = APIListenerTLS()
    """Terminates TLS at the gateway. Default: plaintext."""
    max_request_headers_kb: Uint32 | None = msgspec.field(name="MaxRequestHeadersKB", default=None)
    """The largest size of a request's headers in KiB, up to 8192. Default: 64."""
    default: ListenerPolicy | None = None
    """The JWT requirement for the rules of an ``http-route`` that have no ``JWT`` of their own."""
    override: ListenerPolicy | None = None
    """A JWT requirement for all rules of the attached routes, whatever they set."""
    trusted_proxies: TrustedProxies | None = None
    """The load balancers whose forwarding headers are trusted. Without it, the gateway drops such
    headers.
    """

    @property
    def requirements(self) -> list[JWTRequirement]:
        """The ``JWT`` blocks of its policies."""
        return [each.jwt for each in (self.default, self.override) if each and each.jwt]


class APIGateway(Entry, frozen=True, kw_only=True, tag="api-gateway"):
    """The listeners of an API gateway."""

    name: str
    """Required. The service name under which the gateway is registered."""
    listeners: tuple[APIListener, ...]
    """Required. The ports that routes attach to."""
    status: EntryStatus = EntryStatus()
    """Read-only. Whether the entry is valid and its references resolve."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    empty_lists: tuple[str, ...] = ()
    """Internal.

    The paths of the lists that were written as ``[]``, such as ``Rules[0].Matches``.

    It is stored, but clients neither write nor read it: they read those lists.
    """
    verbatim: dict[str, Any] | None = None
    """Internal.

    By path, the written values that normalization lost. Clients read them at those paths.
    """

    @property
    def requirements(self) -> list[JWTRequirement]:
        """The ``JWT`` blocks of its listeners."""
        return [each for listener in self.listeners for each in listener.requirements]


class NamedMatch(Record, frozen=True, kw_only=True):
    """A condition on a header or a query parameter."""

    match: str
    """Required. ``exact``, ``present`` or ``regex``; for a header also ``prefix`` or ``suffix``."""
    name: str
    """Required. The header or query parameter to look at."""
    value: str = ""
    """The text or RE2 expression to compare with. Only ``present`` needs none."""


class PathMatch(Record, frozen=True, kw_only=True):
    """A condition on the path: ``exact``, ``prefix``, ``segment-prefix`` or ``regex``."""

    match: str = ""
    """``exact``, ``prefix``, ``segment-prefix`` or ``regex``. As a ``segment-prefix``, ``/api``
    matches ``/api/x`` but not ``/apis``. As a ``prefix``, it matches both.
    """
    value: str = ""
    """A path that starts with ``/``, or an RE2 expression."""


class RuleMatch(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match."""

    headers: tuple[NamedMatch, ...] = ()
    """Conditions on headers, which must all hold."""
    method: str = ""
    """The request method, such as ``GET``. Default: any."""
    path: PathMatch = PathMatch()
    """A condition on the normalized path. Default: any path."""
    query: tuple[NamedMatch, ...] = ()
    """Conditions on query parameters, which must all hold."""


class URLRewrite(Record, frozen=True, kw_only=True):
    """What replaces the matched part of the path, and the ``Host`` header."""

    path: str = ""
    """Replaces the matched part of the path. Not with a ``regex`` match."""
    hostname: str = ""
    """Replaces the ``Host`` header, whose old value moves to ``X-Forwarded-Host``."""


class RedirectPath(Record, frozen=True, kw_only=True):
    """The path of a redirect; exactly one field is set."""

    replace_full_path: str = ""
    """Replaces the whole path. Set this or ``ReplacePrefixMatch``."""
    replace_prefix_match: str = ""
    """Replaces the part that a ``segment-prefix`` matched."""


class RequestRedirect(Record, frozen=True, kw_only=True):
    """Answers with a redirect to the request's URL, of which the given parts are replaced."""

    scheme: str = ""
    """``http`` or ``https``. Default: the request's."""
    hostname: str = ""
    """The host to redirect to, without a port. Default: the request's."""
    port: int = 0
    """The port to redirect to. Default: 80 or 443 with a ``Scheme``, else the request's."""
    path: RedirectPath | None = None
    """The new path; the query stays. The rule then cannot have ``Services``. Default: the
    request's.
    """
    status_code: int = 0
    """301, 302, 303, 307 or 308. Default: 302."""


class CORS(Record, frozen=True, kw_only=True):
    """What the pages of other origins may send and read."""

    allow_origins: tuple[str, ...] = ()
    """Required. Origins in lower case, such as ``https://*.example.com``, or ``*``."""
    allow_methods: tuple[str, ...] = ()
    """The methods that those pages may use, or ``*`` alone."""
    allow_headers: tuple[str, ...] = ()
    """The request headers that they may send, or ``*`` alone."""
    expose_headers: tuple[str, ...] = ()
    """The response headers that they may read, or ``*`` alone."""
    allow_credentials: bool = False
    """Let browsers send cookies and other credentials. Not with the origin ``*``."""
    max_age: Uint32 = Uint32(0)
    """Seconds for which a browser may cache a preflight. Default: the browser's choice."""


class TokenBucket(Record, frozen=True, kw_only=True):
    """A rate of requests."""

    requests_per_second: Uint32 = Uint32(0)
    """The sustained rate that each Envoy of the gateway accepts."""
    requests_max_burst: Uint32 = Uint32(0)
    """How many requests may arrive at once. Default: one second's worth."""


class RuleRateLimit(TokenBucket, frozen=True, kw_only=True):
    """The rate of all requests of a rule, if it is not 0, and that of each client address."""

    per_client: TokenBucket | None = None
    """A limit for each IPv4 address or IPv6 /64. It needs its own ``RequestsPerSecond``, which must
    be below the rule's if that is set.
    """


class RetryFilter(Record, frozen=True, kw_only=True):
    """When to retry a request.

    Fields as in :class:`~lictor.connect.discovery.traffic_entries.RouteDestination`.
    """

    num_retries: Uint32 = Uint32(0)
    retry_on: tuple[str, ...] = ()
    retry_on_status_codes: tuple[Uint32, ...] = ()
    retry_on_connect_failure: bool = False
    retry_budget: RetryBudget | None = None


class TimeoutFilter(Record, frozen=True, kw_only=True):
    """The timeouts of a request."""

    request_timeout: GoDuration = GoDuration("")
    """The time for the whole response, with all retries. If it is unset, the response must begin
    within ``15s``.
    """
    idle_timeout: GoDuration = GoDuration("")
    """The longest time without a byte in either direction. Default: no limit."""


class HTTPFilters(Record, frozen=True, kw_only=True):
    """What a rule, or one of its services, does to a request."""

    headers: tuple[HeaderModifiers, ...] = ()
    """Changes to the request's headers."""
    url_rewrite: URLRewrite | None = msgspec.field(name="URLRewrite", default=None)
    """Changes the path or the host before the request is forwarded."""
    retry_filter: RetryFilter | None = None
    """When a failed request is sent again."""
    timeout_filter: TimeoutFilter | None = None
    """How long a request may take."""
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """Requires a JSON Web Token. A request without a valid one gets 401. Only on a rule."""
    request_redirect: RequestRedirect | None = None
    """Answers with a redirect. It needs a ``Scheme``, ``Hostname``, ``Port`` or ``Path``. Only on a
    rule.
    """
    cors: CORS | None = msgspec.field(name="CORS", default=None)
    """What web pages of other origins may send and read. Only on a rule."""
    rate_limit: RuleRateLimit | None = None
    """Answers 429 above a rate of requests. It needs ``RequestsPerSecond``, ``PerClient`` or both.
    Only on a rule.
    """


class HTTPResponseFilters(Record, frozen=True, kw_only=True):
    """What a rule, or one of its services, does to a response."""

    headers: tuple[HeaderModifiers, ...] = ()
    """Changes to the response's headers."""


class HTTPService(Record, frozen=True, kw_only=True):
    """A destination of a rule; its share is its weight over the sum of all."""

    OMITTED: ClassVar = {"weight": 1}
    """What a document means that leaves a field out, where that is not its zero value."""

    name: str
    """Required. A service that speaks ``http``, ``http2`` or ``grpc``, and allows the gateway."""
    weight: int
    """Its share is this number over the sum of all weights. 0 gets no requests, unless all are 0.
    Default: 1.
    """
    filters: HTTPFilters = HTTPFilters()
    """Changes to the requests for this service. They win over the rule's."""
    response_filters: HTTPResponseFilters = HTTPResponseFilters()
    """Changes to this service's responses."""
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED


class HTTPRule(Record, frozen=True, kw_only=True):
    """Sends the requests that meet any of ``matches``, or all without one, to ``services``."""

    filters: HTTPFilters = HTTPFilters()
    """What happens to a request before it is forwarded."""
    response_filters: HTTPResponseFilters = HTTPResponseFilters()
    """Changes to the responses."""
    matches: tuple[RuleMatch, ...] = ()
    """The rule takes a request that meets any one of these. Default: every request."""
    services: tuple[HTTPService, ...] = ()
    """Where the requests go, divided by weight."""


class HTTPRoute(Entry, frozen=True, kw_only=True, tag="http-route"):
    """Routes the requests of HTTP listeners."""

    name: str
    """Required. Identifies the route. It need not be the name of a service."""
    parents: tuple[ResourceReference, ...]
    """The API gateways, or single listeners, that serve the route."""
    rules: tuple[HTTPRule, ...]
    """What to do with requests. The most specific match wins: an exact path, then a regular
    expression, then the longest prefix.
    """
    hostnames: tuple[str, ...] = ()
    """The hosts that the route serves; one may start with ``*.``. Default: the listener's."""
    status: EntryStatus = EntryStatus()
    """Read-only. Whether the entry is valid and its references resolve."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    empty_lists: tuple[str, ...] = ()
    """Internal.

    As in :class:`APIGateway`.
    """
    verbatim: dict[str, Any] | None = None
    """Internal.

    By path, the written values that normalization lost. Clients read them at those paths.
    """

    @property
    def service_names(self) -> tuple[str, ...]:
        """The services that it routes to."""
        return tuple(dict.fromkeys(each.name for rule in self.rules for each in rule.services))

    @property
    def requirements(self) -> list[JWTRequirement]:
        """The ``JWT`` blocks of its rules."""
        return [rule.filters.jwt for rule in self.rules if rule.filters.jwt]


class TCPService(Record, frozen=True, kw_only=True):
    """The destination of a TCP route."""

    name: str
    """Required. The service that gets the connections. It must allow the gateway."""
    namespace: DefaultName = UNNAMED
    partition: DefaultName = UNNAMED


class TCPRoute(Entry, frozen=True, kw_only=True, tag="tcp-route"):
    """Sends the connections of TCP listeners to one service."""

    name: str
    """Required. Identifies the route. It need not be the name of a service."""
    parents: tuple[ResourceReference, ...]
    """The API gateways, or single listeners, that serve the route. A listener serves only its
    oldest route.
    """
    services: tuple[TCPService, ...]
    """The destination, as a list of one."""
    status: EntryStatus = EntryStatus()
    """Read-only. Whether the entry is valid and its references resolve."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int
    empty_lists: tuple[str, ...] = ()
    """Internal.

    As in :class:`APIGateway`.
    """

    @property
    def service_names(self) -> tuple[str, ...]:
        """The service that it routes to, if any."""
        return tuple(each.name for each in self.services)


class InlineCertificate(Entry, frozen=True, kw_only=True, tag="inline-certificate"):
    """A certificate chain and its key, as PEM."""

    name: str
    """Required. The name by which listeners refer to the certificate."""
    certificate: str
    """Required. The certificate and then its intermediates, as PEM."""
    private_key: str
    """Required. Its unencrypted key, as PEM: RSA with 2048 bits or more, or ECDSA on P-256, P-384
    or P-521. Every token with ``mesh:read`` can read it.
    """
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def __repr__(self) -> str:
        return f"InlineCertificate(name={self.name!r})"


class FileSystemCertificate(Entry, frozen=True, kw_only=True, tag="file-system-certificate"):
    """The paths of a certificate chain and its key on the gateway's host. Since Consul 1.19."""

    name: str
    """Required. The name by which listeners refer to the certificate."""
    certificate: str
    """Required. The path of the PEM certificate chain on the gateway's host."""
    private_key: str
    """Required. The path of its PEM key. The gateway notices when either file is replaced."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int


AnyRoute: TypeAlias = HTTPRoute | TCPRoute
"""The kinds that attach to a gateway's listeners. They have ``parents`` and ``service_names``."""
AnyWithStatus: TypeAlias = APIGateway | AnyRoute
"""The kinds that have a computed ``status``. They also store their ``empty_lists``."""
AnyCertificate: TypeAlias = InlineCertificate | FileSystemCertificate

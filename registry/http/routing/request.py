"""The request object that handlers receive, and the context that all requests share."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, override

import msgspec
from prometheus_client.registry import CollectorRegistry

from lictor import phrases
from lictor.registry.acl.authorizer import MANAGEMENT, Access, Authorizer, Resource
from lictor.registry.acl.permissions import require
from lictor.registry.agent.audit_reporter import AuditReporter
from lictor.registry.agent.cache import Cache
from lictor.registry.client.servers_default import ServersDefault
from lictor.registry.compat.durations import InvalidDuration
from lictor.registry.compat.json_decode import decode
from lictor.registry.compat.json_syntax import InvalidJson
from lictor.registry.compat.url import BadNumber, Query, parse_bool, parse_uint
from lictor.registry.errors import Refused, RegistryError, TooLarge
from lictor.registry.limits.input_limits import KIB
from lictor.registry.limits.workers import Workers
from lictor.registry.model.commands.base import Command, Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.telemetry.intervals import Intervals
from lictor.runtime.interfaces import Runtime
from lictor.runtime.lru import LRUMap, SizedLRU

from . import options
from .errors import DECODE_FAILED, bad_request
from .message import Message
from .options import ReadOptions
from .response import cache_headers
from .routes import Route

if TYPE_CHECKING:
    from lictor.registry.agent.acl.cache import ACLCache
    from lictor.registry.agent.acl.tokens import AgentTokens
    from lictor.registry.agent.facade import AgentFacade
    from lictor.registry.agent.last_known import LastKnown
    from lictor.registry.backend.interface import Backend
    from lictor.registry.model.records import CheckServiceNode

    from .interfaces import DNSExplainer, HTTPConfig, ProcessAccess


LARGE_BODY: Final = 16 * KIB
"""Bytes above which a body is not decoded on the loop. The worst of this size takes 40 ms."""

ACL_INTERVAL: Final = 3.0
"""Seconds between two resolutions of the token of a long request that the agent authorizes."""

MAX_CACHE_KEYS: Final = 1000
"""The capacity of :class:`CacheHeaders`, in keys."""

MAX_SUMMARY_BYTES: Final = 64 * 1024 * 1024
"""For the web UI's service lists that are kept, to be updated by the next read."""

MAX_SENT_BYTES: Final = 32 * 1024 * 1024
"""For the versions of instance lists from which ``/v1/lictor/health`` can send changes."""

MAX_LIST_AGE: Final = 900.0
"""Seconds for which both are kept: longer than a blocking query."""


class CacheHeaders:
    """Emulates Consul's cache headers: a key that was requested before is reported as a hit."""

    def __init__(self) -> None:
        self._known: LRUMap[int, None] = LRUMap(MAX_CACHE_KEYS)
        """Hashes, because callers choose the size of a key."""

    def headers(self, key: Hashable) -> dict[str, str]:
        """The cache headers for ``key``. The age is 0, as these responses are never stale."""
        known = hash(key) in self._known
        self._known.put(hash(key), None)
        return cache_headers(hit=known, age=0)


class GatewayState(NamedTuple):
    """A datacenter's mesh gateways, and when this agent first saw them in this state."""

    first_index: int
    last_index: int
    moment: int
    """Nanoseconds since the Unix epoch."""
    instances: Sequence[CheckServiceNode]


@dataclass(frozen=True, slots=True)
class ServerContext:
    """The state shared by all requests of one HTTP server."""

    config: HTTPConfig
    runtime: Runtime
    server: Backend
    agent: AgentFacade | None
    metrics: CollectorRegistry
    """All metrics of this process."""
    intervals: Intervals
    cache: Cache
    last_known: LastKnown
    workers: Workers
    servers_default: ServersDefault
    cache_headers: CacheHeaders = field(default_factory=CacheHeaders)
    summaries: SizedLRU[Any] = field(
        default_factory=lambda: SizedLRU(MAX_SUMMARY_BYTES, max_age=MAX_LIST_AGE)
    )
    sent_lists: SizedLRU[Any] = field(
        default_factory=lambda: SizedLRU(MAX_SENT_BYTES, max_age=MAX_LIST_AGE)
    )
    process: ProcessAccess | None = None
    names: DNSExplainer | None = None
    """``None`` if DNS is disabled."""
    envoy_warnings: Callable[[Mapping[str, Any]], list[str]] | None = None
    """The warnings about a ``Config`` of ``proxy-defaults`` with which Envoy cannot start."""
    openapi: Callable[[], Mapping[str, object]] = dict
    """The OpenAPI document of this server's routes; the first call builds it, which is slow."""
    gateways: dict[str, GatewayState] = field(default_factory=dict)
    """By datacenter."""
    is_remote: bool = False
    """Whether ``server`` forwards to another datacenter."""
    tokens: AgentTokens | None = None
    """The agent's own tokens; ``None`` if ACLs are disabled."""
    acl_cache: ACLCache | None = None
    """Resolves tokens for agent-local authorization; ``None`` if ACLs are disabled."""
    audit: AuditReporter | None = None
    scrape_listeners: list[Callable[[], None]] = field(default_factory=list)
    """Called before the metrics are collected for Prometheus."""

    async def default_allow(self) -> bool:
        """The decision if no intention matches: the stricter of this agent's and the servers'.

        Raises:
            RegistryError: no server has answered since this agent started.
        """
        if self.config.default_allow:
            await self.servers_default.learn()
        return self.config.default_allow and not self.servers_default.denies


class Request(msgspec.Struct, eq=False):
    """A routed request. ``rest`` is the part of the path that matched the route's ``{name}``."""

    sent: Message
    route: Route
    path: str
    rest: str
    query: Query
    context: ServerContext
    has_options: bool
    """Whether it has a header of a read, or a parameter other than its route's ``arguments``."""
    pretty: bool = False
    """Whether JSON is indented."""
    body: bytes = b""
    """The complete body; its size limit was checked before it was read."""
    chunks: AsyncIterator[bytes] | None = None
    """The body as a stream, for routes with ``streams_body``."""

    resolved: Authorizer | RegistryError | None = None
    """The caller's authorizer, or the error from resolving its token; see :attr:`authorizer`."""

    deferred_check: Callable[[Authorizer], None] | None = None
    """The ACL check that precedes a validation error; see :meth:`defer_authorization`."""

    command: Command | None = None
    decoded: object = None
    """The write that the request became, and its decoded body. They name it in the audit log."""

    uses_token: bool = False
    """Whether the handler read the token itself, so that its response is for no other token."""

    used_copy: Callable[[], bool] | None = None
    """If the handler's reads may get last known answers: tells whether one has."""

    forwards: int = 0
    """How often the servers have said that Consul owns its records."""

    _read_options: ReadOptions | None = None
    _origin: Origin | None = None

    @override
    def __repr__(self) -> str:
        return f"<Request {self.method}>"  # the path, query, headers and body may have secrets

    @property
    def method(self) -> str:
        """The HTTP method."""
        return self.sent.method

    @property
    def headers(self) -> Mapping[str, str]:
        """Case-insensitive."""
        return self.sent.head.headers

    @property
    def remote(self) -> str:
        """The peer's address, or empty."""
        return self.sent.remote

    @property
    def config(self) -> HTTPConfig:
        """The settings of this HTTP server."""
        return self.context.config

    @property
    def server(self) -> Backend:
        """The backend, which reaches the servers."""
        return self.context.server

    @property
    def agent(self) -> AgentFacade:
        """The local agent."""
        agent = self.context.agent
        if agent is None:
            raise AssertionError("this HTTP server was started without an agent")
        return agent

    @property
    def process(self) -> ProcessAccess:
        """The process diagnostics.

        Raises:
            Refused: the agent is embedded in another program.
        """
        process = self.context.process
        if process is None:
            raise Refused("not available in an embedded agent")
        return process

    @property
    def read_options(self) -> ReadOptions:
        """Consistency mode, index and wait time; a 400 if they are malformed or in conflict."""
        if self._read_options is None:
            read = options.read_options(self.query, self.headers)
            self._read_options = options.bounded(read, self.config) if read.index else read
        return self._read_options

    def end_wait(self) -> None:
        """Make a blocking query return at once, because it has already waited elsewhere."""
        self._read_options = msgspec.structs.replace(self.read_options, index=0)

    @property
    def origin(self) -> Origin:
        """The client address and request ID that a write records in the Raft log."""
        if self._origin is None:
            request_id = self.context.runtime.rng.getrandbits(64).to_bytes(8).hex()
            self._origin = Origin("", self.sent.remote, request_id)
        return self._origin

    @property
    def sent_token(self) -> str:
        """The token of ``?token`` or else of the headers. A handler uses :attr:`token`."""
        return self.query.get("token") or self.sent.head.token

    @property
    def token(self) -> str:
        """The ACL token that was sent, or empty. For root's secret, it is the agent token."""
        self.uses_token = True
        sent, tokens = self.sent_token, self.context.tokens
        return tokens.agent if tokens and tokens.root and tokens.is_root(sent) else sent

    @property
    def secret(self) -> str:
        """The effective token: the one that was sent, or the agent's default."""
        tokens = self.context.tokens
        self.uses_token = True
        return self.sent_token or (tokens.default if tokens is not None else "")

    @property
    def authorizer(self) -> Authorizer:
        """The caller's authorizer, for routes with ``local_acl``.

        Raises:
            PermissionDenied: the token does not exist, or cannot be resolved now.
        """
        if self.resolved is None:
            if self.context.tokens is not None:
                raise AssertionError("a route that authorizes locally needs local_acl=True")
            return MANAGEMENT
        if isinstance(self.resolved, RegistryError):
            raise self.resolved.detached()
        return self.resolved

    async def resolve_token(self, secret: str) -> None:
        """Set :attr:`authorizer` from the current permissions. Call it again after a wait."""
        if (cache := self.context.acl_cache) is None:
            return
        try:
            self.resolved = await cache.authorizer(secret, self.config.datacenter)
        except RegistryError as error:  # raised on first use, so that a 400 comes first
            self.resolved = error.detached()

    def require(self, resource: Resource, name: str, access: Access) -> None:
        """Raise ``PermissionDenied`` unless the caller has this permission."""
        require(self.authorizer, resource, name, access)

    def defer_authorization(self, resource: Resource, name: str, access: Access = "write") -> None:
        """From here on, report validation errors only to a caller with this permission.

        Consul's servers authorize first, and so deny requests that our handlers reject locally.
        The permission is read from the servers only if validation fails.
        """
        self.deferred_check = lambda authorizer: require(authorizer, resource, name, access)

    def defer_token_check(self) -> None:
        """From here on, report validation errors only to a caller whose token exists."""
        self.deferred_check = lambda _: None

    def limit_body(self, limit: int) -> None:
        """Raise ``TooLarge`` if the body has more than ``limit`` bytes."""
        if (size := len(self.body)) > limit:
            raise TooLarge(
                f"the body {phrases.TOO_LARGE}: it has {size} bytes, and the limit is {limit}"
            )

    def decode[T](
        self,
        type_: type[T],
        *,
        strict: bool = True,
        empty_is_null: bool = False,
    ) -> T:
        """Decode the JSON body as a ``type_``.

        Raises:
            StatusError: 400, the body does not match the type.
            TooLarge: it exceeds a limit.
        """
        try:
            self.decoded = body = decode(
                self.body, type_, strict=strict, empty_is_null=empty_is_null
            )
        except (InvalidJson, InvalidDuration) as error:
            raise bad_request(f"{DECODE_FAILED}: {error}") from error
        return body

    async def write(self, command: AnyCommand) -> object:
        """Replicate ``command`` in the caller's name, and return its result."""
        self.command = command
        return await self.server.write(command, self.origin)

    async def offload[**P, T](
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call the pure ``function`` in a worker thread.

        Raises:
            Overloaded: the caller has too many large requests waiting.
        """
        action = partial(function, *args, **kwargs)
        return await self.context.workers.run_whole(action, size_bytes=len(self.body))

    async def process_body[**P, T](
        self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call ``function``, whose cost grows with the body: in a thread if the body is large."""
        if len(self.body) > LARGE_BODY:
            return await self.offload(function, *args, **kwargs)
        return function(*args, **kwargs)

    def required(self, text: str) -> str:
        """The rest of the path; raises a 400 with ``text`` if it is empty."""
        if not self.rest:
            raise bad_request(text)
        return self.rest

    def refuse_namespace(self) -> None:
        """Raise a 400 if the request names a namespace."""
        if self.has_options:
            options.refuse_namespace(self.query, self.headers)

    def flag(self, name: str) -> bool | None:
        """A boolean parameter, parsed as Go does; ``None`` if it is not a boolean."""
        return parse_bool(self.query.get(name))

    def is_on(self, name: str) -> bool:
        """Whether a parameter is given without a value, or with a true one."""
        return name in self.query and (not self.query.get(name) or bool(self.flag(name)))

    def number(self, name: str) -> int:
        """An unsigned 64-bit parameter; raises ``BadNumber`` if it is invalid."""
        try:
            return parse_uint(self.query.get(name))
        except BadNumber as error:
            raise error.reworded(f"?{name}: {error}") from error

"""The HTTP server: wires together the listeners, connections, dispatcher and response cache."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, lru_cache, partial
from typing import Any

from prometheus_client.registry import CollectorRegistry

from lictor import __version__
from lictor.error_codes import ErrorCode
from lictor.registry.agent.acl.accessors import Accessors
from lictor.registry.agent.acl.cache import ACLCache
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.audit_reporter import AuditReporter
from lictor.registry.agent.cache import Cache
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.agent.last_known import LastKnown
from lictor.registry.backend.interface import Backend
from lictor.registry.client.servers_default import ServersDefault
from lictor.registry.http.api.table import GROUPS
from lictor.registry.http.docs.openapi import document
from lictor.registry.http.routing.interfaces import DNSExplainer, HTTPConfig, ProcessAccess
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import ServerContext
from lictor.registry.http.routing.routes import Router, RouteTable
from lictor.registry.limits.callers import Callers
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.limits.workers import Workers
from lictor.registry.telemetry.intervals import Intervals
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.rejections import Reason, Rejections
from lictor.runtime.tasks import cancel_and_wait

from .batch import Batch
from .connection import Connection
from .dispatch import Dispatcher
from .limits import ConnectionLimiter
from .local_calls import LocalCalls
from .metrics import HTTPMetrics
from .response_cache import MAX_ENTRIES, ResponseCache
from .tls import TLSConnections


class HTTPServer:
    """The HTTP API of one agent, on any number of addresses."""

    def __init__(
        self,
        config: HTTPConfig,
        *,
        runtime: Runtime,
        server: Backend,
        agent: AgentFacade | None = None,
        groups: Iterable[RouteTable] = GROUPS,
        metrics: CollectorRegistry | None = None,
        process: ProcessAccess | None = None,
        names: DNSExplainer | None = None,
        envoy_warnings: Callable[[Mapping[str, Any]], list[str]] | None = None,
        cache: Cache | None = None,
        tokens: AgentTokens | None = None,
        limiter: RateLimiter | None = None,
        workers: Workers | None = None,
        sibling: HTTPServer | None = None,
    ) -> None:
        """``tokens`` are the agent's own; ``None`` if ACLs are disabled.

        ``workers`` are the agent's fair queues, if it has them already, as a server does.
        ``sibling`` is the agent's first HTTP server, whose tokens and last known answers it shares.
        """
        self._accessors = accessors = Accessors(server, tokens)
        self.workers = workers or Workers(
            runtime, Callers(runtime.clock, accessors.get, accessors.look_up)
        )
        self._config = config
        self._runtime = runtime
        self.response_cache = ResponseCache(
            server,
            runtime.clock,
            tokens=tokens,
            limiter=limiter,
            budget=runtime.caches,
            max_entries=MAX_ENTRIES if config.answer_lane else 0,
        )
        self.router = Router(groups)
        local = config.max_connections_per_local_client
        self.connection_limiter = ConnectionLimiter(
            runtime.clock,
            max_per_client=config.max_connections_per_client,
            max_per_local_client=config.max_connections_per_client if local is None else local,
            on_excess=lambda: self._refusals.count(Reason.CROWDED),
        )
        self.metrics = HTTPMetrics(
            CollectorRegistry() if metrics is None else metrics,
            limiter=self.connection_limiter,
            cache=self.response_cache,
        )
        self.cache = Cache(server, runtime) if cache is None else cache
        self._has_sibling = sibling is not None
        acl_cache: ACLCache | None = sibling.context.acl_cache if sibling else None
        if tokens is not None and acl_cache is None:
            acl_cache = ACLCache(
                tokens,
                server,
                runtime,
                node=config.node_name,
                datacenter=config.datacenter,
                down_policy=config.down_policy,
            )
        if acl_cache is not None:
            acl_cache.response_caches.append(lambda: self.response_cache.trim(0))
        self._acl_cache = acl_cache
        last_known: LastKnown = (
            sibling.context.last_known
            if sibling
            else LastKnown(server, runtime, datacenter=config.datacenter, acls=acl_cache)
        )
        self._audit = AuditReporter(server, runtime.clock, tokens)
        servers_default = agent.servers_default if agent else ServersDefault(runtime, None)
        servers_default.listeners[lambda: self.response_cache.trim(0)] = None
        context = ServerContext(
            config=config,
            runtime=runtime,
            server=server,
            agent=agent,
            metrics=self.metrics.registry,
            intervals=Intervals(runtime.clock.now()),
            process=process,
            names=names,
            envoy_warnings=envoy_warnings,
            openapi=lru_cache(lambda: document(self.router.rows, version=__version__)),
            cache=self.cache,
            last_known=last_known,
            workers=self.workers,
            servers_default=servers_default,
            tokens=tokens,
            acl_cache=acl_cache,
            audit=self._audit,
        )
        self.context: ServerContext = context
        context.summaries.within(runtime.caches, "ui_services")
        context.sent_lists.within(runtime.caches, "sent_lists")
        self._dispatcher = Dispatcher(
            self.router, context, self.response_cache, self.metrics, limiter
        )
        self.local_calls = LocalCalls(self._dispatcher.begin, runtime.clock)
        self._listeners: list[Listener] = []
        self._arrivals: AdmissionControl | None = None
        self._connections: Callable[[], Connection] | None = None
        self._tasks: tuple[asyncio.Task[None], ...] = ()

    async def serve(
        self, host: str, port: int, *, secured: Callable[[], ssl.SSLContext | None] | None = None
    ) -> Listener:
        """Add a listener on ``host:port``; port 0 picks a free one.

        ``secured`` enables HTTPS, and returns the current certificates for each connection.
        """
        connections = self._prepare()
        factory: Callable[[], asyncio.BaseProtocol] = connections
        if secured is not None:
            factory = TLSConnections(connections, secured, self._handshakes())
        listener = await self._runtime.network.serve_stream(factory, host, port)
        self._listeners.append(listener)
        return listener

    async def serve_as_loopback(self, path: str) -> None:
        """Add a Unix socket whose callers count as 127.0.0.1, for limits, rules and the audit."""
        factory = partial(self._prepare(), address="127.0.0.1")
        self._listeners.append(await self._runtime.network.serve_stream(factory, path, 0))

    def admit(self, limit: int, local_limit: int | None = None) -> None:
        """Limit each client address to ``limit`` connections from now on; 0 for no limit.

        ``local_limit`` replaces it for the addresses of this host.
        """
        self.connection_limiter.max_per_local_client = limit if local_limit is None else local_limit
        self.connection_limiter.max_per_client = limit
        if self._arrivals is not None:
            self._arrivals.per_source = limit

    @cached_property
    def _refusals(self) -> Rejections:
        metric = "lictor_http_refused_connections_total"
        return Rejections(self._runtime.clock, self.metrics.registry, metric=metric)

    def _handshakes(self) -> AdmissionControl:
        """Admission control for TLS handshakes, shared by all listeners."""
        if self._arrivals is None:
            self._arrivals = AdmissionControl(
                self._refusals,
                handshake_timeout=self._config.handshake_timeout,
                per_source=self.connection_limiter.max_per_client,
            )
        return self._arrivals

    def _prepare(self) -> Callable[..., Connection]:
        if self._connections is None:
            self._connections = partial(
                Connection,
                self._dispatcher.begin,
                self.connection_limiter,
                Batch(),
                max_head=self._config.max_header_bytes,
            )
            stalled = self.connection_limiter.end_stalled(self._config)
            loop = asyncio.get_running_loop()
            self._tasks = (loop.create_task(stalled),)
        return self._connections

    async def announce_removal(self, reason: str, *, grace: float = 1.0) -> None:
        """Refuse all further requests. Connections close, so that blocking queries are repeated."""
        self._dispatcher.refusal = Reply(403, reason.encode(), code=ErrorCode.HOST_REMOVED)
        await self.connection_limiter.close(grace)

    async def close(self, *, grace: float = 0.5) -> None:
        """Stop listening and close every connection; requests in progress get ``grace`` seconds."""
        for listener in self._listeners:
            await listener.close()
        self._listeners.clear()
        await cancel_and_wait(*self._tasks)
        self._tasks = ()
        await self.connection_limiter.close(grace)
        await self.local_calls.close()
        await self._dispatcher.reads.blocking.close()
        await self.response_cache.close()
        await self._audit.close()
        await self._accessors.close()
        await self.cache.close()
        if not self._has_sibling:
            await self.context.last_known.close()
            if self._acl_cache is not None:
                await self._acl_cache.close()
        self._connections = None

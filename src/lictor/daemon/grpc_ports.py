"""The agent's gRPC ports. gRPC is imported only if one of them is on.

They are bound before the agent is assembled, so that it advertises only those that it serves.
"""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final

import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.backend.interface import Backend
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.http.server.server import HTTPServer
from lictor.registry.telemetry.collector import MetricNames
from lictor.runtime.descriptors import DescriptorBudget
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.rejections import Rejections

from .grpc_relay import HANDSHAKE_STEP, GRPCRelay
from .listeners import listener_errors, with_ipv4
from .options import http_config
from .preflight import NO_ENVOY_EXTRA, has_envoy_extra
from .unix_socket import remove_stale_socket, set_permissions

if TYPE_CHECKING:
    from lictor.connect.xds.server import XDSServer

log = structlog.get_logger("agent")

DEV_PORT: Final = 8502
MAX_DIRECTORY: Final = 90
"""Bytes of the private directory's path: that of a Unix socket has at most 103."""
GRPC_ENV: Final = {"GRPC_ENABLE_FORK_SUPPORT": "0", "GRPC_VERBOSITY": "NONE"}
"""Script checks fork only to exec, and gRPC's own log does not go through ours."""


class GRPCPorts:
    """The listeners of the xDS server, which itself listens in a private directory."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        descriptors: DescriptorBudget,
        metrics: CollectorRegistry,
    ) -> None:
        self._config = config
        self._runtime = runtime
        self._descriptors = descriptors
        self._metrics = metrics
        self._relay: GRPCRelay | None = None
        self._off: set[str] = set()
        self._grpc: Any = None
        self._xds: XDSServer | None = None
        self._api: HTTPServer | None = None
        self._directory: tempfile.TemporaryDirectory[str] | None = None
        self._listeners: list[Listener] = []

    async def bind(self, *, has_certificate: bool) -> None:
        """Bind the plaintext port, and turn off what cannot be served.

        Raises:
            OSError: an address cannot be bound.
        """
        config = self._config
        by_default = config.dev and config.ports.grpc == DEV_PORT
        configured = [name for name in ("grpc", "grpc_tls") if getattr(config.listeners, name)]
        if configured and not has_envoy_extra():
            # `lictor init` sets the ports on every host. `validate` and `connect envoy` warn.
            self._turn_off(configured, NO_ENVOY_EXTRA, quiet=True)
            return
        if config.listeners.grpc_tls and not has_certificate:
            self._turn_off(["grpc_tls"], "tls.grpc has no certificate")
        if not set(configured) - self._off:
            return
        with _environment(GRPC_ENV):
            from lictor.connect.xds.server import grpc_server

            self._grpc = grpc_server(
                keepalive_interval=config.performance.grpc_keepalive_interval,
                keepalive_timeout=config.performance.grpc_keepalive_timeout,
                handshake_timeout=HANDSHAKE_STEP,
            )
        relay = self._relay = self._make_relay()
        self.limit(config.limits.grpc_max_conns_per_client)
        try:
            await self._listen("gRPC", config.listeners.grpc, relay.plain)
        except OSError as error:
            if not by_default or error.errno != errno.EADDRINUSE:
                raise
            self._turn_off(["grpc"], f"{error.strerror}; choose another with -grpc-port")
            while self._listeners:
                await self._listeners.pop().close()

    def limit(self, per_client: int) -> None:
        """Allow that many connections from one address, over both ports; 0 is any number."""
        if self._relay is not None:
            self._relay.tcp.per_source = per_client

    def served(self, config: AgentConfig) -> AgentConfig:
        """``config`` without the ports that are turned off."""
        if not self._off:
            return config
        return replace(
            config,
            ports=replace(config.ports, **dict.fromkeys(self._off, -1)),
            listeners=replace(config.listeners, **dict.fromkeys(self._off, ())),
        )

    async def start(
        self,
        host: AgentFacade,
        backend: Backend,
        *,
        tokens: AgentTokens | None,
        tls: Callable[[], SSLContext | None],
        http: HTTPServer,
    ) -> XDSServer | None:
        """Serve xDS on the ports that are on; ``None`` if none is.

        Raises:
            OSError: an address cannot be bound.
        """
        config = self.served(self._config)
        if self._relay is None or not (config.listeners.grpc or config.listeners.grpc_tls):
            return None
        from lictor.connect.xds.local_agent import AgentFacts, LocalAgent
        from lictor.connect.xds.server import XDSServer

        # an API of its own: the restrictions and rate limits of the HTTP port are not for xDS
        settings = replace(
            http_config(config, "", MetricNames()),
            pretty=False,
            blocked_prefixes=(),
            allow_write_from=(),
            answer_lane=False,
        )
        self._api = HTTPServer(
            settings,
            runtime=self._runtime,
            server=backend,
            agent=host,
            tokens=tokens,
            workers=http.workers,
            sibling=http,
        )
        facts = AgentFacts(
            node_name=config.node_name,
            datacenter=config.datacenter,
            down_policy=settings.down_policy,
            domain=config.domain,
        )
        agent = LocalAgent(
            facts,
            self._runtime,
            calls=self._api.local_calls,
            local=host.local,
            backend=backend,
            tokens=tokens,
            acls=http.context.acl_cache,
            leaf_postdated_to=host.leaves.postdated_to,
            refusals=host.proxy_refusals,
            lost_streams=host.lost_streams,
            proxy_reported=host.proxy_reported,
        )
        self._xds = XDSServer(agent, self._metrics, on_worker_connection=self._relay.exempt)
        self._relay.on_refused = self._xds.note_refused_connection
        self._grpc.add_generic_rpc_handlers(self._xds.handlers())
        secure = partial(self._relay.secure, tls, config.limits.https_handshake_timeout)
        await self._listen("gRPC TLS", config.listeners.grpc_tls, secure)
        await self._grpc.start()
        for address in (*config.listeners.grpc, *config.listeners.grpc_tls):
            log.info("grpc listener started", address=address.host, port=address.port)
        return self._xds

    async def serve_socket(self, path: str) -> None:
        """Serve on a Unix socket what the plaintext port serves. Raises OSError."""
        assert self._relay is not None
        factory = partial(self._relay.plain, is_unix=True)
        self._listeners.append(await self._runtime.network.serve_stream(factory, path, 0))

    def announce_removal(self, reason: str) -> None:
        """Make every Envoy of this agent fail closed."""
        if self._xds is not None:
            self._xds.announce_removal(reason)

    async def close(self) -> None:
        """Close the ports and every stream."""
        for listener in self._listeners:
            await listener.close()
        if self._relay is not None:
            await self._relay.close()
        if self._grpc is not None:
            await self._grpc.stop(grace=None)
        if self._xds is not None:
            await self._xds.close()
        if self._api is not None:
            await self._api.close()
        if self._directory is not None:
            self._directory.cleanup()

    def _turn_off(self, names: list[str], reason: str, *, quiet: bool = False) -> None:
        self._off.update(names)
        ports = ",".join(f"ports.{name}" for name in names)
        (log.info if quiet else log.warning)("xDS is not served", ports=ports, reason=reason)

    async def _listen(
        self, what: str, addresses: Sequence[Listen], protocol: Callable[..., asyncio.Protocol]
    ) -> None:
        for address in with_ipv4(addresses):
            with listener_errors(what, address):
                if address.is_unix:
                    remove_stale_socket(Path(address.host))
                factory = partial(protocol, is_unix=address.is_unix)
                self._listeners.append(await self._runtime.network.serve_stream(factory, *address))
                if address.is_unix:
                    set_permissions(Path(address.host), self._config.unix_sockets)

    def _make_relay(self) -> GRPCRelay:
        self._directory = _private_directory(self._config.data_dir)
        path = Path(self._directory.name, "socket")
        try:
            self._grpc.add_insecure_port(f"unix:{path}")
        except RuntimeError as error:
            raise OSError(f"gRPC: cannot bind {path}") from error
        clock = self._runtime.clock
        rejections = Rejections(
            clock,
            self._metrics,
            metric="lictor_xds_refused_connections_total",
            event="grpc connection refused",
        )
        return GRPCRelay(clock, path, rejections, self._descriptors)


def _private_directory(data_dir: str) -> tempfile.TemporaryDirectory[str]:
    """A new directory for Unix sockets. A container may have no writable one but ``data_dir``."""
    for parent in (None, "/tmp", os.path.abspath(data_dir)):  # noqa: PTH100, S108 - made with 0700
        try:
            directory = tempfile.TemporaryDirectory(prefix="lictor-grpc-", dir=parent)
        except OSError as error:
            log.debug("no directory for the grpc socket", error=str(error))
            continue
        if len(os.fsencode(directory.name)) <= MAX_DIRECTORY:
            return directory
        directory.cleanup()
    raise OSError("gRPC needs a writable directory with a short path: set TMPDIR")


@contextmanager
def _environment(defaults: dict[str, str]) -> Iterator[None]:
    """Set ``defaults`` while gRPC initializes, but not for the agent's child processes."""
    added = {name: value for name, value in defaults.items() if name not in os.environ}
    os.environ.update(added)
    try:
        yield
    finally:
        for name in added:
            del os.environ[name]

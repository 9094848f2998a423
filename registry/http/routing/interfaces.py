"""The HTTP API's configuration and its interfaces to the agent, DNS and the process."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec
from msgspec import field

from lictor.registry.agent.exposed_checks import ExposedPaths
from lictor.registry.agent.responses import AgentService, Leaf, LocalHealth, ShownMember
from lictor.registry.agent.user_events import UserEvent
from lictor.registry.agent.xds import XDSAccess
from lictor.registry.limits import input_limits
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition
from lictor.registry.model.dns_explanation import DNSExplanation
from lictor.registry.model.operator import Ring, SelfCheck
from lictor.registry.model.questions import Mode
from lictor.registry.model.records import HealthCheck, NodeService
from lictor.registry.model.server_tags import COMPATIBLE_VERSION
from lictor.registry.queries.blocking import DEFAULT_WAIT, MAX_WAIT
from lictor.registry.telemetry.collector import MetricNames

from .metrics_proxy import MetricsProxy


class AgentAccess(Protocol):
    """The local agent: its services, checks and gossip pools. Raises ``registry.errors``."""

    @property
    def xds(self) -> XDSAccess | None:
        """The xDS server; ``None`` if no gRPC port is on."""

    async def register_service(
        self,
        definition: ServiceDefinition,
        *,
        replace_existing_checks: bool = False,
        token: str = "",
    ) -> None:
        """Validate, store and sync a service with its checks."""

    async def deregister_service(self, service_id: str, *, token: str = "") -> None:
        """Remove a service, its checks and its sidecar; an unknown ID is not an error."""

    async def register_check(self, definition: CheckDefinition, *, token: str = "") -> None:
        """Validate, store and sync a check."""

    async def deregister_check(self, check_id: str, *, token: str = "") -> None:
        """Remove a check; an unknown ID is not an error."""

    async def update_ttl(self, check_id: str, status: str, output: str, *, token: str = "") -> None:
        """Set the status of a TTL check and reset its TTL."""

    def services(self) -> Mapping[str, AgentService]:
        """Local services by id."""

    def checks(self) -> Mapping[str, HealthCheck]:
        """Local checks by id."""

    def record_of(self, service_id: str) -> NodeService | None:
        """The record of a local service; ``None`` when there is none."""

    def name_of(self, service_id: str) -> str | None:
        """The name of a local service; ``None`` when there is none."""

    def owner_of(self, check_id: str) -> str | None:
        """The service name of a local check: empty for a node check, ``None`` if it is unknown."""

    async def service(self, service_id: str, *, hash_: str = "", wait: float = 0.0) -> AgentService:
        """One service with its ``content_hash``; blocks while that equals ``hash_``.

        Raises:
            NotFound: there is no such service.
        """

    def exposed_checks(self, proxy_id: str, *, central: bool) -> ExposedPaths:
        """The check paths that a proxy must expose; ``central`` if a config entry asks for them."""

    async def service_maintenance(
        self, service_id: str, *, enable: bool, reason: str, token: str = ""
    ) -> None:
        """Enable or disable maintenance mode for a service."""

    async def node_maintenance(self, *, enable: bool, reason: str, token: str = "") -> None:
        """Enable or disable maintenance mode for the node."""

    def local_health(self, service_id: str) -> LocalHealth | None:
        """The health of a local service; ``None`` when there is none."""

    def local_health_by_name(self, name: str) -> Sequence[LocalHealth]:
        """The health of every local instance of a service."""

    async def leaf(
        self,
        service: str,
        *,
        index: int = 0,
        wait: float = 0.0,
        token: str = "",
        names: tuple[str, ...] = (),
    ) -> tuple[Leaf, bool, float]:
        """A service's leaf certificate and key, whether it was a cache hit, and its age in seconds.

        With ``index``, blocks until the leaf's index exceeds it, for at most ``wait`` seconds.

        Raises:
            RegistryError: no certificate is cached and none can be obtained.
        """

    def members(self, *, wan: bool = False) -> Sequence[ShownMember] | None:
        """The known gossip members, this agent first; ``None`` for ``wan`` without a WAN pool."""

    async def fire(self, event: UserEvent) -> None:
        """Broadcast a user event to every agent.

        Raises:
            Refused: it is too large for gossip.
        """

    async def events(
        self, name: str, *, index: int = 0, wait: float = 0.0
    ) -> tuple[Sequence[UserEvent], int]:
        """The recent events called ``name`` (all if it is empty), and the index of the newest.

        Blocks for at most ``wait`` seconds (0: ten minutes) while that index equals ``index``.
        """

    async def keys(self, *, local_only: bool, relay_factor: int, token: str = "") -> Sequence[Ring]:
        """The gossip keys of each pool; with ``local_only``, of the LAN pool.

        ``token`` is sent with the requests to other datacenters.

        Raises:
            Refused: this agent is not a server, or not every member responded.
        """

    async def change_keys(
        self, operation: str, key: str, *, relay_factor: int, token: str = ""
    ) -> None:
        """``install``, ``use`` or ``remove`` a key (base64) on every member.

        Raises:
            Refused: this agent is not a server, or the operation failed on a member.
        """

    def coordinate(self) -> Coordinate:
        """This agent's network coordinate."""

    def metadata(self) -> Mapping[str, str]:
        """The node metadata, as in the catalog."""

    def stats(self) -> Mapping[str, Mapping[str, str]]:
        """``Stats`` of ``/v1/agent/self``; every value is a string."""

    def postdated_leaves(self) -> Mapping[str, tuple[float, bool]]:
        """By service, when its newest leaf begins, if in the future, and whether another works."""

    def leaf_postdated_to(self, service: str) -> int:
        """When the leaf that ``service`` gets begins, if that is in the future; otherwise 0."""

    def self_check(self) -> SelfCheck:
        """What the configuration exposes, for ``lictor doctor``."""

    def debug_config(self) -> Mapping[str, Any]:
        """``DebugConfig`` of ``/v1/agent/self``: the settings, with secrets redacted."""

    async def join(self, address: str, *, wan: bool) -> None:
        """Join a cluster through the member at ``address``."""

    async def force_leave(self, node: str, *, prune: bool, wan: bool = False) -> None:
        """Force a failed member to leave; with ``wan``, a WAN member (``name.dc``)."""

    async def leave(self) -> None:
        """Leave the cluster and stop."""

    async def reload_config(self) -> None:
        """Reload the configuration."""


class DNSExplainer(Protocol):
    """Explains how the DNS server resolves a name."""

    async def explain(self, name: str, qtype: str, *, tcp: bool, size: int) -> DNSExplanation:
        """The answer to a DNS question and the reasons for it.

        ``size`` is the EDNS buffer size in bytes; 0 without EDNS.

        Raises:
            InvalidRequest: the name or the type is invalid.
        """


class ProcessAccess(Protocol):
    """Process-level diagnostics: the log, host information and profiles."""

    def follow_log(
        self, level: str, write: Callable[[str], None], *, json: bool
    ) -> Callable[[], None]:
        """Subscribe to log lines at ``level`` or above; return a function that unsubscribes.

        ``json`` selects one JSON object per line.

        Raises:
            ValueError: the level is unknown.
        """

    def host_facts(self) -> Mapping[str, Any]:
        """The host information for ``/v1/agent/host``, ready to encode."""

    def runtime_facts(self) -> Mapping[str, float]:
        """The process's resource usage, keyed like Consul's ``runtime.*`` metrics."""

    async def profile(self, name: str, *, seconds: float) -> bytes | None:
        """A profile as text, sampled for ``seconds`` if it is timed; ``None`` if it is unknown."""


class HTTPConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Configuration of the HTTP API. Sizes are in bytes, durations in seconds."""

    datacenter: str = "dc1"
    primary_datacenter: str = ""
    domain: str = "consul"
    """The DNS domain for service discovery."""
    node_name: str = ""
    node_id: str = ""
    data_dir: str = ""
    """Where scratch files go; empty for the system's temporary directory."""
    version: str = COMPATIBLE_VERSION
    """The Consul version reported to clients."""
    server: bool = True
    """Whether this agent is a server."""
    pretty: bool = False
    """Indent every JSON response, as ``-dev`` agents do."""
    ui_path: str = "/ui/"
    """The path prefix of the web UI."""
    ui_files: Mapping[str, bytes] = {}
    """The files of a custom UI, by path relative to ``ui_path``; empty for the built-in one."""
    ui_dashboard: str = ""
    """The URL template of a service's dashboard."""
    trusted_origins: tuple[str, ...] = ()
    """The origins of other web pages that may write."""
    ui: bool = False
    """Whether ``/`` redirects to the UI."""
    metrics_server: MetricsProxy | None = None
    """The metrics proxy for the UI's graphs."""
    default_allow: bool = True
    """The decision when no intention matches."""
    has_intention_policy: bool = False
    """Whether ``default_allow`` is from ``default_intention_policy``, and not from the ACLs."""
    acl_enabled: bool = False
    down_policy: str = "extend-cache"
    """The ACL policy while no server can resolve a token; see ``acl.down_policy``."""
    connect: bool = True
    """Whether the service mesh is enabled, as far as this agent knows."""
    disable_coordinates: bool = False
    response_headers: Mapping[str, str] = {}
    allow_write_from: tuple[str, ...] = ()
    """Networks (CIDR) from which writes are accepted; empty for all."""
    translate_wan_addrs: bool = False
    """Signal to clients that addresses in other datacenters are translated."""
    use_cache: bool = True
    """Whether ``?cached`` is honored."""
    default_query_time: float = DEFAULT_WAIT
    """The wait time of a blocking query without ``?wait``."""
    max_query_time: float = MAX_WAIT
    """The upper bound of ``?wait``."""
    discovery_max_stale: float = 0.0
    """If above 0, catalog and health reads default to stale mode with this maximum staleness."""
    blocked_prefixes: tuple[str, ...] = ()
    filter_unprintable: bool = True
    validate_keys: bool = False
    """Whether writes refuse the key names that Consul 1.22 refuses."""
    kv_max_value_size: int = input_limits.KV_VALUE.most
    txn_max_req_len: int = input_limits.TXN_BODY.most
    """The size limit of a transaction body."""
    max_body_size: int = input_limits.BODY.most
    """The size limit of every other body."""
    max_connections_per_client: int = 200
    handshake_timeout: float = 5.0
    """Seconds for the TLS handshake of an HTTPS client."""
    head_timeout: float = 10.0
    """The timeout for receiving the request line and headers."""
    body_timeout: float = 60.0
    """The timeout for receiving a request body."""
    write_timeout: float = 900.0
    """How long a client may leave a response unread."""
    max_header_bytes: int = input_limits.HEAD.most
    """The size limit of the request line and headers."""
    idle_timeout: float = 3600.0
    """The keep-alive timeout between requests."""
    session_ttl_min: float = 10.0
    enable_debug: bool = False
    """Whether profiles are served."""
    metrics: MetricNames = field(default_factory=MetricNames)
    """Metric naming and filtering."""
    prometheus_retention: float = 0.0
    """If above 0, metrics are also served in the Prometheus format."""
    answer_lane: bool = True
    """Whether the response cache serves repeated reads without parsing them."""


__all__ = ["AgentAccess", "HTTPConfig", "HealthCheck", "Mode", "ProcessAccess"]

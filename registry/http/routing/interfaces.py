"""The HTTP API's configuration and its interfaces to DNS and the process."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

import msgspec
from msgspec import field

from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.limits import input_limits
from lictor.registry.model.dns_explanation import DNSExplanation
from lictor.registry.model.server_tags import COMPATIBLE_VERSION
from lictor.registry.queries.blocking import DEFAULT_WAIT, MAX_WAIT
from lictor.registry.telemetry.collector import MetricNames

from .metrics_proxy import MetricsProxy


class DNSExplainer(Protocol):
    """Explains how the DNS server resolves a name."""

    async def explain(
        self,
        name: str,
        qtype: str,
        *,
        tcp: bool,
        size: int,
        access: DNSAccess | None,
        diagnose: bool,
    ) -> DNSExplanation:
        """The answer to a DNS question and the reasons for it.

        ``size`` is the EDNS buffer size in bytes; 0 without EDNS. ``access`` is ``None`` without
        ACLs. ``diagnose`` looks for the cause of a missing answer, which takes further reads.

        Raises:
            InvalidRequest: the name or the type is invalid.
            PermissionDenied: the caller may not read what the name is about.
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
    """As configured. See :attr:`current_primary`."""
    domain: str = "consul"
    """The DNS domain for service discovery."""
    alt_domain: str = ""
    """A second such domain; empty for none."""
    node_name: str = ""
    node_id: str = ""
    data_dir: str = ""
    """Where scratch files go; empty for the system's temporary directory."""
    version: str = COMPATIBLE_VERSION
    """The Consul version reported to clients."""
    server: bool = True
    """Whether this agent is a server."""
    replaces_consul: bool = False
    """Whether this agent has ``consul_data_dir``."""
    pretty: bool = False
    """Indent every JSON response, as ``-dev`` agents do."""
    ui_path: str = "/ui/"
    """The path prefix of the web UI."""
    ui_files: Mapping[str, bytes] = {}
    """The files of a custom UI, by path relative to ``ui_path``; empty for the built-in one."""
    ui_dashboard: str = ""
    """The URL template of a service's dashboard."""
    path_prefix: str = ""
    """A prefix that a request's path may have, without a final slash; empty for none."""
    trusted_origins: tuple[str, ...] = ()
    """The origins of other web pages that may write. Their names may also be used for reads."""
    ui: bool = False
    """Whether ``/`` redirects to the UI."""
    metrics_server: MetricsProxy | None = None
    """The metrics proxy for the UI's graphs."""
    default_allow: bool = True
    """This agent's own default intention policy; ``ServerContext.default_allow`` decides."""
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
    kv_max_value_size: int = input_limits.KV_VALUE.maximum
    txn_max_req_len: int = input_limits.TXN_BODY.maximum
    """The size limit of a transaction body."""
    max_body_size: int = input_limits.BODY.maximum
    """The size limit of every other body."""
    max_connections_per_client: int = 200
    max_connections_per_local_client: int | None = None
    """For an address of the agent's own host; ``None`` for the same limit."""
    handshake_timeout: float = 5.0
    """Seconds for the TLS handshake of an HTTPS client."""
    head_timeout: float = 10.0
    """The timeout for receiving the request line and headers."""
    body_timeout: float = 60.0
    """The timeout for receiving a request body."""
    write_timeout: float = 900.0
    """How long a client may leave a response unread."""
    max_header_bytes: int = input_limits.HEAD.maximum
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
    find_primary: Callable[[], str] = str

    @property
    def current_primary(self) -> str:
        """The name of the primary datacenter, which a promotion changes."""
        return self.find_primary() or self.primary_datacenter

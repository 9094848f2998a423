"""The sections of the configuration: one struct each, with one annotated field per setting."""

# Annotations are not postponed here: every start reads them, and would have to compile each one.
from typing import Annotated, Any, Final

from msgspec import field

from lictor.registry.limits.input_limits import BODY

from .keys import ENTERPRISE, OBSOLETE, Duration, Key, Section, Size, ignored, refused

_CIRCONUS: Final = ignored("Metrics are not sent to Circonus.")


class Ports(Section, frozen=True):
    """Listen ports; -1 disables one."""

    dns: Annotated[int, Key("DNS, over TCP and UDP.")] = 8600
    http: Annotated[int, Key("The HTTP API and the UI.")] = 8500
    https: Annotated[int, Key("The HTTP API over TLS.")] = -1
    grpc: Annotated[int, Key("xDS for Envoy, in plaintext.", default="-1; 8502 in dev mode")] = -1
    grpc_tls: Annotated[int, Key("xDS over TLS.")] = -1
    server: Annotated[int, Key("Server RPC and Raft.")] = 8300
    serf_lan: Annotated[int, Key("Gossip within the datacenter.")] = 8301
    serf_wan: Annotated[int, Key("Gossip between datacenters.")] = 8302
    proxy_min_port: Annotated[int, OBSOLETE] = 20000
    proxy_max_port: Annotated[int, OBSOLETE] = 20255
    sidecar_min_port: Annotated[int, Key("First port given to sidecars; 0 for none.")] = 21000
    sidecar_max_port: Annotated[int, Key("Last port given to sidecars; 0 for none.")] = 21255
    expose_min_port: Annotated[int, Key("First port for exposed checks.")] = 21500
    expose_max_port: Annotated[int, Key("Last port for exposed checks.")] = 21755


class Addresses(Section, frozen=True):
    """Listen addresses by interface, separated by spaces; templates are allowed."""

    dns: Annotated[str, Key("DNS.", default="client_addr")] = ""
    http: Annotated[str, Key("HTTP; also `unix:///path`.", default="client_addr")] = ""
    https: Annotated[str, Key("HTTPS; also `unix:///path`.", default="client_addr")] = ""
    grpc: Annotated[str, Key("gRPC; also `unix:///path`.", default="client_addr")] = ""
    grpc_tls: Annotated[str, Key("gRPC over TLS.", default="client_addr")] = ""


class SnapshotTimes(Section, frozen=True):
    """The schedule of automatic snapshots."""

    interval: Annotated[Duration, Key("Time between snapshots.", default="1h")] = 0.0
    retain: Annotated[int, Key("Files to retain; 0: all.")] = 30
    prefix: Annotated[str, Key("Prefix of the file names.")] = "consul"


class LocalStorage(Section, frozen=True):
    """The destination of scheduled snapshots."""

    path: Annotated[str, Key("A directory on the leader; empty disables the schedule.")] = ""


class SnapshotAgent(Section, frozen=True):
    """Scheduled snapshots. Other keys of Consul's snapshot agent get a warning."""

    snapshot: SnapshotTimes = SnapshotTimes()
    local_storage: LocalStorage = LocalStorage()


class HistoryConfig(Section, frozen=True):
    """History and audit log, on servers. The leader's limits apply to all of them."""

    enabled: Annotated[bool, Key("Keep a history and an audit log.")] = True
    max_age: Annotated[Duration, Key("Drop what is older, from both.")] = 2_592_000.0
    max_bytes: Annotated[Size, Key("Bytes of memory for the history.")] = 32 << 20
    exclude: Annotated[tuple[str, ...], Key("Prefixes of keys that get no history.")] = ()
    warn_below: Annotated[
        Duration,
        Key("The doctor warns if memory cuts the history to less, and to a tenth of `max_age`."),
    ] = 259_200.0
    audit_max_bytes: Annotated[Size, Key("Bytes of memory for the audit log; 0: none.")] = 16 << 20
    audit_file: Annotated[str, Key("Also append audit records to this file, as JSON lines.")] = ""


class UnixSockets(Section, frozen=True):
    """Ownership and permissions of the Unix sockets in `addresses`."""

    user: Annotated[str, Key("Owner, by name or number.")] = ""
    group: Annotated[str, Key("Group, by name or number.")] = ""
    mode: Annotated[str, Key("Permissions, octal.")] = ""


class SOA(Section, frozen=True):
    """The zone's SOA record, in seconds."""

    refresh: Annotated[int, Key("Refresh.", reload=True)] = 3600
    retry: Annotated[int, Key("Retry.", reload=True)] = 600
    expire: Annotated[int, Key("Expire.", reload=True)] = 86400
    min_ttl: Annotated[int, Key("TTL of negative answers.", reload=True)] = 0


class DNSConfig(Section, frozen=True):
    """The DNS interface."""

    allow_stale: Annotated[bool, Key("Let any server answer.", reload=True)] = True
    max_stale: Annotated[Duration, Key("Maximum staleness.", reload=True)] = 315_360_000.0
    node_ttl: Annotated[Duration, Key("TTL of node answers.", reload=True)] = 0.0
    service_ttl: Annotated[
        dict[str, Duration], Key("TTL by service name, or `prefix*`.", reload=True)
    ] = field(default_factory=dict)
    enable_truncate: Annotated[bool, Key("Set TC on truncated UDP answers.", reload=True)] = False
    only_passing: Annotated[bool, Key("Omit instances with a warning.", reload=True)] = False
    recursor_timeout: Annotated[Duration, Key("Timeout per recursor.", reload=True)] = 2.0
    recursor_strategy: Annotated[str, Key("`sequential` or `random`.", reload=True)] = "sequential"
    disable_compression: Annotated[bool, Key("Disable name compression.", reload=True)] = False
    udp_answer_limit: Annotated[int, Key("Answers over UDP without EDNS, 1 to 8.", reload=True)] = 3
    a_record_limit: Annotated[int, Key("Most A or AAAA answers; 0: all.", reload=True)] = 0
    enable_additional_node_meta_txt: Annotated[
        bool, Key("Add node metadata as TXT to SRV and ANY answers.", reload=True)
    ] = True
    soa: SOA = SOA()
    use_cache: Annotated[bool, Key("Answer from the agent's cache.", reload=True)] = False
    cache_max_age: Annotated[Duration, Key("Maximum age of a cached answer.", reload=True)] = 0.0
    udp_sockets: Annotated[
        int, Key("UDP sockets that share the address, 1 to 16; each has its own buffer.")
    ] = 1
    prefer_namespace: Annotated[bool, ENTERPRISE] = False


class HTTPConfig(Section, frozen=True):
    """The HTTP API."""

    block_endpoints: Annotated[tuple[str, ...], Key("Path prefixes answered 403.")] = ()
    allow_write_http_from: Annotated[
        tuple[str, ...], Key("Networks (CIDR) that may use the agent's write endpoints.")
    ] = ()
    response_headers: Annotated[dict[str, str], Key("Headers added to every response.")] = field(
        default_factory=dict
    )
    path_prefix: Annotated[
        str,
        Key(
            "A prefix that a [reverse proxy](../reference/ui.md#behind-a-reverse-proxy) "
            "leaves on paths."
        ),
    ] = ""
    trusted_origins: Annotated[
        tuple[str, ...],
        Key(
            "Origins of web pages that [may write](../reference/ui.md#writes-from-other-sites) to "
            "this agent, and [public names](../reference/ui.md#reads-by-a-public-name) for reads."
        ),
    ] = ()
    use_cache: Annotated[bool, Key("Honour `?cached`.")] = True
    max_header_bytes: Annotated[Size, Key("Maximum size of headers.", default="1 MiB")] = 0
    read_header_timeout: Annotated[Duration, Key("Time to send headers.", default="10s")] = 0.0
    read_timeout: Annotated[Duration, Key("Time to send a body.", default="1m")] = 0.0
    write_timeout: Annotated[
        Duration, Key("Time for which a client may stop reading a response.", default="15m")
    ] = 0.0
    idle_timeout: Annotated[Duration, Key("Keep-alive between requests.", default="1h")] = 0.0


class RequestLimits(Section, frozen=True):
    """The rate limits of a server."""

    mode: Annotated[
        str,
        Key(
            "Servers: `disabled`, `permissive` (log and count) or `enforcing` (answer 429); see "
            "[rate limits](../reference/rate-limits.md).",
            reload=True,
        ),
    ] = "disabled"
    read_rate: Annotated[float, Key("Reads per second; -1: any number.", reload=True)] = -1.0
    write_rate: Annotated[float, Key("Writes per second; -1: any number.", reload=True)] = -1.0


class Limits(Section, frozen=True):
    """Limits on connections, request rates and sizes."""

    http_max_conns_per_client: Annotated[int, Key("HTTP connections per IP.", reload=True)] = 200
    http_max_conns_per_local_client: Annotated[
        int,
        Key(
            "HTTP connections per IP of the agent's own host; 0: any number. "
            "If only `http_max_conns_per_client` is set, that applies.",
            reload=True,
        ),
    ] = 4096
    http_max_request_body_size: Annotated[
        int,
        Key("Maximum bytes of a request's body, up to 8 MiB. KV and snapshots have other limits."),
    ] = BODY.maximum
    https_handshake_timeout: Annotated[Duration, Key("TLS handshake timeout.")] = 5.0
    rpc_handshake_timeout: Annotated[Duration, Key("RPC handshake timeout.")] = 5.0
    rpc_max_conns_per_client: Annotated[int, Key("RPC connections per IP.", reload=True)] = 100
    rpc_max_header_bytes: Annotated[
        int, ignored("RPC has its own limits on the size of a frame.")
    ] = 512
    rpc_client_timeout: Annotated[
        Duration, ignored("Pings detect a server that has stopped answering.")
    ] = 60.0
    grpc_max_conns_per_client: Annotated[
        int, Key("gRPC connections per IP, over both ports; 0: any number.", reload=True)
    ] = 100
    rpc_rate: Annotated[
        float, Key("Client agents: reads and writes per second; -1 or 0: any number.", reload=True)
    ] = -1.0
    rpc_max_burst: Annotated[int, Key("Burst size for `rpc_rate`.", reload=True)] = 1000
    kv_max_value_size: Annotated[Size, Key("Maximum bytes of a KV value.")] = 524_288
    txn_max_req_len: Annotated[Size, Key("Maximum bytes of a transaction.")] = 524_288
    state_max_bytes: Annotated[
        int,
        Key(
            "Servers: the quota on the state; 0: from the smallest server's memory; -1: none.",
            reload=True,
        ),
    ] = 0
    request_limits: RequestLimits = RequestLimits()

    @property
    def txn_max_bytes(self) -> int:
        """The limit of a transaction's body, which is at least that of a value."""
        return max(self.kv_max_value_size, self.txn_max_req_len)


class Performance(Section, frozen=True):
    """Timing of the cluster."""

    raft_multiplier: Annotated[
        int,
        Key(
            "6 to 10 give an [election timeout](../decisions/0006-raft-timing.md) of 1 to 5 s; "
            "1 to 5 give 0.5 s."
        ),
    ] = 5
    leave_drain_time: Annotated[
        Duration, ignored("Client agents retry at another server when one leaves.")
    ] = 5.0
    rpc_hold_timeout: Annotated[
        Duration,
        Key("How long a request waits for a leader.", default="7s; more with `raft_multiplier`"),
    ] = 7.0
    enable_xds_load_balancing: Annotated[
        bool, ignored("Each agent serves xDS to its own proxies only.")
    ] = True
    grpc_keepalive_interval: Annotated[
        Duration, Key("Time between pings on an xDS connection.")
    ] = 30.0
    grpc_keepalive_timeout: Annotated[
        Duration, Key("Close an xDS connection if a ping takes longer.")
    ] = 20.0


class GossipLAN(Section, frozen=True):
    """SWIM's timing within the datacenter."""

    gossip_interval: Annotated[Duration, Key("Time between rounds.")] = 0.2
    gossip_nodes: Annotated[int, Key("Members to gossip to per round.")] = 3
    probe_interval: Annotated[Duration, Key("Time between probes.")] = 1.0
    probe_timeout: Annotated[Duration, Key("Probe timeout.")] = 0.5
    suspicion_mult: Annotated[int, Key("Scales the suspicion period.")] = 4
    retransmit_mult: Annotated[int, Key("Scales the number of retransmissions.")] = 4


class GossipWAN(Section, frozen=True):
    """SWIM's timing between datacenters."""

    gossip_interval: Annotated[Duration, Key("Time between rounds.")] = 0.5
    gossip_nodes: Annotated[int, Key("Members to gossip to per round.")] = 3
    probe_interval: Annotated[Duration, Key("Time between probes.")] = 5.0
    probe_timeout: Annotated[Duration, Key("Probe timeout.")] = 3.0
    suspicion_mult: Annotated[int, Key("Scales the suspicion period.")] = 6
    retransmit_mult: Annotated[int, Key("Scales the number of retransmissions.")] = 4


class Autopilot(Section, frozen=True):
    """Autopilot's initial settings. After the cluster's bootstrap, the API changes them."""

    cleanup_dead_servers: Annotated[bool, Key("Remove failed servers.")] = True
    last_contact_threshold: Annotated[Duration, Key("Longest gap in leader contact.")] = 0.2
    max_trailing_logs: Annotated[int, Key("Maximum lag of a healthy server.")] = 250
    min_quorum: Annotated[Size, Key("Minimum voters after cleanup; 0 for `bootstrap_expect`.")] = 0
    server_stabilization_time: Annotated[Duration, Key("Healthy time before voting.")] = 10.0
    disable_upgrade_migration: Annotated[bool, ENTERPRISE] = False
    redundancy_zone_tag: Annotated[str, ENTERPRISE] = ""
    upgrade_version_tag: Annotated[str, ENTERPRISE] = ""


class Cache(Section, frozen=True):
    """The agent's caches."""

    max_bytes: Annotated[
        Size, Key("Bytes for all caches; 0: a tenth of the agent's memory, within 16 to 256 MiB.")
    ] = 0
    entry_fetch_max_burst: Annotated[
        int, ignored("The cache fetches an entry only when it has changed.")
    ] = 2
    entry_fetch_rate: Annotated[
        float, ignored("The cache fetches an entry only when it has changed.")
    ] = 0.0


class ConfigEntries(Section, frozen=True):
    """Config entries to create at start-up."""

    bootstrap: Annotated[
        tuple[dict[str, Any], ...],
        Key("Entries to create once; a deleted one stays deleted.", reload=True),
    ] = ()


class MetricsProxy(Section, frozen=True):
    """The UI's proxy to a metrics server."""

    base_url: Annotated[str, Key("The metrics server, an HTTP or HTTPS URL.")] = ""
    path_allowlist: Annotated[
        tuple[str, ...],
        Key("Allowed paths, matched exactly.", default="/api/v1/query, /api/v1/query_range"),
    ] = ()
    add_headers: Annotated[
        tuple[dict[str, Any], ...], Key("Headers added, each with `name` and `value`.")
    ] = ()


class UIConfig(Section, frozen=True):
    """The web UI."""

    enabled: Annotated[
        bool,
        Key(
            "Serve the [web UI](../reference/ui.md), or else the files of `dir`.",
            default="false; true in dev mode",
        ),
    ] = False
    dir: Annotated[str, Key("Static files to serve, read at start-up.")] = ""
    content_path: Annotated[str, Key("URL path of the UI.")] = "/ui/"
    metrics_provider: Annotated[
        str, ignored("The UI gets its traffic figures from the proxies.")
    ] = ""
    metrics_provider_files: Annotated[
        tuple[str, ...], ignored("The UI loads no scripts of other metrics providers.")
    ] = ()
    metrics_provider_options_json: Annotated[
        str, ignored("The UI loads no scripts of other metrics providers.")
    ] = ""
    metrics_proxy: MetricsProxy = MetricsProxy()
    dashboard_url_templates: Annotated[
        dict[str, str],
        Key("`service`: a link on each service's page, with `{{Service.Name}}`, `{{Datacenter}}`."),
    ] = field(default_factory=dict)


class Telemetry(Section, frozen=True):
    """Metrics and their sinks."""

    disable_hostname: Annotated[bool, Key("Omit the host name from gauge names.")] = False
    filter_default: Annotated[bool, Key("Export metrics that match no rule.", reload=True)] = True
    metrics_prefix: Annotated[str, Key("Prefix of Consul's metric names.")] = "consul"
    prefix_filter: Annotated[tuple[str, ...], Key("`+keep` and `-drop` rules.", reload=True)] = ()
    prometheus_retention_time: Annotated[
        Duration, Key("Only a switch: above 0, the Prometheus format is on. Metrics never expire.")
    ] = 0.0
    statsd_address: Annotated[str, Key("A statsd, host:port.")] = ""
    statsite_address: Annotated[str, Key("A statsite, host:port.")] = ""
    dogstatsd_addr: Annotated[str, Key("A DogStatsD, host:port.")] = ""
    dogstatsd_tags: Annotated[tuple[str, ...], Key("DogStatsD tags.")] = ()
    disable_compat_1_9: Annotated[bool, OBSOLETE] = False
    retry_failed_connection: Annotated[
        bool, ignored("A failed sink is always retried.", unless=(True,))
    ] = True
    enable_host_metrics: Annotated[
        bool, ignored("Host metrics are not exported; see `/v1/agent/host`.", unless=(False,))
    ] = False
    disable_per_tenancy_usage_metrics: Annotated[
        bool, ignored("There are no namespaces or partitions.")
    ] = False
    certificate: Annotated[dict[str, Any], ignored("Certificate expiry has no thresholds.")] = (
        field(default_factory=dict)
    )
    circonus_api_token: Annotated[str, _CIRCONUS] = ""
    circonus_api_app: Annotated[str, _CIRCONUS] = ""
    circonus_api_url: Annotated[str, _CIRCONUS] = ""
    circonus_broker_id: Annotated[str, _CIRCONUS] = ""
    circonus_broker_select_tag: Annotated[str, _CIRCONUS] = ""
    circonus_check_display_name: Annotated[str, _CIRCONUS] = ""
    circonus_check_force_metric_activation: Annotated[str, _CIRCONUS] = ""
    circonus_check_id: Annotated[str, _CIRCONUS] = ""
    circonus_check_instance_id: Annotated[str, _CIRCONUS] = ""
    circonus_check_search_tag: Annotated[str, _CIRCONUS] = ""
    circonus_check_tags: Annotated[str, _CIRCONUS] = ""
    circonus_submission_interval: Annotated[str, _CIRCONUS] = ""
    circonus_submission_url: Annotated[str, _CIRCONUS] = ""


class RPC(Section, frozen=True):
    """RPC to servers."""

    enable_streaming: Annotated[
        bool, ignored("Servers always serve the watches of client agents.")
    ] = True


class XDS(Section, frozen=True):
    """The xDS server."""

    update_max_per_second: Annotated[
        float, ignored("Each agent serves xDS to its own proxies only.")
    ] = 250.0


class Peering(Section, frozen=True):
    """Cluster peering."""

    enabled: Annotated[
        bool, ignored("Cluster peering is not built; requests for it are refused.", unless=(False,))
    ] = True
    test_allow_peer_registrations: Annotated[bool, refused("Cluster peering is not built.")] = False


class Locality(Section, frozen=True):
    """Where the agent runs."""

    region: Annotated[str, Key("The cloud's region.")] = ""
    zone: Annotated[str, Key("The zone within it.")] = ""

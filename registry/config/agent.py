"""The agent's top-level settings."""

# Annotations are not postponed here: every start reads them, and would have to compile each one.
from typing import Annotated, Any, Final, NamedTuple, override

from msgspec import field

from lictor.registry.model.server_tags import COMPATIBLE_VERSION

from .keys import ENTERPRISE, INTERNAL, OBSOLETE, Computed, Duration, Key, Section, ignored, refused
from .raft_timing import LEADER_LEASE, MIN_ELECTION_TIMEOUT
from .sections import (
    RPC,
    XDS,
    Addresses,
    Autopilot,
    Cache,
    ConfigEntries,
    DNSConfig,
    GossipLAN,
    GossipWAN,
    HistoryConfig,
    HTTPConfig,
    Limits,
    Locality,
    Peering,
    Performance,
    Ports,
    SnapshotAgent,
    Telemetry,
    UIConfig,
    UnixSockets,
)
from .security import ACLConfig, AutoConfig, AutoEncrypt, ConnectConfig, TLSConfig

_ONE_LOG_STORE: Final = ignored("The Raft log is always stored in SQLite.")


class Listen(NamedTuple):
    """A listen address: host and port, or the path of a Unix socket with ``port`` 0."""

    host: str
    port: int

    @property
    def is_unix(self) -> bool:
        """Whether ``host`` is the path of a Unix socket."""
        return self.host.startswith("/")

    @property
    def text(self) -> str:
        """``host:port``, with brackets around IPv6; or ``unix://path``."""
        if self.is_unix:
            return f"unix://{self.host}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Listeners(Computed, frozen=True):
    """The resolved listen addresses; empty for a disabled interface."""

    dns: tuple[Listen, ...] = ()
    http: tuple[Listen, ...] = ()
    https: tuple[Listen, ...] = ()
    grpc: tuple[Listen, ...] = ()
    grpc_tls: tuple[Listen, ...] = ()
    rpc: Listen = Listen("127.0.0.1", 8300)
    serf_lan: Listen = Listen("127.0.0.1", 8301)
    serf_wan: Listen | None = None


class Timings(Computed, frozen=True):
    """Timings in seconds that are derived from other settings or from dev mode."""

    raft_heartbeat_timeout: float = MIN_ELECTION_TIMEOUT
    raft_election_timeout: float = MIN_ELECTION_TIMEOUT
    raft_leader_lease_timeout: float = LEADER_LEASE
    server_health_interval: float = 1.0
    coordinate_update_period: float = 5.0
    coordinate_update_batch_size: int = 128
    coordinate_update_max_batches: int = 5
    flow_update_period: float = 10.0
    sync_coordinate_interval_min: float = 15.0
    sync_coordinate_rate_target: float = 64.0
    anti_entropy_interval: float = 60.0
    check_reap_interval: float = 30.0
    check_deregister_interval_min: float = 60.0
    acl_disabled_ttl: float = 120.0


class AgentConfig(Section, frozen=True):
    """An agent's configuration. The rest of the agent reads no files, flags or environment for it.

    Fields are named after the settings. Those without a :class:`Key` are computed by ``load``;
    their addresses are IP addresses, with all templates resolved.
    """

    # Identity
    node_name: Annotated[str, Key("The node's unique name.", default="the host's name")] = ""
    node_id: Annotated[str, Key("UUID of the node.", default="random, stored in `data_dir`")] = ""
    node_meta: Annotated[dict[str, str], Key("Metadata, at most 64 pairs.", reload=True)] = field(
        default_factory=dict
    )
    datacenter: Annotated[str, Key("Datacenter; lower case.")] = "dc1"
    primary_datacenter: Annotated[
        str,
        Key(
            "The authority for ACLs, intentions, config entries and the mesh's root certificate.",
            default="datacenter",
        ),
    ] = ""
    server: Annotated[bool, Key("Run as a server.")] = False
    bootstrap: Annotated[bool, Key("Bootstrap alone; set on one server only.")] = False
    read_replica: Annotated[bool, Key("Run as a non-voting server.")] = False
    bootstrap_expect: Annotated[int, Key("Servers to wait for at the first start.")] = 0
    data_dir: Annotated[str, Key("Data directory.", default="required, except in dev mode")] = ""
    consul_data_dir: Annotated[
        str,
        Key(
            "Data directory of the Consul agent that this agent replaces. It is only read: "
            "the agent copies the node ID, services, checks, maintenance and tokens. A server "
            "also needs `import_snapshot`."
        ),
    ] = ""
    import_snapshot: Annotated[
        str,
        Key(
            "A snapshot of Consul or Lictor that a new cluster restores before it answers. Set it "
            "on every server; the newest of their files counts, and a server may lack one."
        ),
    ] = ""
    import_accept_loss: Annotated[
        bool, Key("Import that snapshot even if what it loses could widen access.")
    ] = False
    domain: Annotated[str, Key("DNS zone.")] = "consul."
    alt_domain: Annotated[str, Key("Second DNS zone.")] = ""
    locality: Locality = Locality()
    protocol: Annotated[int, ignored("The protocol version is negotiated.", unless=(2,))] = 2
    raft_protocol: Annotated[
        int,
        ignored(
            "Lictor has its own Raft protocol.",
            unless=(
                0,
                3,
            ),
        ),
    ] = 0
    version: Annotated[str, Key("The Consul version reported to clients.")] = COMPATIBLE_VERSION
    file_relative_paths: Annotated[
        bool,
        Key(
            "In this file, `data_dir`, `consul_data_dir`, `log_file`, `pid_file`, `enroll_file`, "
            "the files of secrets and the paths under `tls` are relative to its directory, not to "
            "the working directory."
        ),
    ] = False
    pid_file: Annotated[str, Key("Write the process id here.")] = ""
    enroll_file: Annotated[
        str,
        Key("A file with an invitation. It is read to enroll, and if a restore loses this host."),
    ] = ""
    disable_host_node_id: Annotated[
        bool, ignored("A node ID is never derived from the host.", unless=(True,))
    ] = True

    # Addresses
    bind_addr: Annotated[
        str, Key("Bind address for gossip and RPC.", default="0.0.0.0; 127.0.0.1 in dev mode")
    ] = "0.0.0.0"  # noqa: S104 - Consul's default
    advertise_addr: Annotated[
        str, Key("Address advertised to the LAN.", default="bind_addr, or the one private IPv4")
    ] = ""
    advertise_addr_ipv4: Annotated[str, Key("The same, IPv4.")] = ""
    advertise_addr_ipv6: Annotated[str, Key("The same, IPv6.")] = ""
    advertise_addr_wan: Annotated[
        str, Key("Address advertised to the WAN.", default="advertise_addr")
    ] = ""
    advertise_addr_wan_ipv4: Annotated[str, Key("The same, IPv4.")] = ""
    advertise_addr_wan_ipv6: Annotated[str, Key("The same, IPv6.")] = ""
    tagged_addresses: Annotated[
        dict[str, str], Key("More addresses of the node; the `lan` and `wan` tags are set above.")
    ] = field(default_factory=dict)
    client_addr: Annotated[str, Key("Space-separated HTTP and DNS bind addresses.")] = "127.0.0.1"
    addresses: Addresses = Addresses()
    ports: Ports = Ports()
    unix_sockets: UnixSockets = UnixSockets()
    serf_lan: Annotated[str, Key("Address of LAN gossip.", default="bind_addr")] = ""
    serf_wan: Annotated[str, Key("Address of WAN gossip.", default="bind_addr")] = ""
    serf_lan_allowed_cidrs: Annotated[tuple[str, ...], Key("Allowed LAN networks.")] = ()
    serf_wan_allowed_cidrs: Annotated[tuple[str, ...], Key("Allowed WAN networks.")] = ()
    translate_wan_addrs: Annotated[bool, Key("Give WAN addresses to other datacenters.")] = False

    # Joining
    retry_join: Annotated[tuple[str, ...], Key("Addresses to join, with retries.")] = ()
    retry_join_wan: Annotated[tuple[str, ...], Key("The same for the WAN pool.")] = ()
    retry_interval: Annotated[Duration, Key("Time between attempts.")] = 30.0
    retry_interval_wan: Annotated[Duration, Key("Time between WAN attempts.")] = 30.0
    retry_max: Annotated[int, Key("Attempts after the first before giving up; 0: never.")] = 0
    retry_max_wan: Annotated[
        int, Key("WAN attempts after the first before giving up; 0: never.")
    ] = 0
    start_join: Annotated[tuple[str, ...], Key("Addresses to join once at start-up.")] = ()
    start_join_wan: Annotated[tuple[str, ...], Key("The same for the WAN pool.")] = ()
    primary_gateways: Annotated[
        tuple[str, ...], refused("Federation through mesh gateways is not built.")
    ] = ()
    primary_gateways_interval: Annotated[
        Duration, ignored("Federation through mesh gateways is not built.")
    ] = 30.0
    rejoin_after_leave: Annotated[bool, Key("Rejoin at start-up even after leaving.")] = False
    server_rejoin_age_max: Annotated[
        Duration, Key("A server that was stopped for longer does not start.", default="no limit")
    ] = 0.0
    leave_on_terminate: Annotated[
        bool, Key("Leave on SIGTERM.", default="true for clients, false for servers")
    ] = False
    skip_leave_on_interrupt: Annotated[
        bool, Key("Do not leave on SIGINT.", default="false for clients, true for servers")
    ] = False
    reconnect_timeout: Annotated[Duration, Key("Reap failed members after.")] = 259_200.0
    reconnect_timeout_wan: Annotated[Duration, Key("The same for the WAN pool.")] = 259_200.0
    advertise_reconnect_timeout: Annotated[
        Duration, Key("Client agents: the `reconnect_timeout` that others apply to this one.")
    ] = 0.0

    # Gossip
    encrypt: Annotated[
        str,
        Key(
            "Gossip and RPC key: 16, 24 or 32 bytes in base64. A reload "
            "[installs a new one](membership.md#a-changed-key-at-a-reload)."
        ),
    ] = ""
    encrypt_file: Annotated[
        str, Key("A [file](#secrets-in-files) with `encrypt`.", reload=True)
    ] = ""
    encrypt_verify_incoming: Annotated[bool, Key("Reject gossip and RPC without the key.")] = True
    encrypt_verify_outgoing: Annotated[bool, Key("Always use the key for gossip and RPC.")] = True
    disable_keyring_file: Annotated[bool, Key("Keep keys in memory only.")] = False
    gossip_lan: GossipLAN = GossipLAN()
    gossip_wan: GossipWAN = GossipWAN()
    disable_coordinates: Annotated[bool, Key("Disable network coordinates.")] = False

    # Raft
    performance: Performance = Performance()
    raft_snapshot_threshold: Annotated[int, Key("Entries before a snapshot.")] = 16_384
    raft_snapshot_interval: Annotated[
        Duration, ignored("The threshold is checked as entries are applied.")
    ] = 0.0
    raft_trailing_logs: Annotated[int, Key("Entries left after a snapshot.")] = 10_240
    raft_prevote_disabled: Annotated[bool, ignored("Elections always use pre-vote.")] = False
    raft_logstore: Annotated[dict[str, Any], _ONE_LOG_STORE] = field(default_factory=dict)
    raft_boltdb: Annotated[dict[str, Any], _ONE_LOG_STORE] = field(default_factory=dict)
    autopilot: Autopilot = Autopilot()
    history: HistoryConfig = HistoryConfig()
    snapshot_agent: SnapshotAgent = SnapshotAgent()

    # Services and checks
    check_update_interval: Annotated[Duration, Key("Sync delay of output-only changes.")] = 300.0
    check_output_max_size: Annotated[int, Key("Maximum bytes of check output.")] = 4096
    discard_check_output: Annotated[bool, Key("Do not store check output.", reload=True)] = False
    enable_script_checks: Annotated[bool, Key("Allow script checks, also by API.")] = False
    enable_local_script_checks: Annotated[bool, Key("Allow script checks in files.")] = False
    enable_agent_tls_for_checks: Annotated[
        bool, Key("TLS checks use the agent's CAs and certificate.")
    ] = False
    enable_central_service_config: Annotated[
        bool, ignored("Proxies always apply config entries.", unless=(True,))
    ] = True
    disable_remote_exec: Annotated[
        bool, Key("Do not run the commands of `lictor exec` on this agent.")
    ] = True
    watches: Annotated[tuple[dict[str, Any], ...], Key("Watch definitions.", reload=True)] = ()

    # Queries
    default_query_time: Annotated[Duration, Key("Default wait of a blocking query.")] = 300.0
    max_query_time: Annotated[Duration, Key("Longest blocking query; 10m at most.")] = 600.0
    discovery_max_stale: Annotated[Duration, Key("Above 0, discovery reads are stale.")] = 0.0
    session_ttl_min: Annotated[Duration, Key("Minimum session TTL.")] = 10.0
    use_streaming_backend: Annotated[
        bool, ignored("Client agents always share one watch per query.")
    ] = True
    cache: Cache = Cache()
    limits: Limits = Limits()
    rpc: RPC = RPC()

    # Interfaces
    dns_config: DNSConfig = DNSConfig()
    recursors: Annotated[tuple[str, ...], Key("DNS servers for other zones.", reload=True)] = ()
    http_config: HTTPConfig = HTTPConfig()
    api_compatibility: Annotated[
        str,
        Key("Only `1.22` is accepted, and the key can be left out."),
    ] = "1.22"
    ui_config: UIConfig = UIConfig()
    enable_debug: Annotated[bool, Key("Serve pprof.", default="false; true in dev mode")] = False
    disable_http_unprintable_char_filter: Annotated[
        bool, Key("Allow control characters in request paths.")
    ] = False
    disable_kv_key_validation: Annotated[
        bool, Key("With `false`, new keys may not have outer blanks or a `..` segment.")
    ] = True
    xds: XDS = XDS()

    # Security
    acl: ACLConfig = ACLConfig()
    tls: TLSConfig = TLSConfig()
    tls_prefer_server_cipher_suites: Annotated[bool, OBSOLETE] = False
    server_name: Annotated[
        str, Key("The name that checks verify with `enable_agent_tls_for_checks`.")
    ] = ""
    auto_encrypt: AutoEncrypt = AutoEncrypt()
    auto_config: AutoConfig = AutoConfig()
    connect: ConnectConfig = ConnectConfig()
    default_intention_policy: Annotated[
        str,
        Key(
            "`allow` or `deny` if no intention matches. A `deny` of the servers also holds here.",
            default="acl.default_policy; allow without ACLs",
        ),
    ] = ""
    peering: Peering = Peering()
    config_entries: ConfigEntries = ConfigEntries()

    # Logs and metrics
    log_level: Annotated[
        str, Key("TRACE, DEBUG, INFO, WARN or ERR.", reload=True, default="INFO; DEBUG in dev mode")
    ] = "INFO"
    log_json: Annotated[bool, Key("Log JSON.")] = False
    log_file: Annotated[str, Key("Also log to this file.")] = ""
    log_rotate_bytes: Annotated[int, Key("Rotate at this size; 0: no limit.")] = 0
    log_rotate_duration: Annotated[Duration, Key("Rotate at this age.")] = 86_400.0
    log_rotate_max_files: Annotated[int, Key("Old files to retain; 0: all, -1: none.")] = 0
    enable_syslog: Annotated[bool, Key("Also log to syslog.")] = False
    syslog_facility: Annotated[str, Key("Syslog facility.")] = "LOCAL0"
    telemetry: Telemetry = Telemetry()
    disable_update_check: Annotated[bool, ignored("There is no update check.", unless=(True,))] = (
        False
    )
    disable_anonymous_signature: Annotated[
        bool, ignored("There is no update check.", unless=(True,))
    ] = False
    auto_reload_config: Annotated[bool, Key("Reload when a configuration or TLS file changes.")] = (
        False
    )

    # Enterprise
    segment: Annotated[str, refused("Network segments belong to Consul Enterprise.")] = ""
    segments: Annotated[
        tuple[dict[str, Any], ...], refused("Network segments belong to Consul Enterprise.")
    ] = ()
    partition: Annotated[str, ENTERPRISE] = ""
    license_path: Annotated[str, ENTERPRISE] = ""
    audit: Annotated[dict[str, Any], ENTERPRISE] = field(default_factory=dict)
    reporting: Annotated[dict[str, Any], ENTERPRISE] = field(default_factory=dict)
    global_registry: Annotated[dict[str, Any], ENTERPRISE] = field(default_factory=dict)
    license_poll_base_time: Annotated[Duration, ENTERPRISE] = 0.0
    license_poll_max_time: Annotated[Duration, ENTERPRISE] = 0.0
    license_update_base_time: Annotated[Duration, ENTERPRISE] = 0.0
    license_update_max_time: Annotated[Duration, ENTERPRISE] = 0.0

    # Other keys that Consul accepts
    cloud: Annotated[dict[str, Any], ignored("Lictor does not connect to HCP.")] = field(
        default_factory=dict
    )
    experiments: Annotated[tuple[str, ...], ignored("Lictor has no experiments.")] = ()
    feature_gates: Annotated[dict[str, Any], ignored("Lictor has no feature gates.")] = field(
        default_factory=dict
    )
    token_dirs: Annotated[
        str, ignored("Vault's credentials come only from files that `connect.ca_config` names.")
    ] = ""
    federation_state_anti_entropy_sync_interval: Annotated[
        Duration, ignored("Federation through mesh gateways is not built.")
    ] = 0.0
    acl_enforce_version_8: Annotated[bool, OBSOLETE] = False
    ae_interval: Annotated[Duration, INTERNAL] = 0.0
    check_deregister_interval_min: Annotated[Duration, INTERNAL] = 0.0
    check_reap_interval: Annotated[Duration, INTERNAL] = 0.0
    sync_coordinate_interval_min: Annotated[Duration, INTERNAL] = 0.0
    sync_coordinate_rate_target: Annotated[float, INTERNAL] = 0.0
    segment_limit: Annotated[int, INTERNAL] = 0
    segment_name_limit: Annotated[int, INTERNAL] = 0
    consul: Annotated[dict[str, Any], INTERNAL] = field(default_factory=dict)
    revision: Annotated[str, INTERNAL] = ""
    version_prerelease: Annotated[str, INTERNAL] = ""
    version_metadata: Annotated[str, INTERNAL] = ""
    build_date: Annotated[str, INTERNAL] = ""

    # Computed
    dev: bool = False
    """Dev mode: state is in memory only, and optional features are enabled."""

    dev_join_timeout: float = 0.0
    """Seconds after which a dev server bootstraps without its silent join addresses; 0 is never."""

    has_default_policy: bool = False
    """Whether ``acl.default_policy`` was set. A server with ACLs does not start without it."""

    has_token_persistence: bool = False
    """Whether ``acl.enable_token_persistence`` was set. Consul's default for it is ``false``."""

    services: tuple[dict[str, Any], ...] = ()
    """Service definitions, keys as in ``PUT /v1/agent/service/register``."""

    service_files: dict[str, str] = field(default_factory=dict)
    """By instance ID, the file that defines a service; none for one that a flag defines."""

    checks: tuple[dict[str, Any], ...] = ()
    """Check definitions, keys as in ``PUT /v1/agent/check/register``."""

    advertise_lan: str = "127.0.0.1"
    """The address advertised within this datacenter."""

    advertise_wan: str = "127.0.0.1"
    """The address advertised to other datacenters."""

    client_addrs: tuple[str, ...] = ("127.0.0.1",)
    """``client_addr``, resolved."""

    listeners: Listeners = Listeners()
    timings: Timings = Timings()

    @property
    def default_allow(self) -> bool:
        """Whether a mesh connection is allowed if no intention matches it."""
        inherited = self.acl.default_policy if self.acl.enabled else "allow"
        return (self.default_intention_policy or inherited) == "allow"

    # some fields are secrets, and a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"AgentConfig(node={self.node_name!r}, datacenter={self.datacenter!r})"

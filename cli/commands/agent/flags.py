"""The flags of ``lictor agent``, and the setting that each one sets.

Flags override all files. Durations stay strings, so an invalid one gets the same error as in a
file.
"""

from __future__ import annotations

from typing import Any, Final

from lictor.cli.console.flags import BOOL, VALUE, Flag, Kind, text_named

# Flag, setting, kind, help. A "list" or "pairs" flag may be repeated.
SETTINGS: Final = (
    ("advertise", "advertise_addr", "text", "The address advertised in this datacenter."),
    ("advertise-wan", "advertise_addr_wan", "text", "The address advertised to other datacenters."),
    (
        "allow-write-http-from",
        "http_config.allow_write_http_from",
        "list",
        "A network (CIDR) that may call the agent's write endpoints.",
    ),
    ("alt-domain", "alt_domain", "text", "An additional DNS domain to serve."),
    ("auto-reload-config", "auto_reload_config", "switch", "Reload when a file changes."),
    ("bind", "bind_addr", "text", "Where gossip and RPC listen."),
    ("bootstrap", "bootstrap", "switch", "Bootstrap a cluster: this server elects itself."),
    (
        "bootstrap-expect",
        "bootstrap_expect",
        "number",
        "The number of servers to wait for before the first election.",
    ),
    ("check_output_max_size", "check_output_max_size", "number", "Check output limit, in bytes."),
    ("client", "client_addr", "text", "Bind addresses for HTTP, DNS and gRPC, space-separated."),
    (
        "consul-data-dir",
        "consul_data_dir",
        "text",
        "The data directory of the Consul agent to take over from. It is only read.",
    ),
    ("data-dir", "data_dir", "text", "The directory that stores the agent's state."),
    ("datacenter", "datacenter", "text", "The agent's datacenter."),
    ("default-query-time", "default_query_time", "text", "The default wait of a blocking query."),
    (
        "disable-host-node-id",
        "disable_host_node_id",
        "switch",
        "No effect: a node ID is never derived from the host.",
    ),
    ("disable-keyring-file", "disable_keyring_file", "switch", "Keep gossip keys in memory only."),
    ("dns-port", "ports.dns", "number", "The DNS port; -1 disables it."),
    ("domain", "domain", "text", "The DNS domain to serve."),
    (
        "enable-local-script-checks",
        "enable_local_script_checks",
        "switch",
        "Enable script checks defined in configuration files.",
    ),
    (
        "enable-script-checks",
        "enable_script_checks",
        "switch",
        "Enable script checks, including those registered over HTTP.",
    ),
    ("encrypt", "encrypt", "text", "The gossip encryption key, as printed by keygen."),
    ("grpc-port", "ports.grpc", "number", "The gRPC (xDS) port; -1 disables it."),
    ("grpc-tls-port", "ports.grpc_tls", "number", "The gRPC (xDS) TLS port; -1 disables it."),
    ("http-port", "ports.http", "number", "The HTTP port; -1 disables it."),
    ("https-port", "ports.https", "number", "The HTTPS port; -1 disables it."),
    ("join", "start_join", "list", "Join this address at startup, with one attempt."),
    ("join-wan", "start_join_wan", "list", "The address of a WAN server to join once, at startup."),
    ("log-file", "log_file", "text", "Also write the log to this file."),
    ("log-json", "log_json", "switch", "Log one JSON object per line."),
    ("log-level", "log_level", "text", "The log level: TRACE, DEBUG, INFO, WARN or ERR."),
    ("log-rotate-bytes", "log_rotate_bytes", "number", "Rotate the log file at this size."),
    ("log-rotate-duration", "log_rotate_duration", "text", "Rotate the log file at this age."),
    ("log-rotate-max-files", "log_rotate_max_files", "number", "How many old log files to keep."),
    ("max-query-time", "max_query_time", "text", "The maximum wait of a blocking query."),
    ("node", "node_name", "text", "The node name, unique in the cluster."),
    ("node-id", "node_id", "text", "The node's UUID; by default generated and stored."),
    ("node-meta", "node_meta", "pairs", "Node metadata, as key:value."),
    ("non-voting-server", "read_replica", "switch", "An older name of -read-replica."),
    ("enroll-file", "enroll_file", "text", "A file with an invitation, to enroll this host."),
    ("pid-file", "pid_file", "text", "Write the process ID to this file."),
    ("primary-gateway", "primary_gateways", "list", "Refused: gateway federation is not built."),
    ("protocol", "protocol", "number", "No effect: the gossip protocol is negotiated."),
    ("raft-protocol", "raft_protocol", "number", "No effect: Lictor has its own Raft protocol."),
    ("read-replica", "read_replica", "switch", "Run as a non-voting server, to scale reads."),
    ("recursor", "recursors", "list", "An upstream DNS server for names in other domains."),
    ("rejoin", "rejoin_after_leave", "switch", "Rejoin the cluster even after a graceful leave."),
    ("retry-interval", "retry_interval", "text", "The time between join attempts."),
    ("retry-interval-wan", "retry_interval_wan", "text", "The time between WAN join attempts."),
    ("retry-join", "retry_join", "list", "Join this address, and retry until that succeeds."),
    (
        "retry-join-wan",
        "retry_join_wan",
        "list",
        "The address of a WAN server to join, with retries.",
    ),
    ("retry-max", "retry_max", "number", "The maximum number of join retries; 0 is unlimited."),
    ("retry-max-wan", "retry_max_wan", "number", "Like -retry-max, for WAN joins."),
    ("segment", "segment", "text", "Refused: segments belong to Consul Enterprise."),
    (
        "serf-lan-allowed-cidrs",
        "serf_lan_allowed_cidrs",
        "list",
        "A network (CIDR) whose hosts may be LAN members.",
    ),
    ("serf-lan-bind", "serf_lan", "text", "The bind address for LAN gossip."),
    ("serf-lan-port", "ports.serf_lan", "number", "The LAN gossip port."),
    (
        "serf-wan-allowed-cidrs",
        "serf_wan_allowed_cidrs",
        "list",
        "A network (CIDR) whose hosts may be WAN members.",
    ),
    ("serf-wan-bind", "serf_wan", "text", "The bind address for WAN gossip."),
    ("serf-wan-port", "ports.serf_wan", "number", "The WAN gossip port; -1 disables it."),
    ("server", "server", "switch", "Run as a server instead of a client agent."),
    ("server-port", "ports.server", "number", "The server port, for RPC and Raft."),
    ("syslog", "enable_syslog", "switch", "Also log to syslog."),
    ("ui", "ui_config.enabled", "switch", "Serve the web UI."),
    ("ui-content-path", "ui_config.content_path", "text", "The web UI's path; /ui/ by default."),
    ("ui-dir", "ui_config.dir", "text", "A directory with a custom web UI."),
)


def _number(text: str) -> int:
    digits = text[1:] if text[:1] in {"-", "+"} else text
    if not (digits.isascii() and digits.isdigit()):
        raise ValueError("expected a whole number")
    if len(digits) > 18:
        raise ValueError("expected at most 18 digits")
    return int(text)


def _pair(text: str) -> tuple[str, str]:
    """Parse ``key:value``; without a colon the value is empty."""
    key, _, value = text.partition(":")
    return key, value


NUMBER: Final = Kind("value", _number)
PAIR: Final = Kind("key:value", _pair, separator=":")
_KINDS: Final[dict[str, Kind[Any]]] = {
    "text": VALUE,
    "list": VALUE,
    "switch": BOOL,
    "number": NUMBER,
    "pairs": PAIR,
}

PATHS: Final = "paths"
"""The parameter that collects ``-config-file`` and ``-config-dir``, in command-line order."""


def flags() -> list[Flag]:
    """Every flag of the command. An omitted setting flag has the value None or ()."""
    found = [
        _path_flag("config-file", "A configuration file, .hcl or .json. May be repeated."),
        _path_flag("config-dir", "A directory of .hcl and .json files. May be repeated."),
        Flag(
            "config-format", text_named("string"), "Parse every file as this format: hcl or json."
        ),
        Flag("hcl", VALUE, "A configuration fragment in HCL. May be repeated.", multiple=True),
        Flag("dev", BOOL, "Development mode: one in-memory server with all features enabled."),
    ]
    for name, _, kind, text in SETTINGS:
        multiple = kind in {"list", "pairs"}
        one = Flag(
            name, _KINDS[kind], f"{text} May be repeated." if multiple else text, multiple=multiple
        )
        if kind == "switch":
            one.fallback = None  # so that -server=false can override a file
        found.append(one)
    return found


def _path_flag(name: str, text: str) -> Flag:
    one = Flag(name, VALUE, text, multiple=True)
    one.variable = PATHS
    return one


def settings(values: dict[str, object]) -> dict[str, object]:
    """The settings given by flags, keyed by their dotted path."""
    found: dict[str, object] = {}
    for name, path, kind, _ in SETTINGS:
        value = values.get(name.replace("-", "_"))
        if value is None or value == ():
            continue
        if isinstance(value, tuple):
            found[path] = dict(value) if kind == "pairs" else list(value)
        else:
            found[path] = value
    return found

"""The configuration of a test agent, and of the servers of a test cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from lictor.raft.config import RaftConfig
    from lictor.registry.config import AgentConfig

HOST: Final = "127.0.0.1"
SOURCE: Final = Path("settings")
"""What error messages call a test's settings."""

CLUSTER_DEFAULTS: Final[Mapping[str, object]] = {
    "autopilot.cleanup_dead_servers": False,  # a killed server may be restarted at any time
    "autopilot.server_stabilization_time": "100ms",  # for one that left and is restarted
    "connect.enabled": True,
    "gossip_lan.gossip_interval": "50ms",
    # Slower than dev mode: a server that is wrongly declared failed loses its sessions.
    "gossip_lan.probe_interval": "500ms",
    "gossip_lan.probe_timeout": "250ms",
    "limits.http_max_conns_per_client": 0,  # all clients share one address
    "log_level": "WARN",
    "session_ttl_min": "1s",
    "ui_config.enabled": True,
}
"""What a test's settings may override."""

RESERVED: Final = frozenset(
    {
        "addresses", "advertise_addr", "advertise_addr_ipv4", "advertise_addr_ipv6", "bind_addr",
        "bootstrap", "bootstrap_expect", "client_addr", "data_dir", "node_id", "node_name",
        "non_voting_server", "ports.dns", "ports.http", "ports.serf_lan", "ports.serf_wan",
        "ports.server", "read_replica", "retry_join", "retry_join_wan", "serf_lan", "serf_wan",
        "server", "start_join", "start_join_wan",
    }
)  # fmt: skip
"""The settings that make the servers one cluster on loopback."""


def dev_config(settings: Mapping[str, object] | None = None) -> AgentConfig:
    """An in-memory agent's configuration on free ports; ``settings`` by path (``dns_config.x``).

    Raises:
        InvalidConfig: a setting is unknown or has a value that it cannot have.
    """
    import msgspec

    from lictor.registry.config import Listen

    defaults = {"log_level": "WARN", "ports.grpc": -1, "session_ttl_min": "1s"}
    config = _load({**defaults, **(settings or {})}, dev=True)
    free = (Listen(HOST, 0),)
    return msgspec.structs.replace(
        config,
        listeners=msgspec.structs.replace(
            config.listeners, http=free, dns=free, rpc=free[0], serf_lan=free[0], serf_wan=free[0]
        ),
    )


def cluster_settings(settings: Mapping[str, object], *, acls: bool) -> dict[str, object]:
    """The settings that all servers share, by path.

    Raises:
        ValueError: one of ``settings`` is reserved.
    """
    from uuid import uuid4

    given = dict(_by_path(settings))
    for path in given:
        if path in RESERVED or path.partition(".")[0] in RESERVED:
            raise ValueError(f"settings: {path} cannot be set; a test cluster chooses it")
    found = dict(CLUSTER_DEFAULTS)
    if acls and not given.get("acl.enabled", True):
        raise ValueError("settings: acl.enabled contradicts acls=True")
    if acls:
        found |= {"acl.enabled": True, "acl.default_policy": "deny"}
    if acls or given.get("acl.enabled"):
        token = given.get("acl.tokens.initial_management") or str(uuid4())
        found |= {f"acl.tokens.{use}": token for use in ("initial_management", "agent", "dns")}
    return found | given


def server_config(
    shared: Mapping[str, object], *, size: int, data_dir: Path, ports: Mapping[str, int]
) -> AgentConfig:
    """The configuration of one of ``size`` servers, which is named after its ``data_dir``.

    Raises:
        InvalidConfig: a setting is unknown or has a value that it cannot have.
        ValueError: several servers would listen on one port.
    """
    own = {
        "server": True,
        "bootstrap_expect": size,
        "node_name": data_dir.name,
        "data_dir": str(data_dir),
        "bind_addr": HOST,
        "client_addr": HOST,
        **{f"ports.{use}": port for use, port in ports.items()},
    }
    config = _load({**shared, **own}, dev=False)
    for use in ("https", "grpc", "grpc_tls"):
        if size > 1 and getattr(config.ports, use) > 0:
            raise ValueError(f"settings: {size} servers cannot share ports.{use}")
    return config


def tune_raft(raft: RaftConfig, *, is_first_start: bool = True) -> RaftConfig:
    """``raft`` for a test. No lease is older than the first start, so votes need not wait then."""
    import msgspec

    return msgspec.structs.replace(raft, boot_delay=not is_first_start, log_stalls=False)


def _by_path(settings: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    """``settings``, with the sections that a cluster also sets spelled as paths."""
    sections = {path.partition(".")[0] for path in CLUSTER_DEFAULTS} | {
        "ports",
        "acl",
        "acl.tokens",
    }
    for path, value in settings.items():
        if path in sections and isinstance(value, Mapping):
            yield from _by_path({f"{path}.{key}": inner for key, inner in value.items()})
        else:
            yield path, value


def _load(settings: Mapping[str, object], *, dev: bool) -> AgentConfig:
    """Load ``settings`` as a file: flags are trusted to have known names and the right types."""
    import json

    from lictor.registry.config import InvalidConfig, load
    from lictor.registry.config.sources import from_flags
    from lictor.runtime.system import system_runtime

    try:
        content = json.dumps(from_flags(settings), default=_as_json).encode()
    except (AttributeError, TypeError, ValueError) as error:
        raise InvalidConfig(f"settings: {error}") from error

    def read(path: Path) -> bytes:
        if path != SOURCE:
            raise FileNotFoundError(path)
        return content

    return load(
        files=[SOURCE],
        config_format="json",
        dev=dev,
        read=read,
        names=lambda _: (),
        hostname="test",
        rng=system_runtime(batched_udp=False).rng,
    ).config


def _as_json(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Path):
        return str(value)
    raise TypeError(f"a setting cannot be of type {type(value).__name__}")

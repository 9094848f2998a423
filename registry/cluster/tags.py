"""The gossip tags that an agent advertises, built from its configuration."""

from __future__ import annotations

from lictor import __version__
from lictor.registry.compat import durations
from lictor.registry.config import AgentConfig
from lictor.registry.membership.serf.members import RECONNECT_TIMEOUT_TAG
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.server_tags import FORMAT, MEMORY, RAFT_ID, RELEASE


def agent_tags(
    config: AgentConfig, *, node_id: str, raft_id: int | None = None, memory_bytes: int = 0
) -> dict[str, str]:
    """The LAN tags of an agent; only a server has a ``raft_id``, and advertises its memory."""
    tags = {
        "acls": "1" if config.acl.enabled else "0",
        "build": f"{config.version}:",
        "dc": config.datacenter,
        "id": node_id,
        FORMAT: str(FORMAT_VERSION),
        RELEASE: __version__,
        "role": "node",
        "segment": "",
        "vsn": "2",
        "vsn_max": "3",
        "vsn_min": "2",
    }
    if config.advertise_reconnect_timeout:
        tags[RECONNECT_TIMEOUT_TAG] = durations.format(config.advertise_reconnect_timeout)
    if raft_id is None:
        return tags
    if len(config.datacenter + config.primary_datacenter) > 56:
        del tags[RELEASE]  # all tags share 512 bytes, and a server cannot do without the others
    tags |= {
        "ft_fs": "1",
        "port": str(config.listeners.rpc.port),
        RAFT_ID: str(raft_id),
        "raft_vsn": "3",
        "role": "consul",
    }
    if config.tls.internal_rpc.cert_file and config.tls.internal_rpc.key_file:
        tags["use_tls"] = "1"
    if config.ports.serf_wan > 0:
        tags["wan_join_port"] = str(config.ports.serf_wan)
    numbers = {
        "grpc_port": config.ports.grpc,
        "grpc_tls_port": config.ports.grpc_tls,
        MEMORY: memory_bytes >> 20,
    }
    tags |= {name: str(number) for name, number in numbers.items() if number > 0}
    if config.read_replica:
        tags["nonvoter"] = tags["read_replica"] = "1"
    if config.bootstrap:
        tags["bootstrap"] = "1"
    elif config.bootstrap_expect:
        tags["expect"] = str(config.bootstrap_expect)
    return dict(sorted(tags.items()))

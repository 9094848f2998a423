"""Gossip pool settings. Every duration is in seconds."""

from __future__ import annotations

import msgspec

HOUR = 3600.0


class PoolConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Timings and limits of a pool. The defaults suit the LAN pool.

    Source: memberlist's LAN profile, Serf's defaults, and Consul's overrides.
    """

    probe_interval: float = 1.0
    """Time between two probes, each of another member."""

    probe_timeout: float = 0.5
    """Time to wait for an ack before indirect probes start."""

    indirect_checks: int = 3
    """Members asked to probe indirectly."""

    stream_pings: bool = True
    """Whether to fall back to a TCP ping when UDP pings fail."""

    suspicion_mult: int = 4
    suspicion_max_timeout_mult: int = 6
    """Factor on the suspicion timeout when no other member confirms it.

    The confirmed timeout is suspicion_mult x max(1, log10(members)) x probe_interval.
    """

    awareness_max_multiplier: int = 8
    """Maximum factor by which poor local health slows probing."""

    retransmit_mult: int = 4
    """A broadcast is sent retransmit_mult x ceil(log10(members + 1)) times."""

    gossip_interval: float = 0.2
    gossip_nodes: int = 3
    """Members gossiped to in each gossip_interval."""

    gossip_to_the_dead_time: float = 30.0
    """How long dead members still receive gossip, so that they can refute."""

    dead_node_reclaim_time: float = 30.0
    """Time before a dead member's name may pass to another node ID; 0 means never."""

    push_pull_interval: float = 30.0
    """Time between full state syncs; longer in pools of more than 32 members."""

    stream_timeout: float = 10.0
    packet_size: int = 1232
    """Bytes of a datagram, envelopes included. With IPv6 and UDP headers, it fits 1,280."""

    compress: bool = False
    """Whether to compress outgoing messages; compressed input is always accepted.

    Off by default: it fits no more in a packet, and dominates the CPU time in a large pool.
    """

    label: str = ""
    """Messages with a different label are dropped."""

    verify_incoming: bool = True
    verify_outgoing: bool = True
    """Both are turned off temporarily to enable encryption in a running pool."""

    max_members: int = 16_384
    """Members beyond this are rejected, which bounds memory."""

    reap_interval: float = 15.0
    reconnect_interval: float = 30.0
    reconnect_timeout: float = 72 * HOUR
    """How long a failed member is retained, and reconnects are attempted."""

    tombstone_timeout: float = 24 * HOUR
    """How long a member that left is retained."""

    recent_intent_timeout: float = 300.0
    """How long the intents of an unknown member are buffered."""

    flap_timeout: float = 60.0
    """A member that comes back sooner than this was flapping."""

    broadcast_timeout: float = 5.0
    leave_propagate_delay: float = 3.0
    """How long a leaving member waits for its leave to propagate."""

    event_buffer: int = 512
    query_buffer: int = 512
    """Sizes of the buffers that deduplicate user events and queries."""

    user_event_size_limit: int = 512
    query_size_limit: int = 1024
    query_response_size_limit: int = 1024
    query_timeout_mult: int = 16
    """The default query timeout is gossip_interval x this x ceil(log10(members + 1))."""

    queue_depth: int = 4096
    """Events and queries that wait to be sent; beyond it the oldest are dropped."""

    coordinates: bool = True
    """Whether to estimate round trip times."""

    def __post_init__(self) -> None:
        if self.probe_timeout > self.probe_interval:
            message = (
                f"probe_timeout ({self.probe_timeout}) must not exceed "
                f"probe_interval ({self.probe_interval})"
            )
            raise ValueError(message)


def lan() -> PoolConfig:
    """The profile for the agents of one datacenter."""
    return PoolConfig()


def wan() -> PoolConfig:
    """The profile for the servers of all datacenters."""
    return PoolConfig(
        probe_interval=5.0,
        probe_timeout=3.0,
        suspicion_mult=6,
        gossip_interval=0.5,
        gossip_to_the_dead_time=60.0,
        push_pull_interval=60.0,
        stream_timeout=30.0,
    )


def dev() -> PoolConfig:
    """The profile for a single machine, with short intervals."""
    return PoolConfig(probe_interval=0.1, probe_timeout=0.1, gossip_interval=0.1, suspicion_mult=3)

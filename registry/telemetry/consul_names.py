"""Consul's metrics, each defined by the native series that it is computed from.

Source: names, types, units and labels as scraped from Consul 1.8.7; newer ones from Consul's
telemetry reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple


class Alias(NamedTuple):
    """One of Consul's metrics: the sum of the matching series, or for a gauge the highest."""

    name: str
    """Without the prefix."""
    source: str
    """The native metric, whose type the alias has. Seconds in a histogram become milliseconds."""
    where: Mapping[str, tuple[str, ...]] = {}
    """The values that a series must have in these labels."""
    label: Literal["", "node", "datacenter"] = ""
    """A label that Consul fills in from the agent's configuration."""
    keeps: tuple[str, ...] = ()
    """Labels of the source that the alias has too."""
    is_lowest: bool = False
    """Whether a gauge takes the lowest series instead."""

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether the source's series with these ``labels`` is a part of it."""
        return all(labels.get(label) in values for label, values in self.where.items())


def _by(label: str, source: str, names: Mapping[str, str]) -> list[Alias]:
    """An alias for each of ``names``, of the series that have one of its words in ``label``."""
    return [Alias(name, source, {label: tuple(words.split())}) for name, words in names.items()]


ALIASES: Final = (
    Alias(
        "agent.tls.cert.expiry", "lictor_agent_credential_lifetime_seconds",
        {"credential": ("cert_file", "host_certificate", "auto_encrypt")}, is_lowest=True,
    ),
    Alias("autopilot.failure_tolerance", "lictor_autopilot_failure_tolerance"),
    Alias("autopilot.healthy", "lictor_autopilot_healthy"),
    Alias("server.isLeader", "lictor_raft_is_leader"),
    Alias("raft.applied_index", "lictor_raft_applied_index"),
    Alias("raft.last_index", "lictor_raft_last_index"),
    Alias("raft.apply", "lictor_raft_proposals_total"),
    Alias("raft.commitTime", "lictor_raft_commit_seconds"),
    Alias("raft.leader.dispatchLog", "lictor_raft_write_seconds"),
    Alias("raft.leader.lastContact", "lictor_raft_follower_contact_seconds"),
    Alias("raft.state.candidate", "lictor_raft_elections_total"),
    Alias("raft.state.leader", "lictor_raft_leadership_changes_total", {"change": ("gained",)}),
    *_by("kind", "lictor_registry_write_seconds", {
        "kvs.apply": "kv",
        "txn.apply": "txn",
        "catalog.register": "register",
        "catalog.deregister": "deregister",
        "session.apply": "session",
        "prepared-query.apply": "query",
        "intention.apply": "intention",
        "config_entry.apply": "entry-set",
        "config_entry.delete": "entry-delete",
        "acl.apply": "token-set token-delete policy-set policy-delete acl-other",
        "acl.token.upsert": "token-set",
        "acl.token.delete": "token-delete",
        "acl.policy.upsert": "policy-set",
        "acl.policy.delete": "policy-delete",
    }),
    Alias("acl.ResolveToken", "lictor_registry_token_resolution_seconds"),
    *(
        Alias(f"state.{kind}", "lictor_registry_records", {"kind": (kind,)}, "datacenter")
        for kind in ("nodes", "services", "service_instances", "kv_entries")
    ),
    Alias("session_ttl.active", "lictor_registry_session_leases"),
    Alias("cache.entries_count", "lictor_registry_cache_entries"),
    Alias("rpc.queries_blocking", "lictor_registry_watches"),
    Alias("rpc.rate_limit.exceeded", "lictor_rpc_rate_limit_exceeded_total", keeps=("op", "mode")),
    Alias("dns.domain_query", "lictor_dns_query_seconds", {"kind": ("domain",)}, "node"),
    Alias("dns.ptr_query", "lictor_dns_query_seconds", {"kind": ("ptr",)}, "node"),
    Alias("dns.stale_queries", "lictor_dns_stale_total"),
    Alias("serf.member.flap", "lictor_membership_flaps_total"),
    *_by("change", "lictor_membership_changes_total", {
        "serf.member.join": "member-join",
        "serf.member.left": "member-leave",
        "serf.member.failed": "member-failed",
        "serf.member.update": "member-update",
    }),
    *_by("kind", "lictor_membership_protocol_events_total", {
        "serf.events": "user-event",
        "memberlist.msg.alive": "alive",
        "memberlist.msg.suspect": "suspect",
        "memberlist.msg.dead": "dead",
        "memberlist.degraded.probe": "degraded-probe",
        "memberlist.degraded.timeout": "degraded-timeout",
        "memberlist.tcp.accept": "tcp-accept",
        "memberlist.tcp.connect": "tcp-connect",
    }),
    *_by("kind", "lictor_membership_protocol_seconds", {
        "memberlist.gossip": "gossip",
        "memberlist.probeNode": "probe",
        "memberlist.pushPullNode": "push-pull",
        "serf.coordinate.adjustment-ms": "coordinate-adjustment",
    }),
    *_by("direction", "lictor_membership_message_bytes", {
        "serf.msgs.received": "in", "serf.msgs.sent": "out",
    }),
    *_by("queue", "lictor_membership_queued_messages", {
        "serf.queue.Intent": "intent", "serf.queue.Event": "event", "serf.queue.Query": "query",
    }),
    *_by("direction", "lictor_membership_bytes_total", {
        "memberlist.udp.received": "in", "memberlist.udp.sent": "out",
    }),
    Alias("memberlist.tcp.sent", "lictor_membership_stream_sent_bytes_total"),
    Alias("memberlist.health.score", "lictor_membership_health_score_ratio"),
    Alias("mesh.active-root-ca.expiry", "lictor_connect_root_lifetime_seconds"),
    Alias("mesh.active-signing-ca.expiry", "lictor_connect_intermediate_lifetime_seconds"),
    Alias("xds.server.streams", "lictor_xds_streams"),
    *(
        Alias(f"leader.replication.{kind}.{gauge}", source, {"stream": (stream,)})
        for gauge, source in (
            ("status", "lictor_replication_healthy"), ("index", "lictor_replication_index"),
        )
        for kind, stream in (
            ("acl-policies", "acl"), ("acl-roles", "acl"), ("acl-tokens", "tokens"),
            ("config-entries", "mesh"),
        )
    ),
)  # fmt: skip

JSON_COUNTERS: Final = {
    "dns.domain_query": ("lictor_dns_fast_lane_hits_total", "lictor_dns_replies_total")
}
"""Timers that were released as counters of the JSON format, and so are still among those too."""

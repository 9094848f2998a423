"""The member entry and statistics of ``/v1/agent/self``."""

from __future__ import annotations

import platform
import sys
from typing import TYPE_CHECKING

from lictor.registry.membership.events import Member
from lictor.registry.model.server_tags import is_own_tag

from .responses import AgentMember

if TYPE_CHECKING:
    from lictor.raft.node.node import Node


def member(found: Member) -> AgentMember:
    """The API representation of a member."""
    return AgentMember(
        name=found.name,
        addr=found.address,
        port=found.port,
        tags={name: text for name, text in found.tags.items() if not is_own_tag(name)},
        status=int(found.status),
        protocol_min=found.protocol_min,
        protocol_max=found.protocol_max,
        protocol_cur=found.protocol_cur,
        delegate_min=found.delegate_min,
        delegate_max=found.delegate_max,
        delegate_cur=found.delegate_cur,
    )


def raft_stats(node: Node) -> dict[str, str]:
    """The ``raft`` section: log indexes and the configuration."""
    configuration = node.configuration
    others = [each for each in configuration.all_voters if each != node.node_id]
    servers = " ".join(
        f"{{Suffrage:{'Voter' if each in configuration.all_voters else 'Nonvoter'}"
        f" ID:{configuration.name(each) or f'{each:x}'}"
        f" Address:{configuration.address(each) or ''}}}"
        for each in configuration.members
    )
    return {
        "applied_index": str(node.applied_index),
        "commit_index": str(node.commit_index),
        "fsm_pending": "0",
        "last_contact": "0" if node.is_leader else f"{node.last_contact() * 1000:.0f}ms",
        "last_log_index": str(node.last_index),
        "last_log_term": str(node.last_term),
        "last_snapshot_index": str(node.snapshot_index),
        "last_snapshot_term": str(node.snapshot_term),
        "latest_configuration": f"[{servers}]",
        "latest_configuration_index": "0",
        "num_peers": str(len(others)),
        "protocol_version": "3",
        "protocol_version_max": "3",
        "protocol_version_min": "0",
        "snapshot_version_max": "1",
        "snapshot_version_min": "0",
        "state": node.role.capitalize(),
        "term": str(node.term),
    }


def runtime_stats(*, tasks: int, cpus: int) -> dict[str, str]:
    """The ``runtime`` section. ``goroutines`` counts the loop's tasks."""
    return {
        "arch": {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine()),
        "cpu_count": str(cpus),
        "goroutines": str(tasks),
        "max_procs": str(cpus),
        "os": sys.platform,
        "version": f"python{platform.python_version()}",
    }


def serf_stats(members: int) -> dict[str, str]:
    """A gossip section."""
    return {
        "coordinate_resets": "0",
        "encrypted": "false",
        "event_queue": "0",
        "event_time": "1",
        "failed": "0",
        "health_score": "0",
        "intent_queue": "0",
        "left": "0",
        "member_time": "1",
        "members": str(members),
        "query_queue": "0",
        "query_time": "1",
    }

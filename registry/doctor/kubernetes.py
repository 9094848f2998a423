"""The checks of Kubernetes syncs, from their keys and their instances."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from lictor.plurals import counted
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.model import sync_status as sync
from lictor.registry.model.records import CheckServiceNode

from .facts import Facts, Finding, Unknown, each_known, error, is_healthy, known, warning

TAKEOVER: Final = 30.0
"""Seconds in which a waiting copy would have taken over."""


class _Sync(NamedTuple):
    node: str
    cluster: str
    status: sync.SyncStatus | None
    is_working: bool
    instances: list[CheckServiceNode]


def stopped_syncs(facts: Facts) -> Iterator[Finding]:
    """Every Kubernetes cluster in the catalog is being synced."""
    for node, cluster, status, is_working, instances in each_known(_syncs(facts)):
        is_one_way = status is not None and status.flags.get("to-consul") == "false"
        if is_working or not (instances or is_one_way):
            continue
        cause, is_recent = "It is not being synced, and its sync left no time", False
        if status is not None:
            since = status.stopped_at or facts.now
            cause = f"It has not been synced since {rfc3339(since)}"
            is_recent = facts.now - since < TAKEOVER
        removal = f"delete the keys below {sync.prefix_of(node, cluster)}"
        if instances:
            passing = sum(map(is_healthy, instances))
            total = counted(len(instances), "instance")
            cause += f"; traffic still goes to {passing} of its {total} on {node}"
            removal = f"deregister the node {node}"
        yield (warning if is_recent or not instances else error)(
            f"Kubernetes cluster {cluster}",
            f"{cause}.",
            "Start `lictor sync kubernetes`, or read its log and /ready. If the cluster is gone, "
            f"{removal}.",
        )


def unsynced_services(facts: Facts) -> Iterator[Finding]:
    """No Kubernetes Service is refused, or shares a name without consent."""
    for each in each_known(_syncs(facts)):
        for service, reason in each.status.problems if each.status and each.is_working else ():
            yield warning(
                f"{service} in Kubernetes cluster {each.cluster}",
                f"The sync reports that {reason}.",
                "Change the Service, or allow it with the sync's -allow-shared-name or ACL policy.",
            )


def _syncs(facts: Facts) -> Iterator[_Sync | Unknown]:
    instances: dict[tuple[str, str], list[CheckServiceNode]] = defaultdict(list)
    for each in known(facts.instances):
        if cluster := (each.service.meta or {}).get(sync.CLUSTER_KEY):
            instances[each.node.name.lower(), cluster].append(each)
    if not instances and isinstance(facts.sync_keys, Unknown):
        return
    keys = {entry.key: entry for entry in known(facts.sync_keys)}
    for key in keys:
        match key.removeprefix(sync.PREFIX).split("/"):
            case [node, cluster, sync.STATUS_KEY]:
                instances.setdefault((node, cluster), [])
            case _:
                continue
    for (node, cluster), own in sorted(instances.items()):
        prefix = sync.prefix_of(node, cluster)
        if not facts.authorizer.allows("key", prefix + sync.LOCK_KEY, "read"):
            yield Unknown(f"the token lacks key:read on {sync.PREFIX}")
            continue
        entry, lock = keys.get(prefix + sync.STATUS_KEY), keys.get(prefix + sync.LOCK_KEY)
        status = sync.decode_status(entry.value) if entry else None
        yield _Sync(
            node, cluster, status, sync.is_working(status, lock.session if lock else ""), own
        )

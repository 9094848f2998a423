"""The checks of what runs on Kubernetes: the syncs, the servers, and the proxies of pods."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final, NamedTuple

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import POD_MESH_SERVICE
from lictor.plurals import counted
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.limits.budget import metered
from lictor.registry.model import sync_status as sync
from lictor.registry.model.records import CheckServiceNode
from lictor.shell import command_line

from .cluster import first_names
from .facts import Facts, Finding, Unknown, each_known, error, is_healthy, known, warning

TAKEOVER: Final = 30.0
"""Seconds in which a waiting copy would have taken over."""
KUBERNETES_NODE: Final = "kubernetes-node"
"""The key in a server's node metadata that names the Kubernetes node of its pod."""
PROXY_LOG: Final = "`kubectl -n lictor logs POD -c proxy` for the lictor-proxy pod of its node"
"""How to read what the proxy of a pod has logged."""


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


def servers_on_one_node(facts: Facts) -> Iterator[Finding]:
    """No Kubernetes node runs so many servers that its loss would end the quorum."""
    voters = {server.name for server in known(facts.servers) if server.voter}
    if len(voters) < 3:
        return  # the loss of any server ends the quorum
    by_node: dict[str, set[str]] = defaultdict(set)
    for node in (instance.node for instance in metered(known(facts.instances))):
        if node.name in voters and (place := (node.meta or {}).get(KUBERNETES_NODE)):
            by_node[place].add(node.name)
    quorum = len(voters) // 2 + 1
    for place, servers in sorted(by_node.items()):
        if (left := len(voters - servers)) < quorum:
            delete = command_line("kubectl -n lictor delete pod {}", max(servers))
            yield warning(
                f"Kubernetes node {place}",
                f"it runs the servers {first_names(sorted(servers))}, so its loss would leave "
                f"{left} of {len(voters)} voters, and a quorum needs {quorum}",
                "Once another node is free and all servers are healthy, move one server with "
                f"`{delete}`. That works only if its volume can follow it to that node.",
            )


def pod_meshes(facts: Facts) -> Iterator[Finding]:
    """The DaemonSet lictor-proxy reports from each node, and has no problem with a pod."""
    for instance in metered(known(facts.instances)):
        if instance.service.name != POD_MESH_SERVICE:
            continue
        node = instance.node.name
        for check in (each for each in instance.checks if each.check_id == instance.service.id):
            if check.status == "critical":
                yield _silent_node(node)
            elif check.status == "warning":
                for line in metered(check.notes.splitlines()):
                    subject, _, reason = line.partition(": ")
                    finding = error if Gap.parse(line) else warning
                    yield finding(f"{subject} on {node}", reason, "See docs/reference/pods.md.")


def _silent_node(node: str) -> Finding:
    return warning(
        node,
        "its pod of the DaemonSet lictor-proxy does not report, so new pods of the mesh may not "
        "start there, and calls of its pods may fail",
        "Find that pod with `kubectl -n lictor get pods -o wide`. Read "
        "`kubectl -n lictor logs POD -c sync`, and the same with `-c proxy` and `-c probes`.",
    )

"""The checks of what runs in pods: the servers, and the DaemonSet that serves the mesh's pods."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.connect.intentions.gaps import Gap
from lictor.connect.records import POD_MESH_SERVICE
from lictor.registry.limits.budget import metered
from lictor.shell import command_line

from .cluster import first_names
from .facts import Facts, Finding, error, known, warning

KUBERNETES_NODE: Final = "kubernetes-node"
"""The key in a server's node metadata that names the Kubernetes node of its pod."""
PROXY_LOG: Final = "`kubectl -n lictor logs POD -c proxy` for the lictor-proxy pod of its node"
"""How to read what the proxy of a pod has logged."""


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
    find = command_line("kubectl -n lictor get pods --field-selector spec.nodeName={}", node)
    return warning(
        node,
        "its pod of the DaemonSet lictor-proxy does not report, so new pods of the mesh may not "
        "start there, and calls of its pods may fail",
        f"Find that pod with `{find}`. Read `kubectl -n lictor logs POD -c sync`, and the same "
        "with `-c proxy` and `-c probes`.",
    )

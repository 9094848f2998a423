"""The check of external nodes, whose health checks are stored in the catalog but have no agent."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.model.records import CheckDefinition, CheckServiceNode

from .facts import Facts, Finding, Skipped, is_healthy, known, require_all_nodes, warning

MONITOR: Final = "consul-esm"
EXTERNAL_KEY: Final = "external-node"
"""By default, the monitor takes the nodes whose metadata has ``true`` under this key."""

MAX_NAMED: Final = 3
"""Checks that one finding names."""


def unmonitored_checks(facts: Facts) -> Iterator[Finding]:
    """The health checks of external services have a monitor."""
    instances = known(facts.instances)
    has_monitor = any(_is_monitor(each) and is_healthy(each) for each in metered(instances))
    by_node: dict[str, set[str]] = defaultdict(set)
    for instance in metered(instances):
        if has_monitor and (instance.node.meta or {}).get(EXTERNAL_KEY) == "true":
            continue
        for check in instance.checks:
            if _is_probe(check.definition):
                by_node[instance.node.name].add(check.check_id)
    if by_node and not has_monitor:
        require_all_nodes(facts)
        if not facts.authorizer.allows_all("service", "", "read"):
            raise Skipped(f"the token cannot read all services, so {MONITOR} may be hidden")
    for node, checks in sorted(by_node.items()):
        names = ", ".join(sorted(checks)[:MAX_NAMED])
        if len(checks) > MAX_NAMED:
            names += f" and {len(checks) - MAX_NAMED} more"
        reason = f"the node is not marked for {MONITOR}" if has_monitor else f"no {MONITOR} runs"
        yield warning(
            node,
            f"the status of {names} is not updated: agents do not run checks that are "
            f"registered in the catalog, and {reason}",
            f"Run {MONITOR} and give the node the metadata {EXTERNAL_KEY}=true, or register the "
            "service and its check with an agent.",
        )


def _is_monitor(instance: CheckServiceNode) -> bool:
    """The metadata identifies a monitor whose service was renamed."""
    return MONITOR in (instance.service.name, (instance.service.meta or {}).get("external-source"))


def _is_probe(it: CheckDefinition) -> bool:
    """Whether it has a target. An agent's own checks have no definition in the catalog."""
    return any((it.http, it.tcp, it.udp, it.grpc, it.h2ping, it.script_args, it.os_service))

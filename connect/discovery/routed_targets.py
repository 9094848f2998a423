"""The targets to which a discovery chain sends traffic. Pure."""

from __future__ import annotations

from typing import Final, TypeAlias

from .chain import Chain

DRAIN_GRACE: Final = 5.0
"""Seconds that connections get to end once their target has no traffic. Envoy's drain time."""

TargetKey: TypeAlias = tuple[str, str, str]
"""A service, its subset and its datacenter."""
Routed: TypeAlias = dict[TargetKey, dict[TargetKey, str]]


def routed_targets(chain: Chain, *, is_http: bool) -> Routed:
    """For each target with a weight above 0: the IDs of itself and of its failover targets.

    A connection whose requests are not read takes only the last route.
    """
    start, found = chain.nodes[chain.start_node], {}
    routes = start.routes if is_http else start.routes[-1:]
    for node in [chain.nodes[each.next_node] for each in routes] or [start]:
        for end in [chain.nodes[each.next_node] for each in node.splits if each.weight] or [node]:
            if end.resolver is not None:
                targets = (chain.targets[name] for name in end.resolver.targets)
                ids = {(it.service, it.service_subset, it.datacenter): it.id for it in targets}
                found[next(iter(ids))] = ids
    return found

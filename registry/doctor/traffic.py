"""Checks of what the proxies have counted in the last minute."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.connect.traffic.telemetry import Edge
from lictor.registry.limits.budget import metered

from .facts import Facts, Finding, Skipped, error, known, warning
from .mesh import require_all_proxies
from .outcomes import RuleIndex

MIN_REQUESTS: Final = 3
"""Fewer failures or denials on an edge are no finding."""

NEARLY_ALL: Final = 0.9
"""Not 1, because the two ends of an edge report at different moments."""

NOTABLE: Final = 0.1
"""The share of denied requests from which they are a warning."""


def failing_edges(facts: Facts) -> Iterator[Finding]:
    """Recent calls between services do not all fail."""
    for edge in _edges(facts):
        allowed = edge.requests - edge.denied
        if edge.failures >= max(MIN_REQUESTS, NEARLY_ALL * allowed):
            yield error(
                f"{edge.source} => {edge.destination}",
                f"{edge.failures} of {_recent(edge)} failed",
                "If the service has a healthy instance, check that the application listens at its "
                "sidecar's local_service_port, and read the logs of both.",
            )


def denied_edges(facts: Facts) -> Iterator[Finding]:
    """The permissions of intentions allow the requests that services make."""
    rules = RuleIndex(facts)
    for edge in _edges(facts):
        is_notable = edge.denied >= max(MIN_REQUESTS, NOTABLE * edge.requests)
        # a caller that is denied as a whole is a fault only if it is declared: upstream-denied
        if is_notable and rules.verdict(edge.source, edge.destination).layer == 7:
            yield (error if edge.denied >= NEARLY_ALL * edge.requests else warning)(
                f"{edge.source} => {edge.destination}",
                f"the permissions of its intention denied {edge.denied} of {_recent(edge)}",
                "Compare the intention's permissions and JWT requirements with the paths that the "
                "caller sends, after any rewrite by a route.",
            )


def _recent(edge: Edge) -> str:
    unit = "requests" if edge.protocol == "http" else "connections"
    return f"the {max(edge.requests, edge.denied)} {unit} of the last minute"


def _edges(facts: Facts) -> Iterator[Edge]:
    """Raises Skipped after the last, if some traffic was not counted."""
    traffic = known(facts.traffic)
    yield from metered(traffic.edges)
    if traffic.truncated:
        raise Skipped("there are more edges than the leader keeps")
    require_all_proxies(facts)

"""Endpoints (EDS)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.connect.xds.resource import ENDPOINTS, JSON, Built, Definition

from .base import socket_address

OVERPROVISIONING: Final = 100_000
"""Percent. So high that traffic moves to the next priority only when no endpoint is usable."""
MAX_WEIGHT: Final = 50_000
"""So that the sum of all weights fits 32 bits."""


def assignment(cluster: str, endpoints: Iterable[Endpoint]) -> JSON:
    """The ``ClusterLoadAssignment`` of ``cluster``. Its priorities have no gaps."""
    groups: dict[int, list[JSON]] = {}
    for each in {(one.host, one.port): one for one in endpoints if one.port}.values():
        groups.setdefault(each.priority, []).append(
            {
                "endpoint": {"address": socket_address(each.host, each.port)},
                "load_balancing_weight": min(each.weight, MAX_WEIGHT),
            }
        )
    return {
        "cluster_name": cluster,
        "endpoints": [
            # gRPC ignores a group without a locality or a weight
            {
                "locality": {},
                "load_balancing_weight": 1,
                "priority": at,
                "lb_endpoints": groups[key],
            }
            for at, key in enumerate(sorted(groups))
        ],
        "policy": {"overprovisioning_factor": OVERPROVISIONING},
    }


def endpoints_resource(cluster: str, endpoints: tuple[Endpoint, ...]) -> Built:
    """The EDS resource of ``cluster``."""
    yield Definition(ENDPOINTS, assignment(cluster, endpoints))

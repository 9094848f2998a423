"""Endpoints (EDS)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import compress, groupby
from operator import attrgetter
from typing import Final

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.connect.xds.resource import ENDPOINTS, JSON, Built, Definition
from lictor.runtime.lru import SizedLRU

from .base import socket_address

OVERPROVISIONING: Final = 100_000
"""Percent. So high that traffic moves to the next priority only when no endpoint is usable."""
MAX_WEIGHT: Final = 50_000
"""So that the sum of all weights fits 32 bits."""

_host: Final = attrgetter("host")
_port: Final = attrgetter("port")
_priority: Final = attrgetter("priority")
_is_ip: Final = lru_cache(maxsize=65_536)(is_ip)
_scanned: Final[SizedLRU[tuple[tuple[Endpoint, ...], ...]]] = SizedLRU(200_000)
"""By the identity of a list, which many proxies share: that list, and :func:`with_ip` of it."""


def with_ip(endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    """The ``endpoints`` that EDS can carry: those without a host name for an address."""
    if known := _scanned.get(id(endpoints)):
        return known[1]
    has_ip = list(map(_is_ip, map(_host, endpoints)))
    found = endpoints if all(has_ip) else tuple(compress(endpoints, has_ip))
    if len(endpoints) > 100:
        _scanned.put(id(endpoints), (endpoints, found), len(endpoints))
    return found


def by_priority[T](endpoints: Sequence[T]) -> list[list[T]]:
    """``endpoints`` in groups of ascending priority; of those with one address, only the last.

    They need a ``host``, a ``port`` and a ``priority``. No Python code runs for each.
    """
    ports = list(map(_port, endpoints))
    addressed = zip(zip(map(_host, endpoints), ports, strict=True), endpoints, strict=True)
    unique = dict(compress(addressed, ports)).values()
    return [list(group) for _, group in groupby(sorted(unique, key=_priority), _priority)]


def lb_endpoint(endpoint: Endpoint) -> JSON:
    """The ``LbEndpoint`` of ``endpoint``."""
    return {
        "endpoint": {"address": socket_address(endpoint.host, endpoint.port)},
        "load_balancing_weight": min(endpoint.weight, MAX_WEIGHT),
    }


def grouped(cluster: str, groups: Iterable[object]) -> JSON:
    """The ``ClusterLoadAssignment`` of ``cluster`` with the ``lb_endpoints`` of each priority."""
    return {
        "cluster_name": cluster,
        "endpoints": [
            # gRPC ignores a group without a locality or a weight
            {"locality": {}, "load_balancing_weight": 1, "priority": at, "lb_endpoints": group}
            for at, group in enumerate(groups)
        ],
        "policy": {"overprovisioning_factor": OVERPROVISIONING},
    }


def assignment(cluster: str, endpoints: Sequence[Endpoint]) -> JSON:
    """The ``ClusterLoadAssignment`` of ``cluster``. Its priorities have no gaps."""
    return grouped(cluster, (list(map(lb_endpoint, group)) for group in by_priority(endpoints)))


def endpoints_resource(cluster: str, endpoints: tuple[Endpoint, ...]) -> Built:
    """The EDS resource of ``cluster``."""
    yield Definition(ENDPOINTS, {"cluster_name": cluster}, endpoints=endpoints)

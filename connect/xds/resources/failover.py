"""Retries that reach a resolver's failover targets while a stopped instance is still listed.

The aggregate cluster of :mod:`.clusters` sends every attempt to the first target with an endpoint.
HTTP routes therefore use a composite cluster, which picks a member by the number of the attempt.
A TCP proxy cannot use one, so it retries until outlier detection has ejected the instance.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.chain import Node
from lictor.connect.proxy.policy.retries import MAX_RETRIES
from lictor.connect.proxycfg.snapshot import ATTEMPTS, Upstream
from lictor.connect.xds.resource import CLUSTER, JSON, Built, Definition, Part

from . import clusters
from .base import HTTP_PROTOCOLS, extension

PREFIX: Final = "retry~"
"""Before the name of an aggregate cluster: the one that routes use in its place."""
UNTIL_EJECTED: Final[JSON] = {
    "max_connect_attempts": 10,  # five for the ejection, the others while it reaches the worker
    "backoff_options": {"base_interval": "0.025s", "max_interval": "0.1s"},
}


def connect_retries(upstream: Upstream) -> JSON:
    """The members of a TCP proxy to ``upstream``."""
    return UNTIL_EJECTED if len(upstream.order) > 1 else {}


def route_cluster(upstream: Upstream, node: Node | None) -> str:
    """The cluster for the requests to a resolver node."""
    name = clusters.resolver_cluster(upstream, node)
    fails_over = node is not None and node.resolver is not None and len(node.resolver.targets) > 1
    return PREFIX + name if fails_over else name


def parts(upstream: Upstream) -> Iterator[Part]:
    """The parts for the clusters that only :func:`route_cluster` names."""
    for node in clusters.resolvers(upstream) if upstream.protocol in HTTP_PROTOCOLS else ():
        if node.resolver and len(targets := node.resolver.targets) > 1:
            name = route_cluster(upstream, node)
            members = [clusters.cluster_name(upstream, each) for each in targets]
            retries = clusters.aggregate_retries(upstream)
            arguments = (name, members, _preferred(upstream, targets), retries)
            yield Part(f"clusters {name}", _retry_clusters, arguments)


def _preferred(upstream: Upstream, targets: tuple[str, ...]) -> list[int]:
    """Which of ``targets`` the first attempts prefer: each gets one for every endpoint."""
    preferred: list[int] = []
    for cluster in upstream.within_reach(targets):
        first = targets.index(cluster.name) if preferred else 0
        preferred += [first] * min(len(cluster.endpoints), ATTEMPTS)
    return preferred


def _retry_clusters(name: str, members: list[str], preferred: list[int], retries: JSON) -> Built:
    """The composite cluster, and for it an aggregate cluster that begins with each member."""
    # these names sort before the composite's, so Envoy has the clusters first
    names = [name.replace("~", f"-{first}~", 1) for first in range(len(members))]
    for first, each in enumerate(names):
        yield Definition(
            CLUSTER, clusters.aggregate_cluster(each, members[first:] + members[:first])
        )
    attempts = preferred + [0] * (1 + MAX_RETRIES - len(preferred))
    composite = extension(
        "envoy.clusters.composite",
        "clusters.composite.v3.ClusterConfig",
        clusters=[{"name": names[first]} for first in attempts],
    )
    plain = clusters.aggregate_cluster(name, members) | retries  # for an older Envoy
    yield Definition(CLUSTER, plain | {"cluster_type": composite}, plain)

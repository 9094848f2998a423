"""The containers that a transparent proxy's application calls by their own addresses. Pure.

The catalog cannot tell these: a container has an address in each of its networks, and the networks
of two hosts have the same addresses.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field, json
from msgspec.structs import replace

from .agent_api import AgentFailure
from .snapshot import Address, Cluster, Upstream

NEIGHBORS: Final = "lictor_neighbors_json"
"""The key in a registration's ``Config``. The built-in proxy spares the catalog these writes."""


class Neighbors(Struct, frozen=True):
    """What one proxy can reach in its own networks."""

    services: dict[str, tuple[Address, ...]] = field(default_factory=dict)
    """Each is an upstream even if intentions deny it, so that a denied call is seen."""
    sidecars: dict[str, Address] = field(default_factory=dict)
    """By proxy ID."""

    @classmethod
    def parse(cls, text: str) -> Neighbors:
        """The value of :data:`NEIGHBORS`. Raises AgentFailure."""
        try:
            return json.decode(text, type=cls)
        except ValueError as error:
            raise AgentFailure(f"{NEIGHBORS} is invalid: {error}") from error

    def applied(self, upstream: Upstream) -> Upstream:
        """``upstream`` with these addresses."""
        if not self.services:
            return upstream
        clusters = {name: self._near(each) for name, each in upstream.clusters.items()}
        addresses = self.services.get(upstream.name, ())
        return replace(upstream, neighbor_addresses=addresses, clusters=clusters)

    def _near(self, cluster: Cluster) -> Cluster:
        endpoints = (
            replace(each, host=at.host, port=at.port)
            if (at := self.sidecars.get(each.service_id))
            else each
            for each in cluster.endpoints
        )
        return replace(cluster, endpoints=tuple(sorted(endpoints, key=lambda each: each.key)))

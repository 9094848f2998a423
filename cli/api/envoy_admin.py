"""Reads upstreams, certificates and endpoint health from Envoy's admin API."""

from __future__ import annotations

import http.client
from collections.abc import Iterator
from contextlib import closing
from typing import Any, Final, NamedTuple

import msgspec

from lictor.process.errors import Failure

TIMEOUT: Final = 10.0
"""Seconds."""


class Upstream(NamedTuple):
    """A listener of an upstream, or one destination of the transparent listener."""

    envoy_id: str
    """Empty for a transparent destination."""
    addresses: list[str]
    clusters: list[str]


class EnvoyAdmin:
    """One Envoy. Every method raises :class:`Failure` if it does not answer as Envoy does."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint.removeprefix("http://").rstrip("/")

    def get(self, path: str) -> dict[str, Any]:
        """The JSON object at ``path``."""
        try:
            with closing(http.client.HTTPConnection(self._endpoint, timeout=TIMEOUT)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                if response.status != 200:
                    raise ValueError(f"status {response.status} for {path}")
                return msgspec.json.decode(response.read(), type=dict[str, Any])
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise Failure(
                f"Error reading Envoy's admin API at {self._endpoint}: {error}"
            ) from error

    def upstreams(self) -> list[Upstream]:
        """The destinations of the outbound listeners."""
        dump = self.get("/config_dump")
        routes = {each.get("name"): each for each in values_of(dump, "route_config")}
        found = []
        for state in values_of(dump, "active_state"):
            listener = state.get("listener", {})
            if listener.get("traffic_direction") != "OUTBOUND":
                continue
            name = listener.get("name", "").partition(":")[0]
            for chain in listener.get("filter_chains", ()):
                routed = [routes.get(each) for each in values_of(chain, "route_config_name")]
                clusters = list(dict.fromkeys(_clusters([chain, routed])))
                if name != "outbound_listener":
                    found.append(Upstream(name, [], clusters))
                elif addresses := list(
                    values_of(chain.get("filter_chain_match"), "address_prefix")
                ):
                    found.append(Upstream("", addresses, clusters))
        return found

    def endpoints(self) -> dict[str, tuple[int, int]]:
        """Each cluster's healthy and total endpoints; an aggregate has those of its members."""
        counts = {}
        for cluster in self.get("/clusters?format=json").get("cluster_statuses", ()):
            states = [host.get("health_status", {}) for host in cluster.get("host_statuses", ())]
            counts[cluster.get("name")] = sum(map(_is_healthy, states)), len(states)
        for cluster in values_of(
            self.get("/config_dump?resource=dynamic_active_clusters"), "cluster"
        ):
            if not isinstance(cluster, dict):
                continue
            members = cluster.get("cluster_type", {}).get("typed_config", {}).get("clusters", ())
            if found := [counts[name] for name in members if name in counts]:
                counts[cluster["name"]] = sum(it[0] for it in found), sum(it[1] for it in found)
        return counts

    def counter(self, suffix: str) -> int:
        """The sum of the statistics whose names end in ``suffix``."""
        found = self.get(f"/stats?format=json&filter={suffix}").get("stats", ())
        return sum(it.get("value", 0) for it in found if it.get("name", "").endswith(suffix))


def values_of(document: Any, key: str) -> Iterator[Any]:
    """The values of ``key`` at any depth of a JSON ``document``."""
    if isinstance(document, dict):
        for name, value in document.items():
            yield from [value] if name == key else values_of(value, key)
    elif isinstance(document, list):
        for value in document:
            yield from values_of(value, key)


def _clusters(document: Any) -> Iterator[str]:
    yield from (name for name in values_of(document, "cluster") if isinstance(name, str))
    for weighted in values_of(document, "weighted_clusters"):
        yield from (each["name"] for each in weighted.get("clusters", ()))


def _is_healthy(state: dict[str, Any]) -> bool:
    has_failed = any(value for name, value in state.items() if name.startswith("failed_"))
    return not has_failed and state.get("eds_health_status", "HEALTHY") in ("HEALTHY", "UNKNOWN")

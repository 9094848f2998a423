"""What the access logs of one Envoy feed, and the configuration needed to read them. Sans-IO."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from lictor.connect.intentions.allow_label import DECLARED_PORT
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxycfg.snapshot import Policy, Upstream
from lictor.connect.traffic.paths import PathCounters
from lictor.connect.traffic.tap import TapBuffer
from lictor.connect.traffic.telemetry import MAX_NAME
from lictor.connect.xds.resource import Part
from lictor.connect.xds.resources import authorization, clusters, failover, neighbors
from lictor.connect.xds.versions import Feature

from .counters import Counters, Target
from .failing_ports import FailingPorts
from .target_drain import TargetDrainer

MAX_FORMER_CLUSTERS: Final = 256
"""Removed clusters that stay known, since a request can outlast its cluster."""


class Observer:
    """Shared by the access log streams of one proxy."""

    def __init__(self, *, now: Callable[[], float] = float) -> None:
        self.counters = Counters()
        self.paths = PathCounters()
        self.ports = FailingPorts(now)
        self.tap = TapBuffer()
        self.drainer = TargetDrainer()
        self.service = ""
        """The proxy's own; the source of its outbound traffic."""
        self.is_gateway = False
        self.is_enabled = True
        """Whether the proxy's configuration lets it send access logs."""
        self.connects_early = False
        """Whether Envoy logs the start of a TCP connection before it knows the caller."""
        self.targets: dict[str, Target] = {}
        """By the name of the cluster. Those of removed clusters come first, oldest first."""
        self._upstreams: list[Upstream] = []
        self._policies: dict[str, Policy] = {}
        self._filters: dict[str, RBACFilter] = {}

    def follow(self, kind: str, service: str, parts: Sequence[Part]) -> None:
        """Take the clusters and the intentions from the proxy's newest ``parts``."""
        self.service, self.is_gateway = service[:MAX_NAME], kind != "connect-proxy"
        outbound = list(clusters.upstreams_in(parts))
        inbound = list(authorization.policies_in(parts))
        contexts = [each[0] for each in outbound] + [each[0] for each in inbound]
        self.is_enabled = all(each.client.reports_traffic for each in contexts)
        self.connects_early = any(it.client.version < Feature.CONNECT_MODE for it in contexts)
        self._policies, self._filters = {name: policy for _, name, policy in inbound}, {}
        self.ports.containers = neighbors.containers_in(parts)
        if (upstreams := [each for _, each in outbound]) != self._upstreams:
            current = {name: target for each in upstreams for name, target in _targets(each)}
            former = [each for each in self.targets.items() if each[0] not in current]
            self._upstreams, self.targets = upstreams, dict(former[-MAX_FORMER_CLUSTERS:]) | current

    def note_loss(self, direction: str) -> None:
        """Note that an unknown number of entries of ``direction`` will never be read."""
        self.counters.truncated |= direction != "inbound"
        if self.is_gateway or direction in self.tap.directions:
            self.tap.note_loss()

    def label_refusal(self, source: str, service: str, port: int = DECLARED_PORT) -> str:
        """Why the label ``lictor.allow`` denies ``source`` at ``port``; empty if it does not."""
        policy = self._policies.get(service)
        return policy.allow_list.refusal(source, port) if policy and policy.allow_list else ""

    def intention(
        self, source: str, service: str, port: int = DECLARED_PORT, *, allowed: bool
    ) -> str:
        """The rule that decides for ``source``; empty if it cannot have given that verdict.

        Envoy does not log the rule, and the intentions may have changed since the request.
        """
        if service not in self._policies:
            return ""
        if service not in self._filters:
            self._filters[service] = RBACFilter(self._policies[service], service)
        found = self._filters[service].admit(source, port)
        if found.is_by_label:
            return "" if allowed else found.summary
        if found.verdict is None or not (found.verdict.blind or found.allowed == allowed):
            return ""
        return replace(found, allowed=allowed).summary


def _targets(upstream: Upstream) -> Iterator[tuple[str, Target]]:
    """The target of each cluster of ``upstream``. A failover's is its first."""

    def target(name: str) -> Target:
        if upstream.chain is None:
            service = upstream.name if upstream.kind == "service" else ""
            return service[:MAX_NAME], "", upstream.datacenter[:MAX_NAME]
        one = upstream.chain.targets[name]
        return one.service[:MAX_NAME], one.service_subset[:MAX_NAME], one.datacenter[:MAX_NAME]

    for name in upstream.clusters:
        yield clusters.cluster_name(upstream, name), target(name)
    for node in clusters.resolvers(upstream) if upstream.clusters else ():
        if node.resolver is not None:
            yield clusters.resolver_cluster(upstream, node), target(node.resolver.target)
            yield failover.route_cluster(upstream, node), target(node.resolver.target)

"""The discovery chain: how traffic for a service is routed, split and resolved.

A graph of at most one router, flattened splitters, and resolvers, each with one target and its
failovers. Redirects leave no node. ``compiler.py`` builds it from config entries for proxies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from lictor.connect.records import GoDuration, MeshGateway, Record

from .config_entries import EnvoyExtension
from .traffic_entries import (
    FailoverPolicy,
    HeaderModifiers,
    LoadBalancer,
    PrioritizeByLocality,
    Route,
    Split,
    Subset,
)

NAMESPACE: Final = "default"


class Overrides(Record, frozen=True, kw_only=True):
    """Settings that the caller overrides when it requests a chain."""

    protocol: str = ""
    connect_timeout: str = ""
    connect_timeout_ns: int = 0
    """The same in nanoseconds, for the customization hash."""
    mesh_gateway: str = ""


class Target(Record, frozen=True, kw_only=True):
    """A subset of one service's instances in one datacenter."""

    id: str
    """The target's key in ``Targets``."""
    service: str
    """The service whose instances are called."""
    service_subset: str = ""
    """The name of the subset; absent for all instances."""
    namespace: str
    """The namespace, normally ``default``."""
    datacenter: str
    """The datacenter of the instances."""
    mesh_gateway: MeshGateway
    """How that datacenter is reached."""
    subset: Subset
    """The filter that selects the instances."""
    external: bool = False
    """Whether the service has an ``ExternalSNI``."""
    sni: str
    """The TLS server name that callers send."""
    name: str
    """The Envoy cluster name."""
    prioritize_by_locality: PrioritizeByLocality | None = None
    """Whether callers prefer nearby instances."""
    connect_timeout: GoDuration = GoDuration("")
    """The time for a connection attempt. Proxies take that of the resolver node."""


class ChainRoute(Record, frozen=True, kw_only=True):
    """A route and its next node."""

    definition: Route
    """The route as the ``service-router`` has it."""
    next_node: str
    """The key in ``Nodes`` at which matching requests continue."""
    mirror_node: str = ""
    """The resolver node that gets the copies, if the destination has a ``Mirror``."""


class ChainSplit(Record, frozen=True, kw_only=True):
    """A weighted leg of a splitter and its next node."""

    definition: Split | None = None
    """Set only if the split modifies headers."""
    weight: int | float = 0
    """The share of requests, in percent."""
    next_node: str
    """The key in ``Nodes`` at which this share continues."""


class ChainFailover(Record, frozen=True, kw_only=True):
    """Targets to try in order when there is no healthy instance."""

    targets: tuple[str, ...]
    """Keys in ``Targets``, in the order in which they are tried."""
    policy: FailoverPolicy | None = None
    """The failover policy of the resolver or of ``proxy-defaults``."""


class ChainResolver(Record, frozen=True, kw_only=True):
    """A terminal node: a target and its failover."""

    connect_timeout: str
    """The time for a connection attempt, such as ``5s``."""
    request_timeout: str = ""
    """The time for an HTTP response, if the resolver sets one."""
    default: bool = False
    """Whether it is the default, not from a ``service-resolver`` entry."""
    target: str
    """The key in ``Targets`` that gets the traffic."""
    failover: ChainFailover | None = None
    """Where traffic goes while the target has no healthy instance."""

    @property
    def targets(self) -> tuple[str, ...]:
        """The target, then its failover targets in order."""
        return (self.target, *(self.failover.targets if self.failover else ()))


class Node(Record, frozen=True, kw_only=True):
    """A router, splitter or resolver node; ``type`` says which member is set."""

    type: str
    """``router``, ``splitter`` or ``resolver``."""
    name: str
    """The service or target that this step is for."""
    routes: tuple[ChainRoute, ...] = ()
    """A router's routes, in order."""
    splits: tuple[ChainSplit, ...] = ()
    """A splitter's shares."""
    resolver: ChainResolver | None = None
    """A resolver's target and timeouts."""
    load_balancer: LoadBalancer | None = None
    """How an instance is chosen."""


class Chain(Record, frozen=True, kw_only=True):
    """The compiled discovery chain of ``service_name``."""

    service_name: str
    """The service that callers ask for."""
    namespace: str
    """The namespace, normally ``default``."""
    datacenter: str
    """The datacenter that the chain was compiled for."""
    customization_hash: str = ""
    """Identifies the request's overrides; absent if none had an effect."""
    protocol: str
    """The protocol of all services in the chain."""
    start_node: str
    """The key in ``Nodes`` at which traffic enters."""
    nodes: dict[str, Node] = msgspec.field(default_factory=lambda: dict[str, Node]())
    """The routing steps, by key. They are not catalog nodes."""
    targets: dict[str, Target] = msgspec.field(default_factory=lambda: dict[str, Target]())
    """The groups of instances at which traffic can end, by key."""
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    """The extensions in the service's defaults; some of them apply to its callers."""
    default: bool = False
    """Whether no router, splitter or resolver entry shapes the chain."""
    auto_virtual_ips: tuple[str, ...] = msgspec.field(name="AutoVirtualIPs", default=())
    """The virtual IP addresses that the cluster gave the service."""
    manual_virtual_ips: tuple[str, ...] = msgspec.field(name="ManualVirtualIPs", default=())
    """The virtual IP addresses that an operator gave it."""
    service_meta: dict[str, str] | None = None
    """The ``Meta`` of the service's defaults. A rollout can add ``lictor-sticky-splits``."""

    @property
    def is_default(self) -> bool:
        """Whether no config entry affects the service: its only target is itself."""
        node = self.nodes[self.start_node]
        if node.resolver is None or not node.resolver.default:
            return False
        return self.targets[node.resolver.target].service == self.service_name


# -- from a graph to a chain -----------------------------------------------------------------------


def flattened(nodes: Mapping[str, Node], step: Callable[[int], None]) -> dict[str, Node]:
    """``nodes`` with every nested splitter replaced by its legs.

    ``step`` is called for each leg visited and may raise to stop. It gets the number of copied legs
    waiting for the next pass, so that it can refuse before they multiply.
    """
    found = dict(nodes)
    changed = True
    while changed:
        changed = False
        copied = 0
        for key, node in list(found.items()):
            if node.type != "splitter":
                continue
            splits: list[ChainSplit] = []
            for split in node.splits:
                step(copied)
                below = found[split.next_node]
                if below.type != "splitter":
                    splits.append(split)
                    continue
                changed = True
                copied += len(below.splits)
                splits += (_nested(split, inner) for inner in below.splits)
            found[key] = msgspec.structs.replace(
                node, splits=tuple(splits), load_balancer=_hashing(found, splits)
            )
    return found


def heaviest(splits: Iterable[ChainSplit]) -> str:
    """The node that gets the most traffic. Several splits may lead to one."""
    weights: dict[str, float] = {}
    for split in splits:
        weights[split.next_node] = weights.get(split.next_node, 0) + split.weight
    return max(weights, key=weights.__getitem__)


def _hashing(nodes: Mapping[str, Node], splits: Iterable[ChainSplit]) -> LoadBalancer | None:
    """The first hash-based load balancer below: a splitter needs it before a leg is chosen."""
    for split in splits:
        balancer = nodes[split.next_node].load_balancer
        if balancer is not None and balancer.policy in {"ring_hash", "maglev"}:
            return balancer
    return None


def pruned(
    nodes: Mapping[str, Node], targets: Mapping[str, Target], start: str
) -> tuple[dict[str, Node], dict[str, Target]]:
    """The nodes and targets reachable from ``start``, by name."""
    reached: dict[str, None] = {}
    waiting = [start]
    while waiting:
        key = waiting.pop()
        if key in reached:
            continue
        reached[key] = None
        node = nodes[key]
        waiting += [route.next_node for route in node.routes]
        waiting += [route.mirror_node for route in node.routes if route.mirror_node]
        waiting += [split.next_node for split in node.splits]
    used: set[str] = set()
    for key in reached:
        if (resolver := nodes[key].resolver) is not None:
            used.add(resolver.target)
            used.update(resolver.failover.targets if resolver.failover else ())
    return {key: nodes[key] for key in sorted(reached)}, {id_: targets[id_] for id_ in sorted(used)}


def _nested(outer: ChainSplit, inner: ChainSplit) -> ChainSplit:
    """Combine the legs of nested splitters; the inner leg's header modifiers win."""
    weight = _rounded(outer.weight * inner.weight / 100)
    definition = inner.definition or outer.definition
    if inner.definition is not None and outer.definition is not None:
        above, below = outer.definition, inner.definition
        definition = msgspec.structs.replace(
            below,
            request_headers=_both(above.request_headers, below.request_headers),
            response_headers=_both(above.response_headers, below.response_headers),
        )
    return ChainSplit(definition=definition, weight=weight, next_node=inner.next_node)


def _both(above: HeaderModifiers | None, below: HeaderModifiers | None) -> HeaderModifiers | None:
    if above is None or below is None:
        return above or below
    return HeaderModifiers(
        add=above.add | below.add,
        set=above.set | below.set,
        remove=tuple(dict.fromkeys((*above.remove, *below.remove))),
    )


def _rounded(weight: float) -> int | float:
    hundredths = int(weight * 100 + 0.5)
    return hundredths / 100 if hundredths % 100 else hundredths // 100


def service_sni(
    service: str, *, subset: str, datacenter: str, trust_domain: str, namespace: str = NAMESPACE
) -> str:
    """The SNI name of a service's proxies."""
    prefix = f"{subset}." if subset else ""
    return f"{prefix}{service}.{namespace}.{datacenter}.internal.{trust_domain}"

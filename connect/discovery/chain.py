"""The discovery chain: how traffic for a service is routed, split and resolved.

A graph of at most one router, flattened splitters, and resolvers, each with one target and its
failovers. Redirects leave no node. ``compiler.py`` builds it from config entries for proxies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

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
    service: str
    service_subset: str = ""
    namespace: str
    datacenter: str
    mesh_gateway: MeshGateway
    subset: Subset
    external: bool = False
    sni: str
    name: str
    """The Envoy cluster name."""
    prioritize_by_locality: PrioritizeByLocality | None = None
    connect_timeout: GoDuration = GoDuration("")
    """Since Consul 1.12. Proxies take that of the resolver node."""


class ChainRoute(Record, frozen=True, kw_only=True):
    """A route and its next node."""

    definition: Route
    next_node: str
    mirror_node: str = ""
    """The resolver node that gets the copies, if the destination has a ``Mirror``."""


class ChainSplit(Record, frozen=True, kw_only=True):
    """A weighted leg of a splitter and its next node."""

    definition: Split | None = None
    """Set only if the split modifies headers."""
    weight: int | float = 0
    next_node: str


class ChainFailover(Record, frozen=True, kw_only=True):
    """Targets to try in order when there is no healthy instance."""

    targets: tuple[str, ...]
    policy: FailoverPolicy | None = None


class ChainResolver(Record, frozen=True, kw_only=True):
    """A terminal node: a target and its failover."""

    connect_timeout: str
    request_timeout: str = ""
    default: bool = False
    """Whether it is the default, not from a ``service-resolver`` entry."""
    target: str
    failover: ChainFailover | None = None

    @property
    def targets(self) -> tuple[str, ...]:
        """The target, then its failover targets in order."""
        return (self.target, *(self.failover.targets if self.failover else ()))


class Node(Record, frozen=True, kw_only=True):
    """A router, splitter or resolver node; ``type`` says which member is set."""

    type: str
    name: str
    routes: tuple[ChainRoute, ...] = ()
    splits: tuple[ChainSplit, ...] = ()
    resolver: ChainResolver | None = None
    load_balancer: LoadBalancer | None = None


class Chain(Record, frozen=True, kw_only=True):
    """The compiled discovery chain of ``service_name``."""

    service_name: str
    namespace: str
    datacenter: str
    customization_hash: str = ""
    """Empty if no override had an effect."""
    protocol: str
    start_node: str
    nodes: dict[str, Node] = msgspec.field(default_factory=lambda: dict[str, Node]())
    targets: dict[str, Target] = msgspec.field(default_factory=lambda: dict[str, Target]())
    envoy_extensions: tuple[EnvoyExtension, ...] = ()
    """Those of the service's own defaults; some of them apply to its callers."""
    default: bool = False
    """:attr:`is_default`, for clients of the API."""
    auto_virtual_ips: tuple[str, ...] = msgspec.field(name="AutoVirtualIPs", default=())
    manual_virtual_ips: tuple[str, ...] = msgspec.field(name="ManualVirtualIPs", default=())
    service_meta: dict[str, str] | None = None
    """The ``Meta`` of the service's defaults, for clients of the API."""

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

"""A discovery chain as Consul prints it: with the partition, also in the names of its parts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain, Node, Target
from lictor.connect.records import recast
from lictor.registry.limits.budget import metered

PARTITION: Final = "default"


class PartitionedTarget(Target, frozen=True, kw_only=True):
    """A subset of one service's instances in one datacenter."""

    partition: str = ""
    """Always ``default``; absent with ``?durations=text``."""


class PartitionedChain(Chain, frozen=True, kw_only=True):
    """The compiled discovery chain of ``service_name``."""

    targets: dict[str, PartitionedTarget] = msgspec.field(default_factory=dict)  # type: ignore[assignment]  # never mutated
    """The groups of instances at which traffic can end, by key."""
    partition: str = ""
    """Always ``default``. With ``?durations=text`` it is absent, also from keys and names."""


def partitioned(chain: Chain) -> PartitionedChain:
    """``chain`` with names such as ``web.default.default.dc1`` for ``web.default.dc1``."""
    ids = {
        id_: f"{id_.removesuffix(target.datacenter)}{PARTITION}.{target.datacenter}"
        for id_, target in metered(chain.targets.items())
    }
    keys = {key: f"{node.type}:{_name(node, ids)}" for key, node in metered(chain.nodes.items())}
    return recast(
        chain,
        PartitionedChain,
        partition=PARTITION,
        start_node=keys[chain.start_node],
        nodes={keys[key]: _renamed(node, keys, ids) for key, node in metered(chain.nodes.items())},
        targets={
            ids[id_]: recast(target, PartitionedTarget, id=ids[id_], partition=PARTITION)
            for id_, target in metered(chain.targets.items())
        },
    )


def _name(node: Node, ids: Mapping[str, str]) -> str:
    return f"{node.name}.{PARTITION}" if node.resolver is None else ids[node.name]


def _renamed(node: Node, keys: Mapping[str, str], ids: Mapping[str, str]) -> Node:
    """``node``, pointing at the new ``keys`` of other nodes and the new ``ids`` of targets."""
    routes = tuple(
        replace(route, next_node=keys[route.next_node], mirror_node=keys.get(route.mirror_node, ""))
        for route in metered(node.routes)
    )
    splits = tuple(
        replace(split, next_node=keys[split.next_node]) for split in metered(node.splits)
    )
    if (resolver := node.resolver) is not None:
        if (failover := resolver.failover) is not None:
            failover = replace(failover, targets=tuple(ids[id_] for id_ in failover.targets))
        resolver = replace(resolver, target=ids[resolver.target], failover=failover)
    return replace(node, name=_name(node, ids), routes=routes, splits=splits, resolver=resolver)

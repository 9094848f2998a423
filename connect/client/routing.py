"""Follows a discovery chain to the ordered clusters for one connection.

Pure except for randomness. A connection has no path, so it takes a router's last (default) route.
A splitter's leg is chosen by weight.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from lictor.connect.discovery.chain import Chain, ChainResolver, Node
from lictor.connect.proxycfg.snapshot import Upstream


def failover_order(upstream: Upstream, rng: Random) -> tuple[str, ...]:
    """The cluster names for one connection; the first cluster with endpoints is used."""
    chain = upstream.chain
    return upstream.order if chain is None else _end(chain, rng).targets


def failover_orders(upstream: Upstream) -> Iterator[tuple[str, ...]]:
    """Every order that :func:`failover_order` can return."""
    if upstream.chain is None:
        yield upstream.order
        return
    chain = upstream.chain
    pending = [chain.start_node]
    while pending:
        node = chain.nodes[pending.pop()]
        if node.resolver is not None:
            yield node.resolver.targets
        elif node.routes:
            pending.append(node.routes[-1].next_node)
        else:
            pending += [split.next_node for split in node.splits if split.weight]


def _end(chain: Chain, rng: Random) -> ChainResolver:
    node = chain.nodes[chain.start_node]
    while node.resolver is None:
        node = chain.nodes[_next(node, rng)]
    return node.resolver


def _next(node: Node, rng: Random) -> str:
    if node.routes:
        return node.routes[-1].next_node
    names = [split.next_node for split in node.splits]
    return rng.choices(names, [split.weight for split in node.splits])[0]

"""Keeps each user with one version during a rollout: the hash policy also chooses the split."""

from __future__ import annotations

from typing import Final

from .chain import Chain, Node
from .compiler import Entries
from .release import is_canary
from .traffic_entries import HashPolicy

META_KEY: Final = "lictor-sticky-splits"
"""``true`` in a chain's ``ServiceMeta``, from the service's defaults or from a rollout."""


def meta_of(chain: Chain, entries: Entries) -> dict[str, str]:
    """What a rollout adds to the ``ServiceMeta`` of ``chain``."""
    if not any(node.splits and node.load_balancer for node in chain.nodes.values()):
        return {}
    splitters = map(entries.splitter, sorted({each.service for each in chain.targets.values()}))
    return {META_KEY: "true"} if any(each and is_canary(each) for each in splitters) else {}


def split_hash(chain: Chain, node: Node) -> tuple[HashPolicy, ...]:
    """The policies whose hash chooses among the splits of ``node``; none for a random choice.

    ``SourceIP`` cannot choose, because all requests that a sidecar sends have the same.
    """
    balancer = node.load_balancer
    if balancer is None or balancer.hashes_source:
        return ()
    return balancer.hash_policies if (chain.service_meta or {}).get(META_KEY) == "true" else ()

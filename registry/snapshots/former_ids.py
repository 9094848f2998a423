"""The IDs that a cluster had before a ``peers.json`` recovery or a rebuild from a snapshot. Pure.

The state has them as names among its seeds. Servers since format 10 store and replicate those names
without reading them, so a cluster also remembers its IDs under a format hold.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, TypeAlias

from msgspec.structs import replace

from lictor.registry.model.records import UsedSeeds

FormerIDs: TypeAlias = Mapping[str, int]
"""By cluster ID in hex, the Unix time in milliseconds at which this cluster took over from it."""

MAX_FORMER_IDS: Final = 64
"""A restore keeps this many of the latest."""

_NAME: Final = re.compile(r"former-cluster/([0-9a-f]{16})/(\d{1,18})")


def seed_names(former: FormerIDs) -> tuple[str, ...]:
    """The names that record ``former``."""
    return tuple(f"former-cluster/{cluster_id}/{until}" for cluster_id, until in former.items())


def former_ids(seeds: UsedSeeds | None) -> dict[str, int]:
    """The former IDs that ``seeds`` records."""
    matches = filter(None, map(_NAME.fullmatch, seeds.names if seeds else ()))
    return merged(*({match[1]: int(match[2])} for match in matches))


def merged(*parts: FormerIDs) -> dict[str, int]:
    """The IDs of all ``parts``, each with its latest time, oldest first."""
    pairs = (pair for part in parts for pair in part.items())
    return dict(sorted(pairs, key=lambda pair: pair[1]))


def with_former_ids(seeds: UsedSeeds | None, former: FormerIDs) -> UsedSeeds:
    """``seeds`` with ``former`` in place of the IDs that it records."""
    seeds = seeds or UsedSeeds()
    others = (name for name in seeds.names if not _NAME.fullmatch(name))
    valid = tuple(filter(_NAME.fullmatch, seed_names(merged(former))))
    return replace(seeds, names=tuple(sorted((*others, *valid[-MAX_FORMER_IDS:]))))

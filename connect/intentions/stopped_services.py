"""The services of a host's stopped containers, in the metadata of the Docker sync's instance.

A job that exited before Lictor ran has no flow and no instance, so only the sync knows of it.
"""

from __future__ import annotations

import textwrap
from collections.abc import Mapping, Set
from typing import Final

KEYS: Final = tuple(f"stopped-services-{number}" for number in range(1, 17))
"""Each value has names, separated by spaces."""
IS_CUT: Final = "stopped-services-cut"
MAX_VALUE_BYTES: Final = 512
"""Source: Consul, ``metaValueMaxLength``."""


def as_meta(names: Set[str]) -> dict[str, str]:
    """The metadata with as many of ``names`` as fit. Each has at most 63 ASCII characters."""
    values = textwrap.wrap(" ".join(sorted(names)), MAX_VALUE_BYTES, break_on_hyphens=False)
    meta = dict(zip(KEYS, values, strict=False))
    return meta | {IS_CUT: "true"} if len(values) > len(KEYS) else meta


def from_meta(meta: Mapping[str, str]) -> tuple[list[str], bool]:
    """The names in ``meta``, and whether some were left out."""
    return [name for key in KEYS for name in meta.get(key, "").split()], IS_CUT in meta

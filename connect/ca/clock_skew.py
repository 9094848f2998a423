"""The allowance for clocks that differ, in the certificates of the mesh and of agents."""

from __future__ import annotations

from typing import Final

CLOCK_SKEW: Final = 3600
"""Certificates begin this many seconds early, for hosts whose clocks are behind."""

MIN_CA_LIFETIME: Final = 3 * CLOCK_SKEW
"""That of the shortest intermediate which the API accepts."""


def ca_allowance(lifetime: float) -> int:
    """Seconds by which a root or an intermediate of the mesh begins early.

    A very short one gets none. The lifetime of a stored certificate is derived by the same rule.
    """
    return CLOCK_SKEW if lifetime >= MIN_CA_LIFETIME else 0

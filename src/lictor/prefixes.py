"""The common prefix of keys or names."""

from __future__ import annotations

from typing import Final

RUN: Final = 256
"""Characters of long names that are compared at once."""


def common_prefix(first: str, last: str) -> str:
    """The longest text that both begin with."""
    start = 0
    while len(run := first[start : start + RUN]) == RUN and last.startswith(run, start):
        start += RUN
    for length, (one, other) in enumerate(zip(first[start:], last[start:], strict=False), start):
        if one != other:
            return first[:length]
    return min(first, last)

"""Splits a large recursive KV delete into smaller commands.

Deleting a million keys in one command would occupy every server for seconds, so the leader
proposes many that take milliseconds each. They are not atomic: readers see keys disappear in
ascending order, and if the leader fails midway the rest stays until the delete is repeated.

A tree that is larger than the history would pass through it, only to be thinned out by its own
later keys. The leader sees the whole tree, so it names the crowded prefixes beforehand. As after
thinning, the history then has the last deletions, and every prefix that fits in its fair share.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from math import ceil
from typing import Final

from lictor.registry.model.commands.kv import DeleteKeys, DeleteTree
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.state.history.changes import sifted_budget
from lictor.registry.state.history.records import VERSION_COST
from lictor.registry.state.history.thinning import prefixes_over_share
from lictor.registry.state.sorted_keys import range_end
from lictor.registry.state.store import State

KEYS_PER_COMMAND: Final = 1_024
"""Approximate number of keys per command. Deletes up to this size are atomic."""

SAMPLES: Final = 8_192
"""Keys of a tree from which its crowded prefixes are estimated."""

MAX_PREFIX: Final = 256
"""A longer prefix is not named, which keeps the commands small."""


def takes_steps(state: State, command: AnyCommand) -> bool:
    """Whether :func:`steps` splits ``command``."""
    return type(command) is DeleteTree and state.kv.count_prefix(command.prefix) > KEYS_PER_COMMAND


def steps(state: State, command: AnyCommand) -> Iterator[AnyCommand]:
    """The commands that are equivalent to ``command`` when applied in order.

    The ranges follow the current keys. Keys written concurrently may or may not be deleted.
    """
    if not isinstance(command, DeleteTree) or not takes_steps(state, command):
        yield command
        return
    prefix, after = command.prefix, state.index
    cuts = state.kv.prefix_cuts(prefix, KEYS_PER_COMMAND)
    crowded, count = _crowded(state, prefix)
    for number, (first, end) in enumerate(zip([prefix, *cuts], [*cuts, None], strict=True), 1):
        if end is None or number * KEYS_PER_COMMAND > count:
            yield DeleteKeys(prefix, first, end, after=after)
        else:
            low, high = max(0, bisect_right(crowded, first) - 1), bisect_left(crowded, end)
            yield DeleteKeys(prefix, first, end, tuple(crowded[low:high]), after)


def _crowded(state: State, prefix: str) -> tuple[list[str], int]:
    """The prefixes that the history would thin, ascending, and among how many of the first keys.

    Values are counted as empty, so it errs towards recording.
    """
    retention, count = state.retention, state.kv.count_prefix(prefix)
    is_excluded = any(it.startswith(prefix) or prefix.startswith(it) for it in retention.exclude)
    if not retention.fair or is_excluded or not 0 < retention.max_bytes < count * VERSION_COST:
        return [], 0
    budget = sifted_budget(retention.max_bytes)
    count -= (retention.max_bytes - budget) // VERSION_COST
    step = count // SAMPLES + 1
    names = state.kv.keys.every(step, prefix, range_end(prefix))[: ceil(count / step)]
    found = prefixes_over_share(names, step * VERSION_COST, budget)
    return [each for each in found if len(each) <= MAX_PREFIX], count

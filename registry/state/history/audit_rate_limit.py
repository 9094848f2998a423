"""Limits the audit records of writes that changed nothing, by sender. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

import msgspec

from lictor.registry.model.audit import LEFT_OUT, Action

PERIOD: Final = 60 * 10**9
"""Nanoseconds between two refills, and two records of how many were left out."""

BURST: Final = 32 << 10
REFILL: Final = 2 << 10
RECORD_COST: Final = 500
"""Bytes: of one sender at once, then in each period, and of a record besides its names."""

MAX_SENDERS: Final = 256
"""Further ones share one bucket."""

_LIMITED: Final = frozenset({"unchanged", "refused"})
_OUTCOME: Final = itemgetter(6)


class Sender(msgspec.Struct, frozen=True, array_like=True):
    """What one token has used at one address."""

    accessor: str
    address: str
    spent: int = 0
    left_out: int = 0


class RateLimit(msgspec.Struct, array_like=True):
    """A token bucket for each sender that has used a part of its burst."""

    senders: dict[str, Sender] = {}
    refilled_at: int = 0

    def copy(self) -> RateLimit:
        """An independent copy."""
        return RateLimit(dict(self.senders), self.refilled_at)

    def admitted(self, actions: list[Action]) -> Iterable[Action]:
        """Those of ``actions`` that get a record, and the counts of the others."""
        if self.senders or not _LIMITED.isdisjoint(map(_OUTCOME, actions)):
            return self._admitted(actions)
        return actions

    def _admitted(self, actions: list[Action]) -> Iterator[Action]:
        for action in actions:
            if self.senders and action[1] >= self.refilled_at + PERIOD:
                yield from self._refill(action[0], action[1])
            if action[6] not in _LIMITED or self._admits(action):
                yield action

    def _admits(self, action: Action) -> bool:
        _, time, accessor, address, _, objects, *_ = action
        senders, key = self.senders, f"{accessor} {address}"
        if not senders:
            self.refilled_at = time
        if key not in senders and len(senders) >= MAX_SENDERS:
            key = accessor = address = ""
        sender = senders.get(key) or Sender(accessor, address)
        has_room = sender.spent < BURST
        cost = RECORD_COST + sum(map(len, objects)) if has_room else 0
        senders[key] = Sender(
            accessor, address, sender.spent + cost, sender.left_out + (not has_room)
        )
        return has_room

    def _refill(self, index: int, time: int) -> Iterator[Action]:
        refill = REFILL * ((time - self.refilled_at) // PERIOD)
        before, self.senders, self.refilled_at = self.senders, {}, time
        for key, each in before.items():
            if each.spent > refill:
                self.senders[key] = Sender(each.accessor, each.address, each.spent - refill)
            if each.left_out:
                accessor, address, count = each.accessor, each.address, [str(each.left_out)]
                yield index, time, accessor, address, LEFT_OUT, count, "unchanged", False, None

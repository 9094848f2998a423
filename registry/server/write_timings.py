"""Times a leader's writes from proposal to result, by kind, with one callback for each batch."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from lictor.registry.model import commands as c
from lictor.runtime.histogram import Buckets

KINDS: Final[dict[str, tuple[type[c.Command], ...]]] = {
    "kv": (
        c.SetKey, c.CompareAndSetKey, c.LockKey, c.UnlockKey, c.DeleteKey, c.CompareAndDeleteKey,
        c.DeleteTree, c.DeleteKeys, c.RollBackKeys,
    ),
    "txn": (c.ApplyOperations,),
    "register": (c.RegisterEntity,),
    "deregister": (c.DeregisterEntity,),
    "session": (c.CreateSession, c.DestroySession),
    "query": (c.SetQuery, c.DeleteQuery),
    "intention": (c.SetIntention, c.DeleteIntention, c.ReplaceIntention, c.SetServiceIntentions),
    "entry-set": (c.SetConfigEntry,),
    "entry-delete": (c.DeleteConfigEntry,),
    "token-set": (c.SetToken,),
    "token-delete": (c.DeleteToken,),
    "policy-set": (c.SetPolicy,),
    "policy-delete": (c.DeletePolicy,),
    "acl-other": (
        c.BootstrapACL, c.SetRole, c.DeleteRole, c.SetAuthMethod, c.DeleteAuthMethod,
        c.SetBindingRule, c.DeleteBindingRule,
    ),
}  # fmt: skip
"""The commands of each value of the label ``kind``. The others are not timed."""


class WriteTimings:
    """The durations of one server's proposals, which end in the order in which they began."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.seconds = {kind: Buckets() for kind in KINDS}
        self._by_type = {each: self.seconds[kind] for kind in KINDS for each in KINDS[kind]}
        self._pending: deque[tuple[asyncio.Future[object], Buckets, float]] = deque()
        """Only the first has a callback, which also takes those that are done behind it."""

    def start(self, command: c.Command, applied: asyncio.Future[object], began: float) -> None:
        """Time ``command`` until ``applied`` is done."""
        if (seconds := self._by_type.get(type(command))) is not None:
            if not self._pending:
                applied.add_done_callback(self._count_done)
            self._pending.append((applied, seconds, began))

    def _count_done(self, _: asyncio.Future[object]) -> None:
        pending, now = self._pending, self._now()
        while pending and pending[0][0].done():
            _, seconds, began = pending.popleft()
            seconds.observe(now - began)
        if pending:
            pending[0][0].add_done_callback(self._count_done)

"""Times a leader's writes from proposal to result, by kind, with one callback for each batch."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteAuthMethod,
    DeleteBindingRule,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetAuthMethod,
    SetBindingRule,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteKeys,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetServiceIntentions,
)
from lictor.registry.model.commands.prepared_queries import DeleteQuery, SetQuery
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import ApplyOperations
from lictor.runtime.histogram import Buckets

KINDS: Final[dict[str, tuple[type[Command], ...]]] = {
    "kv": (
        SetKey, CompareAndSetKey, LockKey, UnlockKey, DeleteKey, CompareAndDeleteKey,
        DeleteTree, DeleteKeys, RollBackKeys,
    ),
    "txn": (ApplyOperations,),
    "register": (RegisterEntity,),
    "deregister": (DeregisterEntity,),
    "session": (CreateSession, DestroySession),
    "query": (SetQuery, DeleteQuery),
    "intention": (SetIntention, DeleteIntention, ReplaceIntention, SetServiceIntentions),
    "entry-set": (SetConfigEntry,),
    "entry-delete": (DeleteConfigEntry,),
    "token-set": (SetToken,),
    "token-delete": (DeleteToken,),
    "policy-set": (SetPolicy,),
    "policy-delete": (DeletePolicy,),
    "acl-other": (
        BootstrapACL, SetRole, DeleteRole, SetAuthMethod, DeleteAuthMethod,
        SetBindingRule, DeleteBindingRule,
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

    def start(self, command: Command, applied: asyncio.Future[object], began: float) -> None:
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

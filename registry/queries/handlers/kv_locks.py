"""The keys whose locks are held. The cost follows the number of locks, not of keys."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from heapq import nsmallest
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.model.questions.kv import ListLocks
from lictor.registry.model.responses import KeyLock, KeyLocks
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.view import View

from .kv import key_filter

MAX_LOCKS: Final = 1000


def _readable_locks(view: View, caller: Caller, question: ListLocks, _: Matches) -> KeyLocks:
    if question.node:  # or the answer would show on which node a session is
        caller.require("session", question.node, "read")
    return list_locks(view, question, key_filter(caller, question.prefix))


@query(acl=During(_readable_locks), since_rpc=16)
def list_locks(
    view: View, question: ListLocks, sees: Callable[[str], bool] = lambda _: True
) -> KeyLocks:
    """See :class:`ListLocks`. Keys that fail ``sees`` do not affect the answer."""
    table, prefix, separator = view.state.kv, question.prefix, question.separator
    view.watch_prefix(table, prefix)
    found = [
        (entry.key, entry.session)
        for session in metered(_sessions(view, question))
        for entry in metered(table.by("session", session))
        if entry.key.startswith(prefix)
        and not (separator and separator in entry.key[len(prefix) :])
        and sees(entry.key)
    ]
    first = nsmallest(MAX_LOCKS, metered(found))
    locks = tuple(KeyLock(key=key, session=session) for key, session in first)
    return KeyLocks(locks=locks, omitted=len(found) - len(locks))


def _sessions(view: View, question: ListLocks) -> Iterable[Hashable]:
    """The IDs of the sessions whose keys to look at."""
    if question.node:
        of_node = view.by(view.state.sessions, "node", question.node.lower())
        return [each.id for each in of_node if question.session in {"", each.id}]
    return [question.session] if question.session else view.state.kv.entries("session")

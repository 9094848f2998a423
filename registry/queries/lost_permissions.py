"""Recognizes a list that has shrunk because its reader lost permissions.

An operator who replaces a policy withdraws its permissions for a moment. A blocking query that
returned then would empty a load balancer's configuration, so it waits for them to come back.
Waiting reveals nothing: the query always ends with what the token may read at that time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from lictor.registry.errors import NoLeader, Overloaded, Unavailable
from lictor.registry.model.questions import catalog, kv
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import WithToken, plain_question

from .answer import Answer

GRACE_PERIOD: Final = 5.0
"""Seconds that a loss of permissions must last to end a blocking query."""

MAX_COMPARED: Final = 256
"""Items above which only the lengths are compared, because each waiting query does it."""

LISTS: Final = frozenset(
    {
        catalog.ChecksInState,
        catalog.ListNodes,
        catalog.ListNodeServices,
        catalog.NameServices,
        catalog.NodeChecks,
        catalog.NodeServices,
        catalog.ServiceChecks,
        catalog.ServiceHealth,
        catalog.ServiceInstances,
        kv.ListKeys,
        kv.NameKeys,
    }
)

Read: TypeAlias = Callable[[Question], Awaitable[Answer]]


def looks_like_loss(before: Answer, after: Answer) -> bool:
    """Whether ``after`` only lacks items, and ACLs may be why. On a server, they are."""
    question = after.question
    # the anonymous token is not told that its result is filtered
    if type(question) is not WithToken or (question.secret and not after.filtered):
        return False
    if after.index <= before.index or after.index == after.data_index:
        return False
    plain = plain_question(question)
    if type(plain) not in LISTS or getattr(plain, "connect", False):
        return False
    old, new = _items(before), _items(after)
    if old is None or new is None:
        return new is not None and not new
    if after.data_index is None and new and after.filtered == before.filtered:
        return False  # not worth an RPC for every removal from such a list
    if len(new) >= len(old):
        return False
    if not new or len(old) > MAX_COMPARED:
        return True
    remaining = iter(_in_value(before.value))
    return all(item in remaining for item in _in_value(after.value))


async def is_confirmed_loss(before: Answer, after: Answer, read: Read | None) -> bool:
    """Whether what :func:`looks_like_loss` is one. A client agent has to ``read`` to find out."""
    if read is None or after.data_index is not None:
        return True
    try:
        permissions = await read(replace(after.question, question=ReadRights()))
    except NoLeader, Overloaded, Unavailable:
        return False  # the caller gets the shorter list at once
    return permissions.index > before.index


def _items(answer: Answer) -> Any:
    """Its rows or items; ``None`` if they are too many to decode here."""
    if answer.rows is not None:
        return answer.rows
    return None if answer.is_large else _in_value(answer.value)


def _in_value(value: Any) -> Collection[object]:
    return getattr(value, "services", value) or ()

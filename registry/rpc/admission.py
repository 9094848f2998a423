"""Which RPC calls count against a rate limit, and the limit at the server port."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from lictor.registry.errors import Overloaded
from lictor.registry.limits.rate_limits import Operation, RateLimiter
from lictor.registry.model.operator.tokens import BootstrapToken, LogIn, LogOut
from lictor.registry.model.questions.acl import ReadRights, ResolveToken
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import WithToken

from .codec import failed
from .protocol import (
    Areas,
    Call,
    ConfigureAuthority,
    Fence,
    FireEvent,
    Forward,
    OpenRestore,
    OpenSnapshot,
    Operate,
    Read,
    Renew,
    Report,
    SignLeaf,
    Write,
    plain_call,
)

if TYPE_CHECKING:
    from .callee import Begin, Reply

OPERATIONS: Final[dict[type, Operation]] = {
    **dict.fromkeys((Areas, OpenSnapshot), "read"),
    **dict.fromkeys((Write, Renew, FireEvent, SignLeaf, Report, ConfigureAuthority), "write"),
    **dict.fromkeys((OpenRestore, LogIn, LogOut, BootstrapToken), "write"),
}
"""By type of call, or of operator's order. Exempt: status, Raft, autopilot and keyring orders,
coordinates, watches, and the pieces of a snapshot whose transfer was admitted."""


def operation_of_question(question: Question) -> Operation | None:
    """What a read counts as.

    Token resolution is exempt: an agent would take a refusal for a server outage, and apply
    ``acl.down_policy``.
    """
    inner = question.question if isinstance(question, WithToken) else question
    return None if isinstance(inner, ReadRights | ResolveToken) else "read"


def operation_of(call: Call) -> Operation | None:
    """What ``call`` counts as; ``None`` if it is exempt."""
    inner = plain_call(call)
    if isinstance(inner, Read):
        return operation_of_question(inner.question)
    if isinstance(inner, Fence):  # it stands for cached reads; a stale one is only a ping
        return None if inner.mode == "stale" else "read"
    return OPERATIONS.get(type(inner.order if isinstance(inner, Operate) else inner))


def limited(begin: Begin, limiter: RateLimiter, *, is_leader: Callable[[], bool]) -> Begin:
    """``begin``, which a connection offers every call to, behind a server's rate limit."""

    def begin_limited(call: Call, reply: Reply) -> bool:
        if limiter.enabled:
            operation = operation_of(call)
            # a follower only redirects a write; the leader counts it when it arrives there
            if operation != "write" or is_leader() or isinstance(call, Forward):
                try:
                    limiter.admit(operation)
                except Overloaded as error:
                    reply(failed(error))
                    return True
        return begin(call, reply)

    return begin_limited

"""The declaration of a query: its handler, result type, ACL rule and options, in one place.

``evaluate.py`` loads every module of ``handlers/``, so :data:`QUERIES` is complete once this
package is imported.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from dataclasses import dataclass
from typing import Any, Final, TypeAlias, get_type_hints

from lictor.registry.acl.check_credentials import holds_checks, may_see, without_credentials
from lictor.registry.filter import Fields
from lictor.registry.model.questions.base import Question
from lictor.registry.state.view import View

from .acl_filter import ACLFilter, Caller, public
from .row_source import RowSource

Matches: TypeAlias = Callable[[Any], bool] | None
"""A compiled ``?filter=`` expression, if the request has one."""

EvaluateAs: TypeAlias = Callable[[View, Caller, Any, Matches], object]
"""Evaluates a question for a caller."""


@dataclass(frozen=True, slots=True)
class During:
    """An ACL rule that evaluates the question itself, for a caller.

    It is for an answer that is aggregated or truncated, and so cannot be filtered afterwards. The
    same then holds for ``?filter=``: a handler that supports it takes :data:`Matches` last.
    The rule must hide the credentials of checks itself.
    """

    evaluate: EvaluateAs


@dataclass(frozen=True, slots=True)
class Query:
    """All that is declared of one question type; see :func:`query`."""

    evaluate: Callable[..., object]
    """Takes a view and the question. No ACLs apply."""
    evaluate_as: EvaluateAs
    """What the caller may see of the answer. Raises ``PermissionDenied`` if it may not ask."""
    acl: ACLFilter | During
    result: Any
    filter: Fields | None
    near: Callable[[Any], str] | None
    since_rpc: int
    rows: type[RowSource] | None
    lookup: bool


QUERIES: Final[dict[type[Question], Query]] = {}


def query[Handler: Callable[..., object]](
    *,
    acl: ACLFilter | During,
    filter: Fields | None = None,  # noqa: A002 - the name of the HTTP parameter
    near: Callable[[Any], str] | None = None,
    nested: bool = False,
    since_rpc: int = 0,
    rows: type[RowSource] | None = None,
    lookup: bool = False,
) -> Callable[[Handler], Handler]:
    """Declare the handler of a question. Its annotations give the question and the result type.

    Args:
        acl: What a token may see of the answer; ``public`` if that is all of it.
        filter: The selectors of ``?filter=``, if it is supported.
        near: The node of a row, if ``?near=`` can sort the answer.
        nested: Whether ``acl`` can also omit items inside the rows of the answer.
        since_rpc: The RPC protocol version that added the question; 0 if the last release has it.
        rows: How to evaluate one record at a time, if the answer is a list that can be long.
        lookup: Whether it reads one record, by its key. It then runs without a work budget, and
            reaches the answer cache only when it is watched or repeated. It cannot be ``public``.
    """
    if not (isinstance(acl, During) or callable(acl)):
        raise TypeError("a query needs an ACL rule")
    if lookup and (rows or filter or near):
        raise TypeError("a lookup of one record has no rows to materialize, filter or sort")
    if lookup and acl is public:
        raise TypeError("a lookup resolves its token first, and so refuses an unknown one")

    def declare(handler: Handler) -> Handler:
        hints = get_type_hints(handler)
        _view, question, *_ = hints.values()
        if question in QUERIES:
            raise TypeError(f"{question.__name__} already has a handler")
        has_checks = holds_checks(hints["return"])
        QUERIES[question] = Query(
            handler,
            acl.evaluate
            if isinstance(acl, During)
            else _filtering(handler, acl, nested=nested, has_checks=has_checks),
            acl,
            hints["return"],
            filter,
            near,
            since_rpc,
            rows,
            lookup,
        )
        return handler

    return declare


def _filtering(
    handler: Callable[..., object], acl: ACLFilter, *, nested: bool, has_checks: bool
) -> EvaluateAs:
    """A function that evaluates and then filters, and notes if that omitted something."""

    def visible(view: View, caller: Caller, question: Question, _: Matches) -> object:
        value = handler(view, question)
        shown = acl(caller, question, value)
        if shown is not value and (shown != value if nested else _is_shorter(shown, value)):
            caller.note_filtered()
        if has_checks:
            return without_credentials(shown, lambda owner: may_see(caller.authorizer, owner))
        return shown

    return visible


def _is_shorter(shown: object, value: object) -> bool:
    return isinstance(value, list | dict) and isinstance(shown, Sized) and len(shown) < len(value)

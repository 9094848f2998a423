"""Evaluation of questions: a plain one by its handler, and the wrappers around it.

Handlers read through a :class:`~lictor.registry.state.view.View`, which tracks dependencies.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import AnyWithStatus, EntryStatus
from lictor.registry.errors import PermissionDenied
from lictor.registry.filter import compile_filter
from lictor.registry.limits.budget import ordered
from lictor.registry.model.history import Retention
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import DumpNodes
from lictor.registry.model.questions.history import PlanRollback, ReadChanges
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.mesh import ListIntentions
from lictor.registry.model.questions.wrappers import At, Filtered, Near, WithToken, plain_question
from lictor.registry.model.responses import NodeServiceList, NodeWithServices
from lictor.registry.state.commands.purge import refuse_purged
from lictor.registry.state.commands.rollback import resolve as resolve_past
from lictor.registry.state.coverage import Coverage, everything
from lictor.registry.state.past import state_at
from lictor.registry.state.store import State
from lictor.registry.state.view import View
from lictor.runtime.imports import import_submodules

from .acl_filter import Caller
from .declarations import QUERIES, During
from .handlers.coordinates import distance_from
from .handlers.history import subject_of, visible_to, watch_history
from .past_secrets import hide_secrets

import_submodules(f"{__package__}.handlers")

FILTERS: Final = {kind: each.filter for kind, each in QUERIES.items() if each.filter}
"""The selectable fields of each question that supports filter expressions."""

NEAR: Final = {kind: each.near for kind, each in QUERIES.items() if each.near}
"""The questions whose answers can be sorted by distance, and the node of a row."""

LOOKUPS: Final = {kind: each for kind, each in QUERIES.items() if each.lookup}
"""The questions that read one record."""

RESULTS: Final = {kind: each.result for kind, each in QUERIES.items()}
"""The type of each answer. A wrapper has the type of the question that it wraps."""


def _near(view: View, question: Near) -> object:
    value: Any = ask(view, question.question)
    distance = distance_from(view, question.node)
    node_of = NEAR[type(plain_question(question))]
    return ordered(value, key=lambda row: distance(node_of(row))) if value else value


def _compiled(question: Filtered) -> Callable[[Any], bool]:
    return compile_filter(question.expression, FILTERS[type(plain_question(question))])


def _filters_itself(question: Question) -> bool:
    declared = QUERIES.get(type(question))
    return declared is not None and isinstance(declared.acl, During)


def _filtered(view: View, question: Filtered) -> object:
    inner, matches = question.question, _compiled(question)
    if _filters_itself(inner):
        return QUERIES[type(inner)].evaluate(view, inner, matches)
    return _matching(ask(view, inner), matches)


def split_filter(question: Question) -> tuple[Question, Callable[[Any], object]] | None:
    """If ``question`` only filters the answer to another: that one, and the filter.

    Raises:
        Refused: the expression is invalid.
    """
    filtered = question.question if type(question) is WithToken else question
    if not isinstance(filtered, Filtered) or _filters_itself(filtered.question):
        return None
    whole, matches = filtered.question, _compiled(filtered)
    if type(question) is WithToken:
        whole = replace(question, question=whole)
    return whole, partial(_matching, matches=matches)


def _matching(value: Any, matches: Callable[[Any], bool]) -> object:
    if isinstance(value, NodeWithServices):
        filtered = {name: service for name, service in value.services.items() if matches(service)}
        return NodeWithServices(node=value.node, services=filtered)
    if isinstance(value, NodeServiceList):
        services = tuple(filter(matches, value.services or ())) if value.node is not None else None
        return NodeServiceList(node=value.node, services=services)
    return [row for row in value if matches(row)] if value is not None else None


def _at(view: View, question: At) -> object:
    live, inner = view.state, question.question
    plain = plain_question(inner)
    subject = subject_of(live, plain)
    caller = _caller_of(live, inner)
    if caller is not None and isinstance(plain, ReadKey):  # lists of keys filter themselves
        caller.require("key", plain.key, "write")
    index = resolve_past(live, question.index, question.time, one_record=subject is not None)
    concerns = everything if caller is None else visible_to(caller, "write")
    coverage, alone = Coverage(live, index, concerns), Coverage(live, index)
    view.state = state_at(coverage)
    try:
        hide_secrets(view, live, inner)
        value = ask(view, inner)
    except PermissionDenied:
        raise
    except Exception:
        coverage.verify()  # an inexact past need not be consistent
        raise
    finally:
        view.state = live
    if subject is None:
        coverage.verify()
    else:
        table, key = subject
        if isinstance(value, AnyWithStatus) and coverage.oldest() > index:
            value = replace(value, status=EntryStatus())  # it is computed from other entries
        alone.keys[table].add(key)
        alone.verify()
        refuse_purged(live, table, key, index)
    watch_history(view)
    view.index, view.is_same_for_all = index, True  # the index names the moment that was read
    return value


def _caller_of(state: State, question: Question) -> Caller | None:
    """The caller with the token of ``question``; ``None`` if it has none."""
    while isinstance(question, Filtered | Near):
        question = question.question
    if not isinstance(question, WithToken):
        return None
    return Caller(View(state), question.secret, question.manner)


def _with_token(view: View, question: WithToken) -> object:
    inner = question.question
    matches = None
    if isinstance(inner, Filtered) and _filters_itself(inner.question):
        matches = _compiled(inner)
        inner = inner.question
    elif isinstance(inner, Filtered | Near | At):  # unreadable records must not affect these
        return ask(view, replace(inner, question=replace(question, question=inner.question)))
    caller = Caller(view, question.secret, question.manner)
    return QUERIES[type(inner)].evaluate_as(view, caller, inner, matches)


ASK: Final[dict[type[Question], Callable[[View, Any], object]]] = {
    **{kind: each.evaluate for kind, each in QUERIES.items()},
    At: _at,
    WithToken: _with_token,
    Near: _near,
    Filtered: _filtered,
}

if _undeclared := set(Question.__subclasses__()) - ASK.keys():
    raise TypeError(f"no handler is declared with @query for {_undeclared}")

_EMPTY: Final = State()
_EMPTY.retention = Retention(max_bytes=1)


def authorize(state: State, question: Question) -> None:
    """Refuse a caller who would be refused whatever the answer is, without evaluating it.

    Raises:
        PermissionDenied: the token is unknown, or may not ask that.
    """
    if not isinstance(question, WithToken):
        return
    plain = plain_question(question)
    caller = Caller(View(state), question.secret, question.manner)
    if isinstance(plain, DumpNodes | ListIntentions):
        caller.granted  # noqa: B018 - these resolve the token at their first row
    elif isinstance(plain, ReadChanges):  # an empty state lacks its index
        plain = replace(plain, after=None)
    elif isinstance(plain, PlanRollback):
        plain = replace(plain, index=0, time=0)
    QUERIES[type(plain)].evaluate_as(View(_EMPTY), caller, plain, None)


def ask(view: View, question: Question) -> object:
    """Evaluate ``question``; ``view`` records the dependencies."""
    return ASK[type(question)](view, question)

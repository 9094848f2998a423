"""Questions that wrap another with a token, a time, a filter or a sort order."""

from __future__ import annotations

from typing import override

from lictor.registry.model.acl_settings import ACLSettings

from .base import Question


class At(Question, frozen=True, tag="At"):
    """A question about the state at ``index``, or at ``time`` (nanoseconds) if that is not 0.

    Raises:
        Gone: on evaluation, if the history does not have it.
    """

    question: Question
    index: int
    time: int


class Near(Question, frozen=True, tag="Near"):
    """A question in :data:`NEAR`, with its answer sorted by round-trip time to ``node``.

    The sort is stable. Nothing is reordered if ``node`` has no coordinate.
    """

    question: Question
    node: str


class Filtered(Question, frozen=True, tag="Filtered"):
    """A question in :data:`FILTERS`, with its answer filtered by an expression.

    Raises:
        Refused: on evaluation, if the expression is malformed or does not fit the fields.
    """

    question: Question
    expression: str


class WithToken(Question, frozen=True, cache_hash=True, tag="Seen"):
    """A question with an ACL token: it is authorized and its answer is filtered.

    Raises:
        NoToken: on evaluation, if the token does not exist.
        PermissionDenied: on evaluation, if the token may not ask the question.
    """

    question: Question
    secret: str
    """Empty for the anonymous token."""
    manner: ACLSettings = ACLSettings()
    """The ACL settings of the answering server; remote callers omit them."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"Seen({self.question!r})"


_WRAPPERS = frozenset({WithToken, Filtered, Near, At})


def plain_question(question: Question) -> Question:
    """The inner question, without its token, time, filter and sort wrappers."""
    while type(question) in _WRAPPERS:  # a failing isinstance() is slow for structs
        question = question.question  # type: ignore[attr-defined]  # every wrapper has one
    return question


def without_token(question: Question) -> Question:
    """The question as any token asks it."""
    return question.question if isinstance(question, WithToken) else question

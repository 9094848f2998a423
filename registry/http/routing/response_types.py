"""Derives the type of a route's response from the return annotation of its handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from inspect import get_annotations
from types import UnionType
from typing import Union, get_args, get_origin

from lictor.registry.model.commands.base import Command
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.evaluate import RESULTS

from .outcomes import Ask, Propose, Render, Reply, Stream


def alternatives(hint: object) -> tuple[object, ...]:
    """The members of a union; any other type alone."""
    return get_args(hint) if get_origin(hint) in {Union, UnionType} else (hint,)


def response_types(handler: Callable[..., object]) -> tuple[object, ...]:
    """The types that the body of a successful response from ``handler`` can have.

    Raises:
        TypeError: its return annotation does not give them.
    """
    outcome = get_annotations(handler, eval_str=True).get("return")
    bodies = _bodies(outcome, handler.__name__)
    return tuple(dict.fromkeys(each for body in bodies for each in alternatives(body)))


def _bodies(hint: object, handler: str) -> Iterator[object]:
    for outcome in alternatives(hint):
        if get_origin(outcome) is Awaitable:
            yield from _bodies(get_args(outcome)[0], handler)
        elif get_origin(outcome) in {Ask, Propose, Render, Reply, Stream}:
            yield get_args(outcome)[0]
        elif isinstance(outcome, type) and issubclass(outcome, Question) and outcome in RESULTS:
            yield RESULTS[outcome]
        elif isinstance(outcome, type) and issubclass(outcome, Command):
            yield bool  # a command with another result is returned as a Propose
        else:
            raise TypeError(f"{handler} must be annotated with its response type, as Reply[Node]")

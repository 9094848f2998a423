"""Executes a prepared query against the context of one resolution."""

from __future__ import annotations

from collections.abc import Callable

from lictor.registry.errors import RegistryError
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import FindAddress
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.prepared.execute import (
    Caller,
    Execution,
    NameDatacenters,
    QueryDatacenter,
    QueryWithStoredToken,
    execute,
)

from .context import Context
from .reply import Reply


def executed(
    name: str,
    caller: Caller,
    ask: Callable[[Question], Answer | None],
    context: Context,
    reply: Reply,
) -> Execution | None:
    """The result of prepared query ``name``; ``None`` if it does not exist or has no route.

    Raises:
        RegistryError: the registry cannot answer now.
        NeedsFetch: an input must be fetched first.
    """
    steps = execute(name, caller)
    value: object = None
    while True:
        try:
            step = steps.send(value)
        except StopIteration as end:
            found: Execution | None = end.value
            return found
        if isinstance(step, NameDatacenters):
            value = context.datacenters()
        elif isinstance(step, QueryDatacenter):
            value = _elsewhere(step, context, reply)
        elif isinstance(step, QueryWithStoredToken):
            reply.uncacheable = True
            value = _through_servers(step, ask)
        else:
            if isinstance(step, FindAddress):
                reply.uncacheable = True  # the result is specific to this client
            answer = ask(step)
            if answer is None:
                return None
            value = answer.value


def _through_servers(
    step: QueryWithStoredToken, ask: Callable[[Question], Answer | None]
) -> object:
    try:
        answer = ask(step.question)
    except RegistryError:
        return None
    return None if answer is None else answer.value


def _elsewhere(step: QueryDatacenter, context: Context, reply: Reply) -> object:
    """The result from a failover datacenter; empty if it is unreachable."""
    reply.uncacheable = True
    try:
        answer = context.ask_remote(step.question, step.datacenter)
    except RegistryError:
        return ()
    return answer.value if answer is not None else ()

"""Evaluates questions without stalling the event loop.

A question is first evaluated on the loop, within a budget. If that is exceeded, it is evaluated in
a worker thread, on a copy-on-write fork of the state. Writes go on meanwhile and never restart it.
A materialized list is instead brought up to date on the loop, one budget at a time. Callers take
turns at both (:mod:`~lictor.registry.limits.workers`).

Invariants
    I1  An answer shows the state at one index, no lower than the state's when it was asked for.
    I2  An offloaded answer is cached, and live, only if nothing that it read has changed since.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import count
from math import inf
from typing import Final, Protocol

from lictor.registry.errors import Overloaded, ReadElsewhere, RegistryError
from lictor.registry.limits.budget import LOOP_BUDGET, OverBudget
from lictor.registry.limits.callers import Callers
from lictor.registry.limits.workers import Workers
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime
from lictor.runtime.lru import LRUMap
from lictor.runtime.tasks import shield

from .answer import Answer
from .answer_cache import AnswerCache, evaluate
from .evaluate import authorize
from .materializer import plan_of
from .token_lookup import Unresolved, accessor_of

WAKE_UNITS: Final = 32
"""Units that answering one woken blocking query is counted as."""

MAX_TURNS: Final = 32
"""Turns in a row that a list gets before its caller's later questions. Were they all advanced
together, none would be answered until nearly all are."""

MAX_SLOW_QUESTIONS: Final = 256
"""How many slow questions are remembered, so that they are not tried on the loop again."""

MAX_RESOLUTIONS: Final = 5
"""Times that one read waits for the primary datacenter: a token may get stale while it queues."""


class NewTokens(Protocol):
    """Knows of tokens that the state may still lack, during a migration."""

    def may_arrive(self, secret: str) -> bool:
        """Whether a request with ``secret`` must :meth:`wait` before it is authorized."""

    async def wait(self, secret: str) -> None:
        """Return when the token is in the state, or is not expected any more."""


class _Evaluation:
    """One offloaded evaluation, shared by all who ask its question meanwhile."""

    task: asyncio.Task[Answer]

    def __init__(self) -> None:
        self.index = inf
        """The index of the state that it reads. Until it starts, it is recent enough for anyone."""
        self.waiters = 0


class Evaluator:
    """The read path of one server."""

    def __init__(self, answers: AnswerCache, runtime: Runtime) -> None:
        self.clock = runtime.clock
        self._answers = answers
        callers = Callers(runtime.clock, lambda secret: accessor_of(answers.state, secret))
        self.workers = Workers(runtime, callers)
        """Those of the whole server."""
        self._running: dict[Question, _Evaluation] = {}
        self._long: LRUMap[Question, None] = LRUMap(MAX_SLOW_QUESTIONS)
        self.resolve: Callable[[str], Awaitable[None]] | None = None
        """In a secondary datacenter: has the primary resolve a secret."""
        self.new_tokens: NewTokens | None = None

    def find(self, question: Question, *, watched: bool = True) -> Answer | None:
        """The answer, if it is cached or can be evaluated now; else use :meth:`read`.

        It is live if it is ``watched``; see :meth:`AnswerCache.compute`.

        Raises:
            RegistryError: the question is refused.
        """
        new = self.new_tokens
        if new is not None and type(question) is WithToken and new.may_arrive(question.secret):
            return None
        try:
            if not watched and (answer := self._answers.look_up(question)) is not None:
                return answer
            return self._find(question, watched=watched)
        except Unresolved, ReadElsewhere:
            return None

    def _find(self, question: Question, *, watched: bool) -> Answer | None:
        answer = self._answers.cached(question)
        if answer is not None or (self._long and question in self._long):
            return answer
        try:
            return self.workers.attempt(partial(self._answers.compute, question, watched=watched))
        except OverBudget as error:
            self._note(question, error)
            return None

    async def read(self, question: Question, *, watched: bool = True) -> Answer:
        """The answer (I1), as from :meth:`find`. It is not live if the state changed meanwhile.

        Raises:
            RegistryError: the question is refused.
        """
        if self.new_tokens is not None and type(question) is WithToken:
            await self.new_tokens.wait(question.secret)
        for _ in range(MAX_RESOLUTIONS):
            try:
                return await self._read(question, watched=watched)
            except Unresolved as missing:
                assert self.resolve is not None
                await self.resolve(missing.secret)
        raise Overloaded("the token's TTL is shorter than the query takes")

    async def _read(self, question: Question, *, watched: bool) -> Answer:
        if not watched and (answer := self._answers.look_up(question)) is not None:
            return answer
        request_index = self._answers.state.index
        while (answer := self._find(question, watched=watched)) is None:
            if question not in self._long:
                turn = partial(self._in_turn, question, count(1), watched=watched)
                answer = await self.workers.in_turn(turn)
                if answer is not None:
                    break
                continue
            authorize(self._answers.state, question)
            evaluation = self._running.get(question) or self._start(question)
            try:
                answer = await self._join(question, evaluation)
            except RegistryError:
                if evaluation.index >= request_index:
                    raise
            else:
                if answer.live or evaluation.index >= request_index:
                    break
        return answer

    async def admit(self) -> None:
        """Return when a woken blocking query may go on: thousands take several iterations."""
        if (turn := self.workers.admit(WAKE_UNITS)) is not None:
            await turn

    def _in_turn(self, question: Question, turns: Iterator[int], *, watched: bool) -> Answer | None:
        """:meth:`find`, with a whole budget. An earlier turn may have done the work."""
        answer = self._answers.cached(question)
        if answer is not None or question in self._long:
            return answer
        try:
            return self._answers.compute(question, watched=watched)
        except OverBudget as error:
            self._note(question, error)
            if question in self._long or next(turns) >= MAX_TURNS:
                return None
            raise

    def _note(self, question: Question, error: OverBudget) -> None:
        """Remember that ``question`` needs a thread. A subclass only asks for another turn."""
        if type(error) is OverBudget:
            self._long[question] = None

    def _start(self, question: Question) -> _Evaluation:
        evaluation = self._running[question] = _Evaluation()
        evaluation.task = asyncio.get_running_loop().create_task(self._run(question, evaluation))
        return evaluation

    async def _join(self, question: Question, evaluation: _Evaluation) -> Answer:
        """Wait for ``evaluation``; it is cancelled when its last waiter is."""
        evaluation.waiters += 1
        try:
            return await shield(evaluation.task)
        finally:
            evaluation.waiters -= 1
            if not evaluation.waiters and evaluation.task.cancel():
                self._end(question, evaluation)

    async def _run(self, question: Question, evaluation: _Evaluation) -> Answer:
        answers = self._answers
        try:
            with await self.workers.evaluations.acquire() as slot:
                fork = answers.state.fork()
                evaluation.index = fork.index
                with answers.recording() as changes:
                    work = partial(_evaluate_fork, fork, question, answers)
                    answer = await self.workers.offload(slot, work)
            answers.adopt(answer, changes)  # I2
            if answer.weight <= LOOP_BUDGET or plan_of(question):  # it may be materialized next
                self._long.pop(question, None)
            return answer
        finally:
            self._end(question, evaluation)

    def _end(self, question: Question, evaluation: _Evaluation) -> None:
        if self._running.get(question) is evaluation:
            del self._running[question]


def _evaluate_fork(fork: State, question: Question, owner: AnswerCache) -> Answer:
    try:
        return evaluate(fork, question, owner)
    finally:
        fork.release()

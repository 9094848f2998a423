"""Evaluates questions without stalling the event loop.

A question is first evaluated on the loop, within a budget. If that is exceeded, it is evaluated in
a worker thread, on a copy-on-write fork of the state. Writes go on meanwhile and never restart it.

Invariants
    I1  An answer shows the state at one index, no lower than the state's when it was asked for.
    I2  An offloaded answer is cached, and live, only if nothing that it read has changed since.
    I3  One iteration of the loop spends about two budgets at most, besides small questions.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import Final

from lictor.registry.errors import RegistryError
from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget
from lictor.registry.limits.workers import Workers
from lictor.registry.model.questions import Question
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime
from lictor.runtime.lru import LRUMap

from .answer_cache import Answer, AnswerCache, evaluate
from .evaluate import authorize

SMALL_QUESTION_UNITS: Final = 64
"""Work units up to which a question is evaluated at once, however busy the loop is."""

WAKE_UNITS: Final = 32
"""Units that answering one woken blocking query is counted as."""

MAX_SLOW_QUESTIONS: Final = 256
"""How many slow questions are remembered, so that they are not tried on the loop again."""


class _Evaluation:
    """One offloaded evaluation, shared by all who ask its question meanwhile."""

    task: asyncio.Task[Answer]

    def __init__(self) -> None:
        self.index = 0
        """The index of the state that it reads, once it has started."""
        self.waiters = 0


class Evaluator:
    """The read path of one server."""

    def __init__(self, answers: AnswerCache, runtime: Runtime) -> None:
        self.clock = runtime.clock
        self._answers = answers
        self._evaluators = Workers(runtime.offload)
        self.workers = Workers(runtime.offload)
        """For encoding results, which does not wait behind evaluations."""
        self._running: dict[Question, _Evaluation] = {}
        self._long: LRUMap[Question, None] = LRUMap(MAX_SLOW_QUESTIONS)
        self._spent = 0
        """Units spent in this iteration of the loop."""
        self._queue: deque[asyncio.Future[None]] = deque()
        """Callers that wait for an iteration with budget left."""

    def find(self, question: Question, *, watched: bool = True) -> Answer | None:
        """The answer, if it is cached or can be evaluated now; else use :meth:`read`.

        It is live if it is ``watched``; see :meth:`AnswerCache.compute`.

        Raises:
            RegistryError: the question is refused.
        """
        answer = self._answers.cached(question)
        if answer is not None or (self._long and question in self._long):
            return answer
        budget = Budget(LOOP_BUDGET if self._spent < LOOP_BUDGET else SMALL_QUESTION_UNITS)
        try:
            with budget:
                return self._answers.compute(question, watched=watched)
        except OverBudget:
            if budget.limit == LOOP_BUDGET:
                self._long[question] = None
            return None
        finally:
            if budget.spent > SMALL_QUESTION_UNITS and budget.limit == LOOP_BUDGET:
                self._charge(budget.spent)

    async def read(self, question: Question, *, watched: bool = True) -> Answer:
        """The answer (I1), as from :meth:`find`. It is not live if the state changed meanwhile.

        Raises:
            RegistryError: the question is refused.
        """
        request_index = self._answers.state.index
        while (answer := self.find(question, watched=watched)) is None:
            if question not in self._long:
                await self._next_iteration()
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

    async def packed(self, answer: Answer) -> bytes:
        """``answer.packed``, from a worker thread if that takes long."""
        return await self.workers.run(lambda: answer.packed, shared=answer)

    async def admit(self) -> None:
        """Return when a woken blocking query may go on: thousands take several iterations."""
        while self._spent >= LOOP_BUDGET:
            await self._next_iteration()
        self._charge(WAKE_UNITS)

    def _start(self, question: Question) -> _Evaluation:
        evaluation = self._running[question] = _Evaluation()
        evaluation.task = asyncio.get_running_loop().create_task(self._run(question, evaluation))
        return evaluation

    async def _join(self, question: Question, evaluation: _Evaluation) -> Answer:
        """Wait for ``evaluation``; it is cancelled when its last waiter is."""
        evaluation.waiters += 1
        try:
            return await asyncio.shield(evaluation.task)
        finally:
            evaluation.waiters -= 1
            if not evaluation.waiters and evaluation.task.cancel():
                self._end(question, evaluation)

    async def _run(self, question: Question, evaluation: _Evaluation) -> Answer:
        answers = self._answers
        try:
            async with self._evaluators.slots:
                fork = answers.state.fork()
                evaluation.index = fork.index
                with answers.recording() as changes:
                    work = partial(_evaluate_fork, fork, question, answers)
                    answer = await self._evaluators.offload(work)
            answers.adopt(answer, changes)  # I2
            if answer.weight <= LOOP_BUDGET:
                self._long.pop(question, None)
            return answer
        finally:
            self._end(question, evaluation)

    def _end(self, question: Question, evaluation: _Evaluation) -> None:
        if self._running.get(question) is evaluation:
            del self._running[question]

    def _charge(self, units: int) -> None:
        if not self._spent:
            asyncio.get_running_loop().call_soon(self._renew)
        self._spent += units

    def _renew(self) -> None:
        """A new iteration of the loop has a new budget (I3)."""
        self._spent = 0
        for _ in range(min(len(self._queue), LOOP_BUDGET // WAKE_UNITS)):
            waiter = self._queue.popleft()
            if not waiter.done():
                waiter.set_result(None)
        if self._queue:
            self._charge(1)

    async def _next_iteration(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queue.append(waiter)
        await waiter


def _evaluate_fork(fork: State, question: Question, owner: AnswerCache) -> Answer:
    try:
        return evaluate(fork, question, owner)
    finally:
        fork.release()

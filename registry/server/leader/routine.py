"""A background task that runs from gaining leadership until losing it."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ClassVar

import structlog

from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("leader")


class LeaderRoutine:
    """One leader task. Ending it takes effect at once, so it can restart before it is awaited."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._task: asyncio.Task[None] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the routine is running."""
        return self._task is not None

    def begin(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start ``work``, which runs until cancelled, unless it is running."""
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(work(), name=self._name)
            self._task.add_done_callback(self._log_failure)

    def end(self) -> Coroutine[Any, Any, None]:
        """Cancel the task now; the result can be awaited for its end."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
        return _ended(task)

    def _log_failure(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            log.error("leader routine failed", routine=self._name, error=repr(error))


class StateRoutine(ABC):
    """The base of leader routines that only read the state and submit commands."""

    name: ClassVar[str]

    def __init__(
        self, machine: FSM, clock: Clock, submit: Callable[[AnyCommand], Awaitable[object]]
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._routine = LeaderRoutine(self.name)

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    @abstractmethod
    async def _run(self) -> None:
        """Work until cancelled."""


async def _ended(task: asyncio.Task[None] | None) -> None:
    if task is not None:
        await asyncio.gather(task, return_exceptions=True)

"""The watches of a proxy: whatever its last pass has read.

The owner runs a pass whenever :attr:`WatchSet.changed` is set. Reading a resource starts its watch,
and :meth:`WatchSet.sweep` cancels the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Any, Final, cast, get_origin

from lictor import phrases
from lictor.error_codes import DENIALS
from lictor.runtime.interfaces import Clock
from lictor.runtime.lru import LRUMap
from lictor.runtime.projection import Projection, project

from .agent_api import (
    FORBIDDEN,
    Agent,
    AgentFailure,
    AgentRefusal,
    AgentUnreachable,
    Question,
    Reply,
    watch,
)
from .agent_responses import ServiceEntry
from .instances import InstanceWatch

COALESCE: Final = 0.01
"""Seconds within which updates are coalesced into one pass."""

HIDDEN: Final = (
    f"{phrases.PERMISSION_DENIED}: every result is hidden, for lack of service:read or node:read"
    " (mesh:read for routes)"
)

MAX_PROJECTIONS: Final = 16
"""Of one watch. It needs one for each cluster with other settings; outdated ones are evicted."""


class WatchSet:
    """The latest response to each watch. Passes run inside ``async with`` its ``group``.

    ``on_status`` is called when a watch starts failing, and with ``None`` when it recovers.
    """

    def __init__(
        self,
        agent: Agent,
        clock: Clock,
        rng: Random,
        on_status: Callable[[Question, AgentFailure | None], None] = lambda _, __: None,
    ) -> None:
        self._agent = agent
        self._clock = clock
        self._rng = rng
        self._on_status = on_status
        self._tasks: dict[Question, asyncio.Task[None]] = {}
        self._sources: dict[Question, tuple[Agent, Callable[[Reply], object]]] = {}
        self._is_holding = False
        self._paused: dict[Question, asyncio.Event] = {}
        """The watches that wait after a failure; the event ends the wait."""
        self._used: set[Question] = set()
        self._projections: dict[Question, LRUMap[object, Projection[Any]]] = {}
        self.group = asyncio.TaskGroup()
        self.changed = asyncio.Event()
        """Set when a response differs from the last, or a watch fails in a new way or recovers."""
        self.responses: dict[Question, Any] = {}
        """A failing watch keeps its last one."""
        self.failing: dict[Question, AgentFailure] = {}
        self.unconfirmed: dict[Question, float] = {}
        """For a response that is the agent's last known answer: when it was last current."""
        self._hidden: set[Question] = set()
        """Those whose response is an empty list because of ACLs."""

    @property
    def answered(self) -> bool:
        """Whether every watch has a response."""
        return len(self.responses) == len(self._tasks)

    @property
    def attempted(self) -> bool:
        """Whether every watch has a response or has failed."""
        return self.answered or len(self.responses.keys() | self.failing.keys()) == len(self._tasks)

    @property
    def errors(self) -> dict[str, str]:
        """The error of each failing watch, by path; also of one whose results are all hidden."""
        hidden = {question.path: HIDDEN for question in self._hidden}
        return hidden | {question.path: str(why) for question, why in self.failing.items()}

    @property
    def denials(self) -> dict[str, str]:
        """Those of :attr:`errors` that a missing permission causes."""
        hidden = {question.path: HIDDEN for question in self._hidden}
        failing = self.failing.items()
        return hidden | {each.path: str(why) for each, why in failing if why.code in DENIALS}

    def begin_pass(self) -> None:
        """Forget what was read, and that something has changed."""
        self._used.clear()
        self.changed.clear()

    def read[T](self, question: Question, shape: type[T]) -> T | None:
        """The latest response to ``question``; ``None`` while there is none."""

        def decode(reply: Reply) -> T:
            # without ACLs, Consul's API has null for some empty lists
            if get_origin(shape) is tuple and reply.body.strip() == b"null":
                return cast("T", ())
            return reply.decode(shape)

        return self.read_with(question, decode)

    def entry[T](self, kind: str, name: str, shape: type[T]) -> list[T] | None:
        """A config entry in a list, which is empty if it does not exist."""
        question = Question(f"/v1/config/{kind}/{name}", (("durations", "text"),), optional=True)
        return self.read_with(
            question, lambda reply: [] if reply.body == b"{}" else [reply.decode(shape)]
        )

    def read_with[T](self, question: Question, decode: Callable[[Reply], T]) -> T | None:
        """:meth:`read` with a decoder, which may raise AgentFailure. A watch keeps its first."""
        self._used.add(question)
        if question not in self._tasks:
            self._start(question, self._agent, decode)
        return self.responses.get(question)

    def instances(self, question: Question) -> tuple[ServiceEntry, ...] | None:
        """:meth:`read` for a health query. Unchanged instances stay the same objects."""
        self._used.add(question)
        if question not in self._tasks:
            changes = InstanceWatch(self._agent, question.path)
            self._start(question, changes, changes.decode)
            self._projections[question] = LRUMap(MAX_PROJECTIONS)
        return self.responses.get(question)

    def projected[T](
        self,
        question: Question,
        convert: Callable[[ServiceEntry], T | None],
        *,
        key: Callable[[T], Any] | None = None,
    ) -> tuple[T, ...]:
        """:meth:`instances`, converted as by :func:`~lictor.runtime.projection.project`."""
        instances = self.instances(question) or ()
        latest = self._projections[question]
        made: Projection[T] = project(instances, convert, latest.get((convert, key)), key=key)
        latest.put((convert, key), made)
        return made.values

    def sweep(self) -> None:
        """Cancel the watches that this pass has not read."""
        for question in [each for each in self._tasks if each not in self._used]:
            self._tasks.pop(question).cancel()
            del self._sources[question]
            self.responses.pop(question, None)
            self.failing.pop(question, None)
            self.unconfirmed.pop(question, None)
            self._hidden.discard(question)
            self._projections.pop(question, None)

    def restart(self) -> None:
        """Read everything again now. The responses stay until they are replaced."""
        for question, source in self._sources.items():
            self._tasks[question].cancel()
            self._start(question, *source)

    def hold(self) -> None:
        """Repeat a failed watch only on :meth:`retry`, until :meth:`release`."""
        self._is_holding = True

    def release(self) -> None:
        """End :meth:`hold`, and repeat the failed watches now."""
        self._is_holding = False
        self.retry(self._paused)

    def retry(self, questions: Iterable[Question]) -> None:
        """Repeat now those of ``questions`` that wait after a failure."""
        for question in questions:
            if question in self._paused:
                self._paused[question].set()

    async def _pause(self, question: Question, delay: float) -> None:
        resumed = self._paused[question] = asyncio.Event()
        try:
            await self._clock.wait(resumed, until=self._clock.now() + delay)
            if self._is_holding:
                await resumed.wait()
        finally:
            if self._paused.get(question) is resumed:
                del self._paused[question]

    def _start(self, question: Question, agent: Agent, decode: Callable[[Reply], object]) -> None:
        self._sources[question] = agent, decode
        self._tasks[question] = self.group.create_task(self._watch(question, agent, decode))

    async def _watch(
        self, question: Question, agent: Agent, decode: Callable[[Reply], object]
    ) -> None:
        def received(reply: Reply) -> None:
            if (value := decode(reply)) != self.responses.get(question):
                self.responses[question] = value
                self.changed.set()
            if reply.age is not None:
                self.unconfirmed[question] = self._clock.now() - reply.age
            elif self.unconfirmed.pop(question, None) is not None:
                self.changed.set()
            if reply.is_filtered and value == ():
                self._hidden.add(question)
            else:
                self._hidden.discard(question)
            if self.failing.pop(question, None) is not None:
                self._on_status(question, None)
                self.changed.set()

        def failed(failure: AgentFailure) -> None:
            before, self.failing[question] = self.failing.get(question), failure
            is_denied = isinstance(failure, AgentRefusal) and failure.status == FORBIDDEN
            if before is None or (is_denied and isinstance(before, AgentUnreachable)):
                self._on_status(question, failure)
            if type(before) is not type(failure) or str(before) != str(failure):
                self.changed.set()

        pause = partial(self._pause, question)
        clock, rng, is_first = self._clock, self._rng, question not in self.responses
        await watch(agent, clock, rng, question, received, failed, pause=pause, is_first=is_first)

"""The driver of ``AsyncClient``: what is spawned gets a task."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from math import inf
from random import SystemRandom
from typing import Any, Final, Literal, Protocol, Self, override

from lictor.runtime.watchdog import now

from .core.outage import log
from .core.response import Response
from .core.steps import (
    Ask,
    Blocking,
    Effect,
    Follow,
    Follower,
    Request,
    Resource,
    Sleep,
    Spawn,
    Steps,
    Wait,
)
from .core.watch import BlockingQuery
from .errors import ClientClosed
from .http.messages import Query
from .turns import Ticket

_RANDOM: Final = SystemRandom()


class Transport(Protocol):
    """What the driver needs of ``AsyncHTTPClient``."""

    async def request(
        self, method: str, path: str, query: Query | None, *, body: object, timeout: float
    ) -> Response:
        """Send one request. Raises AgentError."""


class AsyncLostEvent(asyncio.Event):
    """An event that is also set as soon as ``is_lost`` holds, even if the loop was blocked."""

    def __init__(self, is_lost: Callable[[float], bool]) -> None:
        super().__init__()
        self._is_lost = is_lost

    @override
    def is_set(self) -> bool:
        if not super().is_set() and self._is_lost(now()):
            self.set()
        return super().is_set()

    @override
    async def wait(self) -> Literal[True]:
        return self.is_set() or await super().wait()


class TaskGroup:
    """Steps that run until they are cancelled together. ``spawn`` overrides :meth:`spawn`."""

    def __init__(
        self,
        http: Transport,
        timeout: float,
        token: Callable[[], str],
        *,
        spawn: Callable[[Steps[None]], None] | None = None,
    ) -> None:
        self._spawn = spawn
        self._http = http
        self._timeout = timeout
        self._token = token
        self._tasks: set[asyncio.Task[Any]] = set()
        self._pid = os.getpid()
        self.is_cancelled = False
        self.holder: weakref.ref[asyncio.Task[Any]] | None = None
        """The task that acquired the resource which these steps maintain."""

    async def run[T](self, steps: Steps[T]) -> T:
        """Run ``steps`` in this task."""
        resume: Callable[[Any], Effect] = steps.send
        result: object = None
        with closing(steps):
            while True:
                try:
                    effect = resume(result)
                except StopIteration as done:
                    value: T = done.value
                    return value
                try:
                    resume, result = steps.send, await self._perform(effect)
                except Exception as error:  # noqa: BLE001  (it is raised inside ``steps``)
                    resume, result = steps.throw, error

    def start[T](self, steps: Steps[T]) -> asyncio.Task[T]:
        """Run ``steps`` in a new task, whose result the caller takes."""
        task = asyncio.create_task(self.run(steps), name="lictor-client")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self.is_cancelled:
            task.cancel()
        return task

    def spawn(self, steps: Steps[None]) -> None:
        """Run ``steps`` in the background."""
        task = self.start(steps)
        task.add_done_callback(_report)
        task.add_done_callback(self._report_abandoned)

    def _report_abandoned(self, task: asyncio.Task[None]) -> None:
        """The end of a loop cancels all its tasks. A holder that still runs will release."""
        if self.holder is None or self.is_cancelled or not task.cancelled():
            return
        if (holder := self.holder()) is None or holder.done():
            self.holder = None
            log("warning", "a lock or registration is no longer renewed: its event loop has ended")

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to a parent process."""
        return self._pid != os.getpid()

    def cancel(self) -> None:
        """End all tasks, from any thread."""
        self.is_cancelled = True
        for task in () if self.is_inherited else self._tasks.copy():
            if not task.get_loop().is_closed():
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def close(self) -> None:
        """End all tasks, and wait for those of this loop."""
        self.cancel()
        loop = asyncio.get_running_loop()
        own = [task for task in self._tasks.copy() if task.get_loop() is loop]
        if own and not self.is_inherited:
            await asyncio.wait(own)

    async def _perform(self, effect: Effect) -> object:
        match effect:
            case Request(method, path, query, body, timeout):
                return await self._http.request(
                    method, path, query, body=body, timeout=timeout or self._timeout
                )
            case Sleep(seconds):
                await asyncio.sleep(seconds)
            case Wait(ticket, seconds):
                await _wait(ticket, seconds)
            case Spawn(steps):
                (self._spawn or self.spawn)(steps)
            case Blocking(function):
                return await asyncio.to_thread(function)
            case Ask.TOKEN:
                return self._token()
            case Ask():
                return now() if effect is Ask.NOW else _RANDOM.random()
        return None


async def _wait(ticket: Ticket, seconds: float) -> None:
    loop, woken = asyncio.get_running_loop(), asyncio.Event()

    def wake() -> None:
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(woken.set)

    ticket.wake = wake
    if not ticket.is_granted:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if seconds == inf else seconds):
                await woken.wait()


def _report(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()):
        log("error", "background work of the client ended: %r", error)


class TaskDriver:
    """Runs the steps of one client, and ends them when it is closed.

    ``token`` returns the token that ``http`` sends, if that can change. ``fallback`` takes over a
    follower whose event loop has ended.
    """

    def __init__(
        self,
        http: Transport,
        timeout: float,
        *,
        token: Callable[[], str] = str,
        fallback: Follow | None = None,
    ) -> None:
        self._fallback = fallback
        self._new_group = partial(TaskGroup, http, timeout, token)
        self._is_closed = False
        self._groups: weakref.WeakSet[TaskGroup] = weakref.WeakSet()
        self._resources: dict[TaskGroup, Resource[object]] = {}
        self._followers: set[TaskFollower] = set()
        """The loop has only weak references to tasks."""
        self._releases: set[asyncio.Task[None]] = set()

    def group(self) -> TaskGroup:
        """A new group, which :meth:`close` cancels. Raises ClientClosed."""
        self._require_open()
        self._groups.add(group := self._new_group())
        return group

    async def run[T](self, steps: Steps[T]) -> T:
        """The result of ``steps``, which spawn nothing."""
        self._require_open()
        return await self._new_group().run(steps)

    def watch[T](self, query: BlockingQuery[T]) -> TaskWatch[T]:
        """An iterator over the results of ``query``."""
        return TaskWatch(self.group, query)

    @asynccontextmanager
    async def hold[T](self, resource: Resource[T]) -> AsyncIterator[T]:
        """Hold ``resource`` until the block ends or the client is closed."""
        opened, release = await self.acquire(resource)
        try:
            yield opened
        finally:
            await release()

    async def acquire[T](self, resource: Resource[T]) -> tuple[T, Callable[[], Awaitable[None]]]:
        """Open ``resource``; return its value, and what releases it before :meth:`close` does."""
        group = self.group()
        self._resources[group] = resource
        if holder := asyncio.current_task():
            group.holder = weakref.ref(holder)
        try:
            opening = group.start(resource.open())
            # It can fail after the caller was cancelled, and asyncio logs an unread exception.
            opening.add_done_callback(lambda task: task.cancelled() or task.exception())
            await asyncio.wait([opening])
            if opening.cancelled():
                raise ClientClosed("the client was closed")
            return opening.result(), lambda: self._release(group)
        except BaseException:
            await self._release(group)
            raise

    def follow(self, steps: Callable[[], Steps[None]]) -> TaskFollower:
        """Run ``steps`` in the background."""
        follower = TaskFollower(
            steps, self.group(), fallback=self._fallback, on_stop=self._followers.discard
        )
        self._followers.add(follower)
        return follower

    async def close(self) -> None:
        """Give up what is held, last first, and end watches and tasks."""
        self._is_closed = True
        for group in list(self._groups):  # first, or a waiter would get a lock that is released
            await group.close()
        for group in reversed(self._resources.copy()):
            await self._release(group)
        for follower in self._followers.copy():
            follower.stop()
        loop = asyncio.get_running_loop()
        if releases := [task for task in self._releases.copy() if task.get_loop() is loop]:
            await asyncio.wait(releases)

    async def _release(self, group: TaskGroup) -> None:
        """Give up what ``group`` holds, even if the caller is cancelled again, as anyio does."""

        async def release(resource: Resource[object]) -> None:
            await group.close()
            await self._new_group(spawn=self._retry).run(resource.close())

        if (resource := self._resources.pop(group, None)) and not group.is_inherited:
            self._releases.add(task := asyncio.create_task(release(resource)))
            task.add_done_callback(self._releases.discard)
            await asyncio.shield(task)

    def _retry(self, steps: Steps[None]) -> None:
        if not self._is_closed:
            self.group().spawn(steps)

    def _require_open(self) -> None:
        if self._is_closed:
            raise ClientClosed("the client is closed")


class TaskFollower:
    """See ``Follower``. When its task can no longer run, ``fallback`` goes on with ``steps``.

    The next loop would not do: that of an async view under WSGI lasts for one request.
    """

    def __init__(
        self,
        steps: Callable[[], Steps[None]],
        group: TaskGroup,
        *,
        fallback: Follow | None,
        on_stop: Callable[[TaskFollower], None],
    ) -> None:
        self._steps = steps
        self._group = group
        self._fallbacks = [fallback] if fallback else []
        """The thread that pops it uses it. A fork could leave a lock held."""
        self._on_stop = on_stop
        self._is_stopped = False
        self._successor: Follower | None = None
        self._task = group.start(steps())
        self._task.add_done_callback(_report)
        self._task.add_done_callback(lambda _: self.revive())

    def revive(self) -> None:
        """Hand over to the fallback if the task has died."""
        if self._successor is not None:
            self._successor.revive()
        elif not self._group.is_cancelled and self._has_died():
            try:
                self._successor = self._fallbacks.pop()(self._steps)
            except IndexError, ClientClosed:
                return
            self._group.cancel()
            if self._is_stopped:  # by another thread, meanwhile
                self._successor.stop()

    def stop(self) -> None:
        """End it for good."""
        self._is_stopped = True
        self._on_stop(self)
        self._group.cancel()
        if self._successor is not None:
            self._successor.stop()

    def _has_died(self) -> bool:
        """A loop that has stopped may run again, unless the caller has gone on to another."""
        loop = self._task.get_loop()
        if self._task.done() or loop.is_closed() or self._group.is_inherited:
            return True
        try:
            return not loop.is_running() and asyncio.get_running_loop() is not loop
        except RuntimeError:
            return False


class TaskWatch[T]:
    """See ``AsyncWatch``. A query outlives a cancelled wait for it, so no result is lost."""

    def __init__(self, new_group: Callable[[], TaskGroup], query: BlockingQuery[T]) -> None:
        self._new_group = new_group
        self._group = new_group()
        self._query = query
        self._pending: asyncio.Task[T] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._group.is_cancelled:
            raise StopAsyncIteration
        if self._is_stranded():
            self._group.cancel()
            self._group, self._pending = self._new_group(), None
        self._pending = pending = self._pending or self._group.start(self._query.next())
        if not pending.done():
            await asyncio.wait([pending])
        self._pending = None
        if pending.cancelled():
            raise StopAsyncIteration
        return pending.result()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._group.close()

    def close(self) -> None:
        """End the iteration."""
        self._group.cancel()

    def _is_stranded(self) -> bool:
        """Whether the query belongs to another loop or process, and will bring no result here."""
        if (pending := self._pending) is None:
            return self._group.is_inherited
        if pending.done():
            return pending.cancelled()
        return pending.get_loop() is not asyncio.get_running_loop()

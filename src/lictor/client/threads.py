"""The driver of ``Client`` and of the CLI: requests block, and what is spawned gets a thread.

A forked child starts the followers again. Resources stay the parent's: the child neither maintains
nor ends them, and sees its locks as lost. Green threads survive a fork, and end at their next step.
"""

from __future__ import annotations

import _thread
import os
import socket
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final, Self, override

from lictor.runtime.watchdog import now

from . import forks
from .core.outage import log
from .core.steps import Ask, Blocking, Effect, Request, Resource, Sleep, Spawn, Steps, Wait
from .core.watch import BlockingQuery
from .errors import ClientClosed
from .http.base import ANSWER_TIMEOUT
from .http.blocking import HTTPClient
from .http.connections import Cancellation, Cancelled, is_green
from .http.pool import is_pooled

THREAD_NAME: Final = "lictor-client"
JOIN_TIMEOUT: Final = 1.0
"""Seconds. Only a thread that is connecting cannot be interrupted, and it will send nothing."""
CATCH_UP_TIMEOUT: Final = 1.0
"""Seconds after a follower's restart in which its readers wait for its first response."""
CATCH_UP_INTERVAL: Final = 0.002


def _random() -> float:
    """From 0 to 1. ``random`` loads slowly, and a forked child could share its state."""
    return int.from_bytes(os.urandom(4)) / 2**32


class LostEvent(threading.Event):
    """An event that is also set as soon as ``is_lost`` holds, before any thread has noticed."""

    def __init__(self, is_lost: Callable[[float], bool]) -> None:
        super().__init__()
        self._is_lost = is_lost
        forks.subscribe(self)

    @override
    def is_set(self) -> bool:
        forks.notice()
        if not super().is_set() and self._is_lost(now()):
            self.set()
        return super().is_set()

    @override
    def wait(self, timeout: float | None = None) -> bool:
        return self.is_set() or super().wait(timeout) or self.is_set()

    def after_fork(self) -> None:
        """Be set, with a lock that no vanished thread holds."""
        super().__init__()
        self.set()


class ThreadGroup:
    """Steps that run until they are cancelled together. ``spawn`` overrides :meth:`spawn`."""

    def __init__(
        self,
        http: HTTPClient,
        timeout: float = ANSWER_TIMEOUT,
        *,
        spawn: Callable[[Steps[None]], None] | None = None,
    ) -> None:
        self._spawn = spawn
        self._http = http
        self._timeout = timeout
        self._cancellation = Cancellation()
        self._threads: set[threading.Thread] = set()
        self._pid = os.getpid()
        self._has_paused = False
        self.has_crashed = False
        """Whether an exception has ended one of its threads."""

    @property
    def is_inherited(self) -> bool:
        """Whether it belongs to a parent process."""
        return self._pid != os.getpid()

    def run[T](self, steps: Steps[T]) -> T:
        """Run ``steps`` in this thread. Raises Cancelled."""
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
                    resume, result = steps.send, self._perform(effect)
                except Exception as error:  # noqa: BLE001  (it is raised inside ``steps``)
                    resume, result = steps.throw, error

    def spawn(self, steps: Steps[None]) -> None:
        """Run ``steps`` in a new thread."""

        def run() -> None:
            try:
                with suppress(Cancelled):
                    self.run(steps)
            except BaseException:
                self.has_crashed = True
                raise
            finally:
                self._threads.discard(threading.current_thread())

        if self._cancellation.is_cancelled:
            return
        if forks.is_uwsgi_master():
            log(
                "warning",
                "a worker can hang if uWSGI forks it while the master holds a lock or a"
                " registration: register with shared=True, or use --lazy-apps",
            )
        thread = threading.Thread(target=run, name=THREAD_NAME, daemon=True)
        self._threads.add(thread)
        thread.start()

    def cancel(self) -> None:
        """End all steps, and wait for their threads."""
        if self.is_inherited:  # its sockets are the parent's too
            return
        self._cancellation.cancel()
        until = now() + JOIN_TIMEOUT
        for thread in self._threads.copy():
            if thread.is_alive() and thread is not threading.current_thread():
                thread.join(max(until - now(), 0))

    def wait_for_pause(self, until: float) -> None:
        """Wait until its steps have done what was due, and pause or send a blocking query."""
        with suppress(Cancelled):
            while not self._has_paused and self._threads and now() < until:
                if threading.current_thread().name == THREAD_NAME:  # it would wait for itself
                    return
                self._cancellation.sleep(CATCH_UP_INTERVAL)

    def after_fork(self) -> None:
        """In the child: let go of the parent's connections."""
        self._cancellation.after_fork()

    def _perform(self, effect: Effect) -> object:
        match effect:
            case Request(method, path, query, body, timeout):
                self._cancellation.sleep(0)
                self._has_paused |= not is_pooled(method, path, query)
                return self._http.request(
                    method,
                    path,
                    query,
                    body=body,
                    timeout=timeout or self._timeout,
                    cancellation=self._cancellation,
                )
            case Sleep(seconds):
                self._has_paused = True
                self._cancellation.sleep(seconds)
            case Wait(ticket, seconds):
                self._cancellation.wait(ticket, seconds)
            case Spawn(steps):
                (self._spawn or self.spawn)(steps)
            case Blocking(function):
                return function()
            case Ask.TOKEN:
                return self._http.credentials.token()
            case Ask():
                return now() if effect is Ask.NOW else _random()
        return None


class ThreadDriver:
    """Runs the steps of one client, and ends them when it is closed."""

    def __init__(self, http: HTTPClient, timeout: float = ANSWER_TIMEOUT) -> None:
        self._http = http
        self._timeout = timeout
        self._is_closed = False
        self._groups: weakref.WeakSet[ThreadGroup] = weakref.WeakSet()
        self._resources: dict[ThreadGroup, Resource[object]] = {}
        self._followers: set[ThreadFollower] = set()
        self._lock = threading.RLock()
        forks.subscribe(self)

    def group(self) -> ThreadGroup:
        """A new group, which :meth:`close` cancels. Raises ClientClosed."""
        forks.notice()
        with self._lock:
            self._require_open()
            self._groups.add(group := ThreadGroup(self._http, self._timeout))
        return group

    def run[T](self, steps: Steps[T]) -> T:
        """The result of ``steps``, which spawn nothing."""
        forks.notice()
        self._require_open()
        return ThreadGroup(self._http, self._timeout).run(steps)

    def watch[T](self, query: BlockingQuery[T]) -> ThreadWatch[T]:
        """An iterator over the results of ``query``."""
        return ThreadWatch(self, query)

    @contextmanager
    def hold[T](self, resource: Resource[T]) -> Iterator[T]:
        """Hold ``resource`` until the block ends or the client is closed."""
        opened, release = self.acquire(resource)
        try:
            yield opened
        finally:
            release()

    def acquire[T](self, resource: Resource[T]) -> tuple[T, Callable[[], None]]:
        """Open ``resource``; return its value, and what releases it before :meth:`close` does."""
        group = self.group()
        try:
            try:
                opened = group.run(resource.open())
            except Cancelled:
                raise ClientClosed("the client was closed") from None
        except BaseException:
            self._resources[group] = resource
            self._release(group)
            raise
        self._resources[group] = resource
        return opened, lambda: self._release(group)

    def follow(self, steps: Callable[[], Steps[None]]) -> ThreadFollower:
        """Run ``steps`` in the background, also in forked children."""
        follower = ThreadFollower(steps, self.group, on_stop=self._followers.discard)
        self._followers.add(follower)
        return follower

    def after_fork(self) -> None:
        """In the child: forget the parent's work, and follow again."""
        self._lock = threading.RLock()
        for group in list(self._groups):
            if group.is_inherited:
                self._groups.discard(group)
                self._resources.pop(group, None)
                group.after_fork()
        for follower in self._followers.copy():
            if is_green(socket.socket):
                # Thread.start would switch to an event loop that is still the parent's too.
                _thread.start_new_thread(follower.restart, ())
            else:
                forks.prepare_for_gevent()
                follower.restart()

    def close(self) -> None:
        """Give up what is held, last first, and end watches and threads."""
        forks.notice()
        with self._lock:
            self._is_closed = True
            groups = list(self._groups)
        self._followers.clear()
        for group in groups:  # first, or a waiter would get a lock that is released below
            group.cancel()
        for group in reversed(self._resources.copy()):
            self._release(group)
        self._http.close()

    def _release(self, group: ThreadGroup) -> None:
        if (resource := self._resources.pop(group, None)) and not group.is_inherited:
            group.cancel()
            ThreadGroup(self._http, self._timeout, spawn=self._retry).run(resource.close())

    def _retry(self, steps: Steps[None]) -> None:
        with suppress(RuntimeError):  # the client is closed, or the interpreter is exiting
            self.group().spawn(steps)

    def _require_open(self) -> None:
        if self._is_closed:
            raise ClientClosed("the client is closed")


class ThreadFollower:
    """See ``Follower``. It gets a new thread after a fork, and if its thread has crashed."""

    def __init__(
        self,
        steps: Callable[[], Steps[None]],
        new_group: Callable[[], ThreadGroup],
        *,
        on_stop: Callable[[ThreadFollower], None],
    ) -> None:
        self._steps = steps
        self._new_group = new_group
        self._on_stop = on_stop
        self._is_stopped = False
        self._catch_up_until = 0.0
        self._restartable: dict[ThreadGroup, bool] = {}
        """The thread that pops the group restarts it. A fork could leave a lock held."""
        self._start()

    def revive(self) -> None:
        """Start it again if it has died, and let it catch up.

        A new worker inherits what its master read at import, which may be days old.
        """
        self.restart()
        if self._catch_up_until:
            self._group.wait_for_pause(self._catch_up_until)
            if now() >= self._catch_up_until:
                self._catch_up_until = 0.0

    def restart(self) -> None:
        """Start it again if it has died."""
        group = self._group
        if (group.has_crashed or group.is_inherited) and self._restartable.pop(group, False):
            if group.has_crashed:
                log("warning", "a thread of the client has ended, and is started again")
            self._catch_up_until = now() + CATCH_UP_TIMEOUT
            with suppress(ClientClosed):
                self._start()

    def stop(self) -> None:
        """End it for good."""
        self._is_stopped = True
        self._on_stop(self)
        self._group.cancel()

    def _start(self) -> None:
        self._group = group = self._new_group()
        if not self._is_stopped:
            self._restartable[group] = True
            forks.when_threads_are_safe(partial(group.spawn, self._steps()))


class ThreadWatch[T]:
    """See ``Watch``. Its queries run in the thread that iterates."""

    def __init__(self, driver: ThreadDriver, query: BlockingQuery[T]) -> None:
        self._driver = driver
        self._query = query
        self._group = driver.group()
        self._is_closed = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            if self._is_closed:
                raise Cancelled
            if self._group.is_inherited:
                self._group = self._driver.group()
            return self._group.run(self._query.next())
        except Cancelled, ClientClosed:
            raise StopIteration from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the iteration."""
        self._is_closed = True
        self._group.cancel()

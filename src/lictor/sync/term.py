"""One term as leader: its threads, their retries, and what they report."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, override

import structlog

from lictor.client import Client, ClientClosed, ClientError, HeldLock, Op, TransactionFailed, Watch
from lictor.runtime.backoff import Backoff

from .catalog_plan import MAX_OPERATIONS
from .errors import Problem, SyncError
from .health import Health
from .metrics import SyncMetrics

log = structlog.get_logger("sync")

FIRST_RETRY: Final = 0.1
MAX_RETRY: Final = 3.0
REFUSAL_RETRY: Final = 30.0
"""Seconds before a refused write is sent again: a permission or a quota may have changed."""


class Ended(Exception):
    """The lock was lost or is being released. Nothing more may be written."""


class Tasks:
    """Threads that repeat their steps until the end. ``now`` is a monotonic clock, in seconds."""

    def __init__(self, now: Callable[[], float], health: Health | None = None) -> None:
        self.health = health or Health()
        self.now = now
        self.ended = threading.Event()
        self.crash: Exception | None = None
        """A bug in a thread. It ends the other threads, and then the process."""

    def require(self) -> None:
        """Raise :class:`Ended` after the end."""
        if self.ended.is_set():
            raise Ended

    def pause(self, seconds: float) -> None:
        """Wait, and then :meth:`require`."""
        self.ended.wait(seconds)
        self.require()

    def repeat(self, task: str, step: Callable[[], None], *, is_vital: bool = False) -> None:
        """Call ``step`` in a new thread until the end, with a backoff after a failure.

        While a vital task fails the copy is not ready, and in time it gives up the lock.
        """
        run = partial(self._run, task, step, is_vital=is_vital)
        threading.Thread(target=run, name=task, daemon=True).start()

    def _run(self, task: str, step: Callable[[], None], *, is_vital: bool) -> None:
        retries = Retries(task)
        try:
            while True:
                self.require()
                try:
                    step()
                except (ClientError, SyncError) as error:
                    self.require()
                    self.health.metrics.failures.labels(task).inc()
                    if is_vital:
                        self.health.failed(task, error, now=self.now())
                    self.pause(retries.failed(error))
                else:
                    retries.succeeded()
                    if is_vital:
                        self.health.succeeded(task)
        except Ended, ClientClosed:
            self.ended.set()
        except Exception as error:  # noqa: BLE001  (the main thread raises it)
            self.crash = error
            self.ended.set()


class Term(Tasks):
    """The work that is done under ``lock``."""

    def __init__(
        self,
        lock: HeldLock[threading.Event],
        now: Callable[[], float],
        health: Health | None = None,
    ) -> None:
        super().__init__(now, health)
        self.lock = lock
        self._watches: set[Watch[Any]] = set()

    def end(self) -> None:
        """End the term's threads, also those that wait for a change in the catalog."""
        self.ended.set()
        for watch in self._watches.copy():
            watch.close()

    @contextmanager
    def watching[T](self, watch: Watch[T]) -> Iterator[Watch[T]]:
        """``watch``, which is closed when the block or the term ends."""
        self._watches.add(watch)
        try:
            self.require()
            yield watch
        finally:
            self._watches.discard(watch)
            watch.close()

    @override
    def require(self) -> None:
        """Raise :class:`Ended` unless the lock is still held."""
        if self.ended.is_set() or self.lock.lost.is_set():
            raise Ended

    def write_keys(self, client: Client, operations: Sequence[Op]) -> None:
        """Apply ``operations`` in batches, which the servers refuse once the lock is lost."""
        fence = Op.check_session(self.lock.key, self.lock.session)
        for at in range(0, len(operations), MAX_OPERATIONS):
            self.require()
            try:
                client.kv.transaction(fence, *operations[at : at + MAX_OPERATIONS])
            except TransactionFailed as error:
                if 0 in error.errors:
                    raise Ended from error
                raise


class Retries:
    """The failures in a row of ``task``. Each kind is logged once."""

    def __init__(self, task: str) -> None:
        self._task = task
        self._backoff = Backoff(FIRST_RETRY, MAX_RETRY)
        self._kinds: set[object] = set()

    def failed(self, error: Exception) -> float:
        """Count ``error``; return the seconds to wait."""
        if (kind := (type(error), getattr(error, "status", 0))) not in self._kinds:
            self._kinds.add(kind)
            log.warning("failed, and is retried", task=self._task, error=str(error))
        return self._backoff.next()

    def succeeded(self) -> None:
        """End the row."""
        if self._kinds:
            log.info("recovered", task=self._task)
            self._kinds.clear()
            self._backoff.reset()


class Reporter:
    """Logs each problem once for as long as it lasts."""

    def __init__(self, direction: str, metrics: SyncMetrics) -> None:
        self._count = metrics.problems.labels(direction)
        self._direction = direction
        self._known: set[Problem] = set()

    def update(self, problems: Iterable[Problem]) -> None:
        """``problems`` are all that there are now."""
        current = set(problems)
        for subject, reason in sorted(current - self._known):
            log.warning(
                "found a problem", to=self._direction, name=subject[:200], reason=reason[:500]
            )
        self._known = current
        self._count.set(len(current))

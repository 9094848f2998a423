"""Tells objects that they are in a forked child, also where Python's fork hooks do not run.

uWSGI forks in C and has a hook of its own, which an application may replace. So code that needs
background work also calls :func:`notice` before using its result.

uWSGI also forks without taking the GIL. If a thread of its master holds the GIL just then, the
worker hangs for good. So followers start only in the workers.
"""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol


class ForkAware(Protocol):
    """An object with threads or locks, which a child cannot use as they are."""

    def after_fork(self) -> None:
        """Called once in each child."""


class _Forks:
    def __init__(self) -> None:
        self.subscribers: weakref.WeakSet[ForkAware] = weakref.WeakSet()
        self.postponed: list[Callable[[], None]] = []
        self._pid = os.getpid()

    def notice(self) -> None:
        if (pid := os.getpid()) != self._pid:
            self._pid = pid
            self.postponed.clear()  # the subscribers start their own work again
            for each in list(self.subscribers):
                each.after_fork()
        while self.postponed and not is_uwsgi_master():  # it has become a worker itself
            with suppress(IndexError):  # another thread took the last
                self.postponed.pop()()


_FORKS: Final = _Forks()

notice: Final = _FORKS.notice
"""Tell the subscribers if this process is a child that has not told them yet."""


def subscribe(subscriber: ForkAware) -> None:
    """Tell ``subscriber`` of every later fork, for as long as it exists."""
    notice()  # an earlier fork does not concern it
    _FORKS.subscribers.add(subscriber)


def is_uwsgi_master() -> bool:
    """Whether uWSGI forks its workers from this process."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    return not uwsgi.worker_id() and uwsgi.masterpid() in {0, os.getpid()}


def when_threads_are_safe(start: Callable[[], None]) -> None:
    """Call ``start`` now, or under uWSGI once this process is a worker, which a master never is."""
    if is_uwsgi_master():
        _hook_uwsgi()  # again: importing uwsgidecorators replaces the hook
        _FORKS.postponed.append(start)
    else:
        start()


def prepare_for_gevent() -> None:
    """Import what gevent imports on first use, if this process has gevent.

    A worker of gunicorn applies gevent's patches after the fork, when our threads already run.
    Threads that then import one module at the same time crash or deadlock.
    """
    if (gevent := sys.modules.get("gevent")) is not None:
        for setting in ("loop", "resolver", "threadpool", "format_context"):
            getattr(gevent.config, setting)


class _PostForkHook:
    def __init__(self, earlier: Callable[[], object] | None) -> None:
        self._earlier = earlier

    def __call__(self) -> None:
        notice()
        if self._earlier is not None:
            self._earlier()


def _hook_uwsgi() -> None:
    if (uwsgi := sys.modules.get("uwsgi")) is not None:
        earlier = getattr(uwsgi, "post_fork_hook", None)
        if not isinstance(earlier, _PostForkHook):
            vars(uwsgi)["post_fork_hook"] = _PostForkHook(earlier)


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=notice)
_hook_uwsgi()

"""Tells objects that they are in a forked child, also where Python's fork hooks do not run.

uWSGI forks in C and has a hook of its own, which an application may replace. So whoever depends on
background work also calls :func:`notice` before using its result.
"""

from __future__ import annotations

import os
import sys
import weakref
from typing import Final, Protocol


class ForkAware(Protocol):
    """An object with threads or locks, which a child cannot use as they are."""

    def after_fork(self) -> None:
        """Called once in each child."""


class _Forks:
    def __init__(self) -> None:
        self.subscribers: weakref.WeakSet[ForkAware] = weakref.WeakSet()
        self._pid = os.getpid()

    def notice(self) -> None:
        if (pid := os.getpid()) != self._pid:
            self._pid = pid
            for each in list(self.subscribers):
                each.after_fork()


_FORKS: Final = _Forks()

notice: Final = _FORKS.notice
"""Tell the subscribers if this process is a child that has not told them yet."""


def subscribe(subscriber: ForkAware) -> None:
    """Tell ``subscriber`` of every later fork, for as long as it exists."""
    notice()  # an earlier fork does not concern it
    _FORKS.subscribers.add(subscriber)


def _install_hooks() -> None:
    if hasattr(os, "register_at_fork"):  # not on Windows
        os.register_at_fork(after_in_child=notice)
    if (uwsgi := sys.modules.get("uwsgi")) is not None:
        earlier = getattr(uwsgi, "post_fork_hook", None)

        def post_fork_hook() -> None:
            notice()
            if earlier is not None:
                earlier()

        vars(uwsgi)["post_fork_hook"] = post_fork_hook


_install_hooks()

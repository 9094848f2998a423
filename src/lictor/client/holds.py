"""What ``lock`` and ``register`` return: a context manager and decorator that can be used again.

Each use has a resource of its own, so two threads or tasks that share a lock exclude each other.
"""

from __future__ import annotations

import inspect
import os
import sys
import threading
import warnings
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from typing import TYPE_CHECKING, Any

from .core.steps import Resource

if TYPE_CHECKING:
    from .tasks import TaskDriver
    from .threads import ThreadDriver


class _Uses[R]:
    """The function that ends each running use of ``what``, by its thread or task."""

    def __init__(self, what: str, current: Callable[[], object]) -> None:
        self._what = what
        self._current = current
        self._releases: dict[object, R] = {}
        self.was_used = False

    def __del__(self) -> None:
        if not (self.was_used or sys.is_finalizing()):
            message = f"{self._what} had no effect: use it in a with statement, or call start()"
            warnings.warn(message, RuntimeWarning, stacklevel=2)

    def begin(self) -> None:
        self.was_used = True
        if self._owner() in self._releases:  # a lock would wait for itself
            raise RuntimeError(f"{self._what} is not reentrant, and its caller already holds it")

    def add(self, release: R) -> None:
        self._releases[self._owner()] = release

    def end(self) -> R:
        """The caller's use, or else the oldest: a shutdown hook may run in another thread."""
        for owner in (self._owner(), *self._releases):
            if (release := self._releases.pop(owner, None)) is not None:
                return release
        raise RuntimeError(f"{self._what} is not held")

    def _owner(self) -> object:
        return os.getpid(), self._current()


class Hold[T]:
    """A lock or a registration: for a ``with`` block, or for each call of a decorated function."""

    def __init__(self, what: str, driver: ThreadDriver, make: Callable[[], Resource[T]]) -> None:
        make()  # bad arguments raise here, and not at the first use
        self._driver = driver
        self._make = make
        self._uses: _Uses[Callable[[], None]] = _Uses(what, threading.current_thread)

    def start(self) -> T:
        """Hold it without a block, until :meth:`stop` or until the client is closed."""
        self._uses.begin()
        opened, release = self._driver.acquire(self._make())
        self._uses.add(release)
        return opened

    def stop(self) -> None:
        """Release the lock, or deregister the service."""
        self._uses.end()()

    def __enter__(self) -> T:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Hold it during each call. Raises TypeError for a coroutine or generator function."""
        self._uses.was_used = True
        if (
            inspect.iscoroutinefunction(function)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        ):
            raise TypeError(
                "the body of a coroutine or generator runs after its call has returned: "
                "use a with statement inside it, or AsyncClient"
            )

        @wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return function(*args, **kwargs)

        return holding


class AsyncHold[T]:
    """:class:`Hold` for ``async with`` and for coroutine functions."""

    def __init__(self, what: str, driver: TaskDriver, make: Callable[[], Resource[T]]) -> None:
        import asyncio  # a program with threads does not load it

        make()  # bad arguments raise here, and not at the first use
        self._driver = driver
        self._make = make
        self._uses: _Uses[Callable[[], Awaitable[None]]] = _Uses(what, asyncio.current_task)

    async def start(self) -> T:
        """See :meth:`Hold.start`."""
        self._uses.begin()
        opened, release = await self._driver.acquire(self._make())
        self._uses.add(release)
        return opened

    async def stop(self) -> None:
        """See :meth:`Hold.stop`."""
        await self._uses.end()()

    async def __aenter__(self) -> T:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __call__[**P, R](
        self, function: Callable[P, Awaitable[R]]
    ) -> Callable[P, Coroutine[Any, Any, R]]:
        """Hold it during each call. Raises TypeError for anything but a coroutine function."""
        self._uses.was_used = True
        if not any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function)))):
            raise TypeError("AsyncClient decorates only coroutine functions")

        @wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> R:
            async with self:
                return await function(*args, **kwargs)

        return holding

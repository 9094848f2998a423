"""Makes one definition of an operation a typed method of both clients.

``KV[Sync].get`` returns an entry and ``KV[Async].get`` a coroutine. ``Sync`` and ``Async`` exist
only for type checkers: at run time the driver decides.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import wraps
from types import MethodType
from typing import Any, Concatenate, Protocol, Self, overload

from .requests import Read
from .steps import Follower, Steps
from .watch import BlockingQuery


class Sync:
    """Methods block."""


class Async:
    """Methods return coroutines."""


class Watch[T](Protocol):
    """An iterator over the current result, and then each different one."""

    def __iter__(self) -> Self: ...
    def __next__(self) -> T: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *_: object) -> None: ...
    def close(self) -> None:
        """End the iteration, also while another thread waits in it."""


class AsyncWatch[T](Protocol):
    """:class:`Watch` for ``async for``."""

    def __aiter__(self) -> Self: ...
    async def __anext__(self) -> T: ...
    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *_: object) -> None: ...
    def close(self) -> None:
        """End the iteration, also while another task waits in it."""


class Driver(Protocol):
    """Performs effects."""

    def run(self, steps: Steps[Any]) -> Any:
        """The result of ``steps``, or a coroutine for it."""

    def watch(self, query: BlockingQuery[Any]) -> Any:
        """A ``Watch`` or an ``AsyncWatch``."""

    def follow(self, steps: Callable[[], Steps[None]]) -> Follower:
        """Run ``steps`` in the background."""


class API[Mode: (Sync, Async)]:
    """A group of operations."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver


class operation[**P, T]:  # noqa: N801 - a decorator
    """Decorates a method that returns steps."""

    def __init__(self, steps: Callable[Concatenate[Any, P], Steps[T]]) -> None:
        @wraps(steps)
        def method(api: API[Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
            return api._driver.run(steps(api, *args, **kwargs))  # noqa: SLF001

        self._method = method

    @overload
    def __get__(self, api: None, owner: object) -> Callable[..., Any]: ...
    @overload
    def __get__(self, api: API[Sync], owner: object) -> Callable[P, T]: ...
    @overload
    def __get__(self, api: API[Async], owner: object) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, api: object, owner: object) -> Callable[..., Any]:
        return self._method if api is None else MethodType(self._method, api)


class watching[**P, T]:  # noqa: N801 - a decorator
    """Decorates a method that returns the read to watch."""

    def __init__(self, read: Callable[Concatenate[Any, P], Read[T]]) -> None:
        @wraps(read)
        def method(api: API[Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
            return api._driver.watch(BlockingQuery(read(api, *args, **kwargs)))  # noqa: SLF001

        self._method = method

    @overload
    def __get__(self, api: None, owner: object) -> Callable[..., Any]: ...
    @overload
    def __get__(self, api: API[Sync], owner: object) -> Callable[P, Watch[T]]: ...
    @overload
    def __get__(self, api: API[Async], owner: object) -> Callable[P, AsyncWatch[T]]: ...
    def __get__(self, api: object, owner: object) -> Callable[..., Any]:
        return self._method if api is None else MethodType(self._method, api)

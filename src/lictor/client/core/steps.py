"""The effects that the core asks of a driver.

An operation is a generator. It yields an effect and is resumed with the result, or the error is
raised at the ``yield``. A cancelled one is closed. ``threads.py`` and ``tasks.py`` are the drivers.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from enum import Enum
from typing import Any, NamedTuple, Protocol, TypeAlias

from lictor.client.http.messages import Query
from lictor.client.turns import Ticket


class Request(NamedTuple):
    """Send a request. The result is a ``Response``; any other status raises ``Refused``."""

    method: str
    path: str
    query: Query | None = None
    body: object = b""
    timeout: float | None = None
    """Seconds; by default the client's."""


class Sleep(NamedTuple):
    """Pause."""

    seconds: float


class Wait(NamedTuple):
    """Pause until ``ticket`` is granted, or for ``seconds``."""

    ticket: Ticket
    seconds: float


class Spawn(NamedTuple):
    """Run other steps concurrently, until they end or the owner of these is closed."""

    steps: Steps[None]


class Blocking(NamedTuple):
    """Call a function that uses the disk."""

    function: Callable[[], object]


class Ask(Enum):
    """Return a value from outside the core."""

    NOW = "seconds on a monotonic clock"
    RANDOM = "from 0 to 1"
    TOKEN = "the ACL token of the next request"  # noqa: S105 - a description


Effect: TypeAlias = Request | Sleep | Wait | Spawn | Blocking | Ask
type Steps[T] = Generator[Effect, Any, T]


class Resource[T](Protocol):
    """Something that is held for the duration of a ``with`` block."""

    def open(self) -> Steps[T]:
        """Acquire it, and spawn what maintains it."""

    def close(self) -> Steps[None]:
        """Give it up, also after a failed :meth:`open`. What was spawned has been cancelled.

        What these steps spawn runs until the client is closed.
        """


class Follower(Protocol):
    """Background work that outlives a fork and the end of its event loop."""

    def revive(self) -> None:
        """Start it again if it has died unnoticed. It is cheap: call it before each use."""

    def stop(self) -> None:
        """End it for good."""


Follow: TypeAlias = Callable[[Callable[[], Steps[None]]], Follower]
"""The method ``follow`` of a driver."""


def now() -> Steps[float]:
    """Seconds on a monotonic clock."""
    moment: float = yield Ask.NOW
    return moment


def jittered(seconds: float) -> Steps[float]:
    """Between half of ``seconds`` and all, so that many clients do not return at once."""
    share: float = yield Ask.RANDOM
    return seconds * (1 + share) / 2


def limited[T](steps: Steps[T], *, until: float, grace: float) -> Steps[T]:
    """``steps``, with requests that time out ``grace`` seconds after ``until`` at the latest."""
    resume: Callable[[Any], Effect] = steps.send
    result: object = None
    try:
        while True:
            try:
                effect = resume(result)
            except StopIteration as done:
                value: T = done.value
                return value
            if isinstance(effect, Request):
                left = max(until - (yield from now()), 0) + grace
                if left < float("inf"):
                    effect = effect._replace(timeout=min(left, effect.timeout or left))
            try:
                resume, result = steps.send, (yield effect)
            except Exception as error:  # noqa: BLE001  (it is raised inside ``steps``)
                resume, result = steps.throw, error
    finally:
        steps.close()

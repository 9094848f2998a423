"""A session that a command holds, and the locks on it: the client's core, run in threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager

from lictor.client.core.lease import TIMING, Timing
from lictor.client.core.locks import Exclusion
from lictor.client.core.sessions import RenewedSession
from lictor.client.core.steps import Steps
from lictor.client.http.blocking import HTTPClient
from lictor.client.threads import ThreadDriver
from lictor.runtime.watchdog import now


class Session:
    """A session and its lease on the local clock. Thread-safe."""

    def __init__(self, driver: ThreadDriver, renewed: RenewedSession, timing: Timing) -> None:
        self.id = renewed.id
        self._driver = driver
        self._renewed = renewed
        self._timing = timing

    @property
    def expires(self) -> float:
        """The instant from which nothing may rely on the session."""
        return self._renewed.lease.expires

    def is_lost(self) -> bool:
        """Whether the session may be gone. After :meth:`begin_use` that is final."""
        return self._renewed.lease.is_lost(now())

    def run[T](self, steps: Steps[T]) -> T:
        """The result of an operation of a lock. Raises AgentError."""
        return self._driver.run(steps)

    def begin_use(self) -> None:
        """Wait for a recent renewal. Raises AgentError."""
        self.run(self._renewed.begin_use(until=now() + self._timing.ttl))

    def monitor(self, exclusion: Exclusion, *, retries: int) -> threading.Event:
        """An event that is set when ``exclusion`` is lost, or if its monitor ends otherwise."""
        lost = threading.Event()

        def watch() -> Steps[None]:
            try:
                yield from exclusion.wait_for_loss(retries=retries)
            finally:
                lost.set()

        self._driver.follow(watch)
        return lost


@contextmanager
def session(
    agent: HTTPClient,
    name: str,
    *,
    behavior: str,
    more: Mapping[str, object] | None = None,
    timing: Timing = TIMING,
) -> Iterator[Session]:
    """Hold a session named ``name`` until the block ends.

    ``more`` holds further session fields. A thread renews the session; if that fails, it expires by
    its TTL and releases its locks.

    Raises:
        AgentError: it cannot be created.
    """
    fields = {"Name": name, **(more or {})}
    if behavior != "release":  # the default
        fields["Behavior"] = behavior
    with (
        closing(ThreadDriver(agent)) as driver,
        driver.hold(RenewedSession(fields, timing)) as renewed,
    ):
        yield Session(driver, renewed, timing)

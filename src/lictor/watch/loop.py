"""The loop of a watch, with Consul's delays between retries."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from lictor.client.core.requests import Read
from lictor.client.core.response import Response
from lictor.client.core.watch import BlockingQuery
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.connections import Cancelled
from lictor.client.threads import ThreadGroup
from lictor.runtime.credentials import POLL_INTERVAL
from lictor.runtime.watchdog import now

from .events import DeliveredEvents
from .plans import EVENT, View

WAIT: Final = 300.0
"""Seconds that a query blocks. The agent's default may be longer than the client waits."""
RETRY: Final = 5.0
MAX_RETRY: Final = 180.0
"""Seconds. The n-th consecutive failure waits n squared times :data:`RETRY`."""


class Watcher:
    """A watch on one view, with its last value. Methods block; run each in its own thread.

    ``on_error`` receives every failure. The watch stops once ``ended`` is set. An event watch
    skips the events in ``delivered``, which it may share with the watch that it replaces.
    """

    def __init__(
        self,
        agent: HTTPClient,
        view: View,
        *,
        on_error: Callable[[str], None],
        ended: threading.Event | None = None,
        delivered: DeliveredEvents | None = None,
    ) -> None:
        self._pending: tuple[ThreadGroup, str] | None = None
        """What runs the latest query, and its token."""
        self._agent = agent
        self._view = view
        self._on_error = on_error
        self._ended = ended or threading.Event()
        self._delivered = delivered or DeliveredEvents()
        read = Read(view.path, self._parse, view.query, self._is_key)
        self._query = BlockingQuery(read, wait=WAIT, by_hash=view.by_hash)

    def changes(self) -> Iterator[tuple[str, Any]]:
        """The current value at once, and then each change, until the watch has ended.

        Yields the index (``0`` for a hash-based view) and the value, which the caller must deliver.
        Failures are reported and retried.
        """
        is_closed = threading.Event()
        threading.Thread(
            target=self._interrupt, args=[is_closed], name="watch", daemon=True
        ).start()
        try:
            yield from self._poll()
        finally:
            is_closed.set()

    def _interrupt(self, is_closed: threading.Event) -> None:
        """Cancel a pending query whose token is replaced, or whose watch has ended."""
        while not is_closed.wait(POLL_INTERVAL):
            if (pending := self._pending) is not None:
                group, token = pending
                if self._ended.is_set() or self._agent.credentials.token() != token:
                    group.cancel()

    def _poll(self) -> Iterator[tuple[str, Any]]:
        failures = 0
        while not self._ended.is_set():
            try:
                group = ThreadGroup(self._agent)
                self._pending = group, self._agent.credentials.token()
                is_new = group.run(self._query.poll())
            except Cancelled:
                continue
            except AgentError as error:
                failures += 1
                delay = min(RETRY * failures**2, MAX_RETRY)
                kind = self._view.kind
                self._on_error(f"the {kind} watch failed, and is retried in {delay:g}s: {error}")
                self._pause(delay)
                continue
            failures = 0
            if not is_new or self._ended.is_set():
                continue
            value = self._query.value
            if self._view.kind == EVENT and (value := self._delivered.claim(value)) is None:
                continue
            yield ("0" if self._view.by_hash else self._query.index), value

    def _pause(self, duration: float) -> None:
        """Wait before a retry, but not once a credential's file has been replaced."""
        failed_with = self._credentials()
        pause(duration, lambda: self._ended.is_set() or self._credentials() != failed_with)

    def _credentials(self) -> object:
        return self._agent.credentials.token(), self._agent.endpoint.context

    def _parse(self, answer: Response) -> Any:
        return None if self._is_key and answer.body == b"null" else self._view.shape(answer.body)

    @property
    def _is_key(self) -> bool:
        return self._view.path.startswith("/v1/kv/")


def pause(duration: float, is_over: Callable[[], bool]) -> None:
    """Sleep for ``duration`` seconds, or until ``is_over``."""
    until = now() + duration
    while not is_over() and (left := until - now()) > 0:
        time.sleep(min(left, POLL_INTERVAL))

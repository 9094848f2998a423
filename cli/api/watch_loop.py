"""The blocking query loop of a watch."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from lictor.client.errors import AgentError, Refused, parsing_response
from lictor.client.http.blocking import HTTPClient

from .locks import POLL_TIMEOUT
from .watch_plans import View

MAX_INDEX_DIGITS: Final = 20
RETRY: Final = 5.0
MAX_RETRY: Final = 180.0
"""Seconds. The n-th consecutive failure waits n squared times :data:`RETRY`."""


class Watcher:
    """A watch on one view, with its last value. Methods block; run each in its own thread.

    ``on_error`` receives every failure. The watch stops once ``ended`` is set.
    """

    def __init__(
        self,
        agent: HTTPClient,
        view: View,
        *,
        on_error: Callable[[str], None],
        ended: threading.Event | None = None,
    ) -> None:
        self._agent = agent
        self._view = view
        self._on_error = on_error
        self._ended = ended or threading.Event()
        self._since = ""
        """The index or hash of the last response; empty if there is none."""
        self._last: Any = ...

    def next(self) -> tuple[str, Any]:
        """Wait for the next change; the first call returns at once.

        Returns the index (``0`` for a hash-based view) and the value. Failures are reported and
        retried.
        """
        failures = 0
        while not self._ended.is_set():
            try:
                since, value = self._poll()
            except AgentError as error:
                failures += 1
                delay = min(RETRY * failures**2, MAX_RETRY)
                reason = error.bare() if isinstance(error, Refused) and self._is_key else str(error)
                kind = self._view.kind
                self._on_error(f'Watch errored: type={kind} error="{reason}" retry={delay:g}s')
                pause(delay, self._ended)
                continue
            failures = 0
            if since == self._since:
                continue
            # An index that went backwards means that the state was replaced: start over.
            was_reset = not self._view.by_hash and int(since) < int(self._since or 0)
            self._since = "" if was_reset else since
            if value != self._last:
                self._last = value
                return ("0" if self._view.by_hash else since), value
        return "0", None

    @property
    def _is_key(self) -> bool:
        return self._view.path.startswith("/v1/kv/")

    def _poll(self) -> tuple[str, Any]:
        view = self._view
        query = {**view.query, "hash" if view.by_hash else "index": self._since or None}
        try:
            answer = self._agent.get(view.path, query, timeout=POLL_TIMEOUT)
        except Refused as refused:
            if refused.status != 404 or not self._is_key:
                raise
            since, value = refused.index, None
        else:
            since = answer.content_hash if view.by_hash else answer.index
            with parsing_response():
                value = view.shape(answer.body)
        if since in {"", "0"}:
            # Without an index every query would return at once, in a busy loop.
            raise AgentError("The answer has no index to watch from")
        if not view.by_hash and not (since.isdecimal() and len(since) <= MAX_INDEX_DIGITS):
            raise AgentError("Unexpected answer: its index is not a number")
        return since, value


def pause(duration: float, ended: threading.Event) -> None:
    """Sleep for ``duration`` seconds, or until ``ended`` is set."""
    ended.wait(duration)

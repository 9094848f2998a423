"""Watches: a read that is repeated as a blocking query."""

from __future__ import annotations

from typing import Final

from lictor.client.errors import AgentError, parsing_response

from .outage import Outage
from .requests import Read, duration, fetch
from .steps import Ask, Sleep, Steps, now

WAIT: Final = 30.0
"""The ``wait`` of a blocking query, in seconds. An agent that hangs is noticed after it."""
GRACE: Final = 10.0
"""Seconds beyond the wait and its jitter of a sixteenth. An agent waits 7 s for a leader."""
POLL_TIMEOUT: Final = 360.0
"""Seconds, without a ``wait``: the agent's default is five minutes."""
MIN_INTERVAL: Final = 0.1
"""Seconds between two queries that bring no change."""
MAX_INDEX_DIGITS: Final = 20


class BlockingQuery[T]:
    """The last result of ``read``, and the index or hash from which to wait for the next."""

    value: T

    def __init__(self, read: Read[T], *, wait: float | None = WAIT, by_hash: bool = False) -> None:
        self._read = read
        self._wait = wait
        self._by_hash = by_hash
        self._since = ""
        self._token = ""
        self._outage = Outage(f"watch of {read.path}")
        self.index = ""
        """Of the last response, or its hash; empty before the first."""

    def reset(self) -> None:
        """Make the next query return at once."""
        self._since = ""

    def poll(self, timeout: float | None = None) -> Steps[bool]:
        """Send one query; return whether ``value`` is new. Raises AgentError."""
        if (token := (yield Ask.TOKEN)) != self._token:  # an index holds for one token only
            self._token, self._since = token, ""
        query = {"hash" if self._by_hash else "index": self._since or None}
        if self._wait is None:
            timeout = POLL_TIMEOUT
        elif self._since:
            query["wait"], timeout = duration(self._wait, "wait"), self._wait * 17 / 16 + GRACE
        # After a failure, another agent may answer, which may never reach this index.
        since, self._since = self._since, ""
        response = yield from fetch(self._read, query, timeout)
        with parsing_response():
            value = self._read.parse(response)
        index = response.content_hash if self._by_hash else response.index
        if index in {"", "0"}:  # every query would return at once, in a busy loop
            raise AgentError("The answer has no index to watch from")
        if not self._by_hash and not (index.isdecimal() and len(index) <= MAX_INDEX_DIGITS):
            raise AgentError("Unexpected answer: its index is not a number")
        # An index that went backwards means that the state was replaced: start over.
        was_reset = not self._by_hash and int(index) < int(since or 0)
        is_new = not self.index or value != self.value
        self.index, self.value = index, value
        self._since = "" if was_reset else index  # last: another thread may fork at any moment
        return is_new

    def next(self) -> Steps[T]:
        """The first result at once, and then each that differs from the last.

        Raises:
            AgentError: one that is not transient. The others are logged and retried.
        """
        while True:
            began = yield from now()
            try:
                is_new = yield from self.poll()
            except AgentError as error:
                if not error.is_transient:
                    raise
                yield from self._outage.pause(error)
                continue
            self._outage.end()
            if is_new:
                return self.value
            yield Sleep(max(began + MIN_INTERVAL - (yield from now()), 0))

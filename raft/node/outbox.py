"""Merges outgoing messages, because each message wakes the member at either end.

Consecutive appends to a peer become one, only the last acknowledgement is sent, and a new commit
index waits for other messages. A merged message means the same as its parts arriving together.
"""

from __future__ import annotations

from collections.abc import Sequence

from lictor.raft.messages import AnyMessage, AppendEntries, AppendEntriesReply, size_of


class Outbox:
    """The queue of outgoing messages, in order per peer.

    Appends are not merged beyond ``max_entries`` or ``max_bytes``; a larger one is sent as it is.
    """

    def __init__(self, *, max_entries: int, max_bytes: int) -> None:
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._queue: list[AnyMessage] = []
        self._last: dict[int, int] = {}
        """The queue position of the last message to each peer."""
        self._is_urgent = False
        """Whether the queue holds more than commit index updates."""

    def __bool__(self) -> bool:
        return bool(self._queue)

    def add(self, messages: Sequence[AnyMessage]) -> None:
        """Queue ``messages``."""
        queue = self._queue
        for message in messages:
            if type(message) is not AppendEntries or message.entries:
                self._is_urgent = True
            at = self._last.get(message.to)
            if at is not None:
                merged = self._merged(queue[at], message)
                if merged is not None:
                    queue[at] = merged
                    continue
            self._last[message.to] = len(queue)
            queue.append(message)

    def take(self, *, flush: bool = False) -> list[AnyMessage]:
        """The messages to send now. Commit index updates alone are held, unless ``flush``."""
        if not self._queue or not (self._is_urgent or flush):
            return []
        queue, self._queue = self._queue, []
        self._last.clear()
        self._is_urgent = False
        return queue

    def _merged(self, first: AnyMessage, then: AnyMessage) -> AnyMessage | None:
        """One message that is equivalent to both, if there is one."""
        if first.term != then.term:
            return None
        if type(first) is AppendEntries and type(then) is AppendEntries:
            return self._merged_append(first, then)
        if type(first) is AppendEntriesReply and type(then) is AppendEntriesReply:
            is_newer = not (first.reject or then.reject) and first.index <= then.index
            return then if is_newer else None
        return None

    def _merged_append(self, first: AppendEntries, then: AppendEntries) -> AppendEntries | None:
        if first.prev_index + len(first.entries) != then.prev_index:
            return None
        entries = first.entries + then.entries
        if (first.entries and then.entries) and (
            len(entries) > self._max_entries or size_of(entries) > self._max_bytes
        ):
            return None
        return AppendEntries(
            first.sender,
            first.to,
            first.term,
            first.prev_index,
            first.prev_term,
            max(first.commit, then.commit),
            entries,
            first.checksums,
        )

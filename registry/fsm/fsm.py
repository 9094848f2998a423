"""The Raft FSM: applies committed entries and invalidates cached answers."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec

from lictor.raft.errors import StorageError
from lictor.raft.machine import LongCommand
from lictor.registry.limits.budget import offloaded, ordered, popped
from lictor.registry.model.format_version import NewerFormat
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.row_source import ChangedRanges, changed_ranges
from lictor.registry.state.commands.format_hold import recorded_format, require_supported
from lictor.registry.state.remote_tokens import RemoteTokens
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.registry.state.weights import LOOP_RECORDS
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.histogram import Stopwatch

from .apply import apply, apply_in_order


def _newer_data(what: str, cause: Exception) -> StorageError:
    return StorageError(
        f"a newer release of Lictor wrote the {what} ({cause}). Start that release, or see "
        '"Going back" in docs/guides/upgrading.md'
    )


class FSM:
    """One server's replicated state and its answer cache."""

    def __init__(self, budget: CacheBudget | None = None) -> None:
        self.state = State()
        self.answers = AnswerCache(self.state, budget=budget)
        self._listeners: list[Callable[[set[Topic]], None]] = []
        self._remote_tokens: RemoteTokens | None = None
        self._resolve_timer: Stopwatch | None = None

    def time_resolutions(self, timer: Stopwatch) -> None:
        """Have ``timer`` time the resolution of tokens in this state and its successors."""
        self.state.resolve_timer = self._resolve_timer = timer

    def use_remote_tokens(self, tokens: RemoteTokens | None) -> None:
        """Have queries find ``tokens`` in this state, and in each that replaces it."""
        self.state.remote_tokens = self._remote_tokens = tokens

    def listen(self, listener: Callable[[set[Topic]], None]) -> None:
        """Call ``listener`` with the topics of every batch applied from now on.

        After a snapshot restore it gets no topics: anything may have changed. After a long command
        the topics of single KV keys are omitted.
        """
        self._listeners.append(listener)

    def unlisten(self, listener: Callable[[set[Topic]], None]) -> None:
        """End :meth:`listen` after the current batch. A listener may call this."""
        self._listeners = [each for each in self._listeners if each != listener]

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> Sequence[object]:
        """Apply committed entries, ascending by index; one result each, errors included."""
        return self._apply(entries, limit=None)

    def apply_some(self, entries: Sequence[tuple[int, bytes]]) -> list[object] | LongCommand:
        """See :class:`~lictor.raft.machine.IncrementalStateMachine`.

        A long command is applied to a fork of the state, by the same code as any other.
        """
        results = self._apply(entries, limit=LOOP_RECORDS)
        if results or not entries:
            return results
        return partial(offloaded, partial(self._apply_to_fork, self.state.fork(), entries[0]))

    def _apply_to_fork(self, fork: State, entry: tuple[int, bytes]) -> Callable[[], object]:
        """Runs in a worker thread; the returned function publishes the change on the loop."""
        [result], touched = apply_in_order(fork, [entry])
        keys: list[str] = []
        topics: set[Topic] = set()
        in_order: list[Topic] = []
        for topic in popped(touched):
            if topic[:2] == ("kv", "key"):
                keys.append(str(topic[2]))
            elif topic not in topics:
                topics.add(topic)
                in_order.append(topic)
        keys.reverse()  # those of a tree are now ascending, and quick to sort
        keys = ordered(keys)
        ranges = changed_ranges(fork, topics)

        def publish() -> object:
            nonlocal topics
            self.state.adopt(fork)
            self.answers.touch_keys("kv", keys)
            self._announce(topics, ranges)
            del topics
            in_order.clear()  # freeing them in the set's random order takes five times as long
            return result

        return publish

    def _apply(self, entries: Sequence[tuple[int, bytes]], *, limit: int | None) -> list[object]:
        restored_at = self.state.restored_at
        try:
            results, touched = apply(self.state, entries, limit=limit)
        except (NewerFormat, msgspec.ValidationError) as error:
            raise _newer_data("Raft log", error) from error
        if self.state.restored_at != restored_at:
            self._replaced()
        else:
            self._announce(touched)
        return results

    def _announce(self, touched: set[Topic], ranges: ChangedRanges | None = None) -> None:
        if touched:
            self.answers.touch(touched, ranges)
            for listener in self._listeners:
                listener(touched)

    def erased_at(self) -> int:
        """See :class:`~lictor.raft.machine.ErasingStateMachine`: the last purge.

        A restore counts too, because it replaces the history that knows of earlier purges. One that
        is staged would be in the snapshot, with all its data, so its end is awaited.
        """
        state = self.state
        last = max(state.partial_history.extent.purged_at, state.restored_at)
        return last - state.offset if last and state.staged is None else 0

    def snapshot(self) -> Callable[[Callable[[bytes], None]], None]:
        """Copy the state; the encoder returned may run in another thread."""
        return self.state.snapshot().write_to

    def rebuild(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Load a snapshot into a new state, in a worker thread.

        The returned function swaps it in atomically, on the event loop.
        """
        stream = iter(chunks)
        try:
            state = State.restored(stream)
            require_supported(recorded_format(state))
        except (NewerFormat, msgspec.ValidationError) as error:
            deque(stream, maxlen=0)  # if the cause is damage, the storage's checksum says so
            raise _newer_data("Raft snapshot", error) from error

        def swap() -> None:
            self.state = state
            self._replaced()

        return swap

    def _replaced(self) -> None:
        self.state.remote_tokens = self._remote_tokens
        self.state.resolve_timer = self._resolve_timer
        self.answers.reset(self.state)
        for listener in self._listeners:
            listener(set())

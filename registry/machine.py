"""The state machine that Raft drives: committed entries in, results out, answers kept true."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from .answers import Answers
from .apply import apply
from .state.store import State
from .state.table import Topic


class Machine:
    """The replicated state of one server and the live answers over it."""

    def __init__(self) -> None:
        self.state = State()
        self.answers = Answers(self.state)
        self._listeners: list[Callable[[set[Topic]], None]] = []

    def listen(self, listener: Callable[[set[Topic]], None]) -> None:
        """Have ``listener`` called with the topics of every batch applied from here on.

        After a restored snapshot it is called with no topics: anything may have changed.
        """
        self._listeners.append(listener)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> Sequence[object]:
        """Apply committed entries, ascending by index; one result each, errors included."""
        restored_at = self.state.restored_at
        results, touched = apply(self.state, entries)
        if self.state.restored_at != restored_at:
            self._replaced()
        elif touched:
            self.answers.touch(touched)
            for listener in self._listeners:
                listener(touched)
        return results

    def snapshot(self) -> Callable[[Callable[[bytes], None]], None]:
        """Copy the state; the encoder returned may run in another thread."""
        return self.state.snapshot().write_to

    def rebuild(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Build a snapshot's state beside the present one, in another thread.

        What is returned puts it in place, in one step and on the loop.
        """
        state = State.restored(chunks)

        def swap() -> None:
            self.state = state
            self._replaced()

        return swap

    def _replaced(self) -> None:
        self.answers.reset(self.state)
        for listener in self._listeners:
            listener(set())

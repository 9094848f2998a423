"""The interface of the replicated state machine (FSM)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol, TypeAlias, runtime_checkable


class StateMachine(Protocol):
    """The replicated state machine. All but the encoder and :meth:`rebuild` runs on the loop."""

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> Sequence[object]:
        """Apply (index, command) pairs, ascending; one result each.

        An Exception instance as a result is raised to that command's proposer.
        """

    def snapshot(self) -> Callable[[Callable[[bytes], None]], None]:
        """Copy the state, cheaply; the returned encoder writes the copy from another thread."""

    def rebuild(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        """Build a snapshot's state in another thread; chunks may be split differently.

        The returned function is called on the loop, and replaces the whole state.
        """


LongCommand: TypeAlias = Callable[[Callable[[], None]], Callable[[], object]]
"""Applies one command in another thread, beside the state that readers see.

It is given the pause function of :class:`~.runtime.interfaces.Offload`. What it returns is called
on the loop: that makes the change visible, and returns the command's result.
"""


@runtime_checkable
class IncrementalStateMachine(Protocol):
    """An optional method of a :class:`StateMachine` whose commands can take long."""

    def apply_some(self, entries: Sequence[tuple[int, bytes]]) -> list[object] | LongCommand:
        """Apply as many of ``entries`` as take little time, at least one; one result each.

        Or apply nothing, and return how to apply the first. Used instead of ``apply``; the
        remaining entries are passed again.
        """


@runtime_checkable
class ErasingStateMachine(Protocol):
    """An optional method of a :class:`StateMachine` whose commands can erase data for good."""

    def erased_at(self) -> int:
        """The index of the last entry that did; 0 if none. Snapshots must preserve it.

        The member then removes the log up to it, and the snapshots before it, from its disk.
        """

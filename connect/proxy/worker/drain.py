"""The order in which a worker stops: inbound first, since its requests may need the upstreams."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import partial
from itertools import chain

from lictor.connect.proxy.tcp.worker_state import Connection, WorkerState

from .faults import Faults


class Phase(IntEnum):
    """How far a drain has come."""

    SERVING = 0
    INBOUND = 1
    """The inbound listeners are closed, and their connections are ending."""
    UPSTREAMS_ONLY = 2
    OUTBOUND = 3
    """All listeners are closed."""


class Drainer:
    """Takes a worker through the phases. ``entered`` is called at the start of each."""

    def __init__(self, state: WorkerState, faults: Faults, entered: Callable[[], None]) -> None:
        self._state = state
        self._io = state.io
        self._faults = faults
        self._entered = entered
        self.phase = Phase.SERVING
        self.is_exiting = False

    def drain_inbound(self) -> None:
        """End the inbound connections within the drain timeout."""
        if self.phase is not Phase.SERVING:
            return
        state = self._state
        self._enter(Phase.INBOUND, state.inbound)
        state.on_capacity_freed = partial(self._on_closed, state.on_capacity_freed)
        self._io.at(self._io.now + state.bounds.drain_timeout, partial(self._reset, state.inbound))
        self._advance()

    def end_within(self, seconds: float, connections: set[Connection]) -> None:
        """Drain ``connections``, and reset those that remain. Others are still accepted."""
        state, deadline = self._state, self._io.now + seconds
        for one in connections:
            self._faults.guard(one.drain)
        self._io.at(deadline, lambda: self._reset(connections & (state.inbound | state.outbound)))

    def drain(self, timeout: float | None) -> None:
        """End all connections within ``timeout`` seconds; by default, the drain timeout."""
        if self.is_exiting:
            return
        self.is_exiting = True
        self.drain_inbound()
        self._advance()
        seconds = self._state.bounds.drain_timeout if timeout is None else timeout
        self._io.at(self._io.now + seconds, self._cut_off)

    def retire(self, timeout: float) -> None:
        """Close all listeners at once, since another proxy serves the upstreams.

        Connections get ``timeout`` seconds, which a later :meth:`drain` can shorten.
        """
        if self.phase is not Phase.OUTBOUND:
            self._enter(Phase.OUTBOUND, chain(self._state.inbound, self._state.outbound))
            self._io.at(self._io.now + timeout, self._cut_off)

    def _on_closed(self, resume_accepting: Callable[[], None]) -> None:
        resume_accepting()
        if self.phase is Phase.INBOUND and not self._state.inbound:
            self._io.last(self._advance)  # not from within a connection's callback

    def _advance(self) -> None:
        if self.phase is Phase.INBOUND and not self._state.inbound:
            self._enter(Phase.UPSTREAMS_ONLY, ())
        if self.phase is Phase.UPSTREAMS_ONLY and self.is_exiting:
            self._enter(Phase.OUTBOUND, self._state.outbound)

    def _enter(self, phase: Phase, ending: Iterable[Connection]) -> None:
        self.phase = phase
        self._entered()  # may add the connections of the accept queues to ``ending``
        for one in tuple(ending):
            self._faults.guard(one.drain)

    def _cut_off(self) -> None:
        self._reset(self._state.inbound)
        self._advance()
        self._reset(self._state.outbound)

    def _reset(self, connections: Iterable[Connection]) -> None:
        for one in tuple(connections):
            self._faults.abort(one, "drain timeout", "reset")

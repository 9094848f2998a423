"""Fault isolation: an unexpected exception closes only the connections that it affects.

The loop calls methods of connections and their parts, and each part's ``owner`` leads to its
connection. An exception that belongs to no connection ends the worker, whose state is then unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from types import MethodType
from typing import Final, Protocol, runtime_checkable

from lictor.connect.proxy.ipc import FaultReport
from lictor.connect.proxy.stats import FAULTS
from lictor.connect.proxy.tcp.worker_state import WorkerState

FAULT: Final = "fault"
"""The outcome of a connection closed by a fault."""
MAX_LOCATIONS: Final = 256
"""Code locations remembered as already reported."""
MAX_TEXT: Final = 16 * 1024
"""Characters kept from the end of a traceback."""


@runtime_checkable
class Abortable(Protocol):
    """A unit that is aborted as a whole: a connection or a connection pool."""

    def abort(self, why: str, outcome: str) -> None:
        """Abort it."""


def owner_of(called: object) -> Abortable | None:
    """The outermost owner of ``called``, which is aborted if it fails."""
    found, one = None, called
    while one is not None:
        if isinstance(one, partial):  # a call bound to a part belongs to that part
            one = next((each for each in one.args if hasattr(each, "owner")), one.func)
        elif isinstance(one, MethodType):
            one = one.__self__
        else:
            found = one if isinstance(one, Abortable) else found
            one = getattr(one, "owner", None)
    return found


def interrupted(error: Exception) -> Iterator[Abortable]:
    """Every unit in the traceback of ``error``, since one may have called another."""
    trace = error.__traceback__
    while trace is not None:
        if (one := owner_of(trace.tb_frame.f_locals.get("self"))) is not None:
            yield one
        trace = trace.tb_next


class Faults:
    """Contains the faults of one worker."""

    def __init__(self, state: WorkerState, send_message: Callable[[FaultReport], None]) -> None:
        self._state = state
        self._send_message = send_message
        self._locations: set[tuple[str, int]] = set()

    def guard(self, action: Callable[[], object]) -> None:
        """Run ``action`` for one of many, so that its failure does not skip the others."""
        try:
            action()
        except Exception as error:  # noqa: BLE001 - reported by ``contain``
            self.contain(action, error)

    def abort(self, one: Abortable, why: str, outcome: str) -> None:
        """Abort ``one`` of many, with the same protection."""
        self.guard(partial(one.abort, why, outcome))

    def contain(self, called: Callable[..., object], error: Exception) -> None:
        """Abort whatever ``error`` from ``called`` interrupted; re-raise it if that is nothing."""
        first = owner_of(called)
        if first is None:
            raise error
        why = self.note(error)
        for one in dict.fromkeys((first, *interrupted(error))):
            self._end(one, why)

    def note(self, error: Exception) -> str:
        """Count ``error``, report it if it is the first at its location, and return a summary."""
        self._state.tally.count(FAULTS)
        why = f"unexpected {type(error).__name__}: {error}"
        trace = error.__traceback__
        while trace is not None and trace.tb_next is not None:
            trace = trace.tb_next
        location = (trace.tb_frame.f_code.co_filename, trace.tb_lineno) if trace else ("", 0)
        if location not in self._locations and len(self._locations) < MAX_LOCATIONS:
            import traceback  # only loaded after a fault

            self._locations.add(location)
            self._send_message(
                FaultReport(why, "".join(traceback.format_exception(error))[-MAX_TEXT:])
            )
        return why

    def _end(self, one: Abortable, why: str) -> None:
        state = self._state
        was_there = state.knows(one)
        try:
            one.abort(why, FAULT)
        except Exception:  # noqa: BLE001, S110 - the fault is already reported
            pass
        else:
            if was_there and not state.knows(one):
                return
        state.io.abandon(lambda called: owner_of(called) is one)
        state.forget(one)

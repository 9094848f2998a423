"""Counts for how long hosts have been gone, and decides which are removed. Without I/O.

Only time that a leader has watched counts, on its monotonic clock. So neither an outage of the
servers nor a wrong wall clock removes a host.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from lictor.registry.model.hosts import Host

MAX_STEP: Final = 120.0
"""Seconds that one round can add. A longer gap means that the leader was paused."""

SAVE_INTERVAL: Final = 3_600
"""Seconds of an absence that a change of leader can lose."""


class Absences(NamedTuple):
    """The outcome of one round."""

    to_save: dict[str, int]
    """Seconds of absence by name."""
    to_remove: list[Host]


class AbsenceCounter:
    """The counts of one leadership."""

    def __init__(self) -> None:
        self._seconds: dict[tuple[str, int], float] = {}
        """By name and create index, since a new host may take the name of a removed one."""
        self._counted_at = 0.0

    def count(
        self,
        hosts: Iterable[tuple[Host, int]],
        *,
        alive: Collection[str],
        left: Collection[str],
        now: float,
    ) -> Absences:
        """One round for ``hosts``, each with its saved seconds.

        ``alive`` and ``left`` name client agents. With none alive, the servers may be cut off.
        """
        step, self._counted_at = min(now - self._counted_at, MAX_STEP), now
        before, self._seconds = self._seconds, {}
        found = Absences({}, [])
        for host, saved in hosts:
            if host.name in alive:
                if saved:
                    found.to_save[host.name] = 0
                continue
            key = host.name, host.create_index
            counts = key in before and (bool(alive) or host.name in left)
            seconds = self._seconds[key] = before.get(key, saved) + (step if counts else 0)
            if seconds >= host.remove_after:
                found.to_remove.append(host)
            elif seconds - saved >= min(SAVE_INTERVAL, host.remove_after / 4):
                found.to_save[host.name] = int(seconds)
        return found

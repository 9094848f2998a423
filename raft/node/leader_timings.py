"""Measures a leader's commits and its contact with the voters, once for each batch or tick."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from .metrics import RaftMetrics


class LeaderTimings:
    """The times that one leadership's measurements start from."""

    def __init__(self, metrics: RaftMetrics) -> None:
        self._metrics = metrics
        self.heard: dict[int, float] = {}
        """When each member's last message was stepped."""
        self.batches: deque[tuple[int, int, float]] = deque()
        """The last index, the number of commands and the time of each uncommitted batch."""

    def committed(self, index: int, *, now: float) -> None:
        """Count the batches up to the commit ``index``."""
        batches = self.batches
        while batches and batches[0][0] <= index:
            _, commands, began = batches.popleft()
            self._metrics.commit_seconds.observe(now - began, commands)

    def sample_contact(self, voters: Iterable[int], *, now: float) -> None:
        """Count the silence of ``voters``; it begins now for one that was never heard."""
        for voter in voters:
            self._metrics.contact_seconds.observe(now - self.heard.setdefault(voter, now))

    def end(self) -> None:
        """Forget the leadership that has ended."""
        self.heard.clear()
        self.batches.clear()

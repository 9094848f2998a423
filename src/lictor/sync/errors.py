"""The errors of the sync, and what it reports without stopping."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple


class SyncError(Exception):
    """Base class of the errors of this package. The operator can fix them."""


class KubernetesError(SyncError):
    """A request to the API server failed. ``status`` is 0 if there was no complete response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status} {message}" if status else message)
        self.status = status

    @property
    def is_transient(self) -> bool:
        """Whether the server is at fault, and not the request."""
        return self.status in {0, 408, 429} or self.status >= 500


class EngineError(SyncError):
    """A request to Docker failed. ``status`` is 0 if there was no usable response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class DeadSocket(SyncError):
    """Docker has replaced the socket that is mounted, so only a restart of the sync helps."""


class Problem(NamedTuple):
    """Why ``subject``, or a part of it, is not synced."""

    subject: str
    reason: str


def report(changes: Sequence[str], problems: Iterable[Problem]) -> list[str]:
    """The lines that ``-dry-run`` prints."""
    distinct = sorted(set(problems))
    return [
        *sorted(changes),
        *(f"problem: {subject}: {reason}" for subject, reason in distinct),
        f"Changes: {len(changes)}. Problems: {len(distinct)}. Nothing was written.",
    ]

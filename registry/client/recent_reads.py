"""Detects the reads that are repeated often enough to be worth a subscription."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.registry.model.questions.base import Question

REPEAT_WINDOW: Final = 10.0
"""A read that is repeated within this many seconds gets a subscription."""

FEW_COPIES: Final = 64
"""With this many subscriptions, a question needs two repeats to get another."""

MANY_COPIES: Final = 2048
MANY_REPEATS: Final = 8
"""With that many subscriptions, it needs these: each takes memory on a server."""

MAX_RECENT_READS: Final = 4096
"""Most questions remembered for detecting a repeat."""


class RecentReads:
    """The one-off reads that a client agent has sent to a server."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._reads: dict[int, tuple[float, int]] = {}
        """By the hash of a question: when it was last read, and how often."""

    def __len__(self) -> int:
        return len(self._reads)

    def add(self, question: Question) -> None:
        """Record a read."""
        reads, digest = self._reads, hash(question)
        if len(reads) >= MAX_RECENT_READS:
            reads.clear()
        reads[digest] = (self._now(), reads[digest][1] + 1 if digest in reads else 1)

    def discard(self, question: Question) -> None:
        """Forget the reads of ``question``."""
        self._reads.pop(hash(question), None)

    def is_repeated(self, question: Question, *, subscriptions: int) -> bool:
        """Whether ``question`` should get a subscription beside that many others."""
        before = self._reads.get(hash(question))
        if before is None or self._now() - before[0] > REPEAT_WINDOW:
            return False
        # among many keys a second read is often chance, which is not worth a watch
        if subscriptions < FEW_COPIES:
            return True
        return before[1] >= (2 if subscriptions < MANY_COPIES else MANY_REPEATS)

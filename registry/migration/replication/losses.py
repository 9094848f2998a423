"""Tells the losses that the operator saw at the start from those that came later. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from hashlib import sha256
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.snapshots.losses import Loss, line, report_of

MAX_NAMED: Final = 20
"""New losses of one stream that are reported by name."""

_NOT_REPLICATED: Final = frozenset({"key", "session", "node", "service instance", "health check"})
"""Kinds that can be many, and of which no stream reports a loss."""


def digests(losses: Iterable[Loss]) -> tuple[str, ...]:
    """What the migration's record keeps of the losses of its import."""
    return tuple(sorted({digest(each) for each in losses if each.kind not in _NOT_REPLICATED}))


def new_losses(losses: Iterable[Loss], known: Collection[str]) -> list[str]:
    """A line for each loss whose digest is not ``known``; those that widen access first."""
    seen = set(known)
    new = (each for each in metered(losses) if digest(each) not in seen)
    ordered = report_of(new, accept_loss=True).losses
    rest = [f"further losses, such as of the kind {each.kind}" for each in ordered[MAX_NAMED:][:1]]
    return [*map(line, ordered[:MAX_NAMED]), *rest]


def digest(loss: Loss) -> str:
    """A snapshot and the API order a record's fields differently, and with them its problems."""
    words = sorted(loss.reason.replace(";", "").split())
    return sha256(repr((loss.kind, loss.name, words)).encode()).hexdigest()[:16]

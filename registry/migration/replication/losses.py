"""Tells the losses that the operator has accepted from those that came later. Pure."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from hashlib import sha256
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.snapshots.consul.deviations import Widening
from lictor.registry.snapshots.consul.differences import widenings
from lictor.registry.snapshots.losses import Loss, line, report_of
from lictor.registry.state.store import State

MAX_NAMED: Final = 20
"""New losses of one stream that are reported by name."""

_NOT_REPLICATED: Final = frozenset({"key", "session", "node", "service instance", "health check"})
"""Kinds that can be many, and of which no stream reports a loss."""


def digests(losses: Iterable[Loss]) -> tuple[str, ...]:
    """What the migration's record keeps of accepted losses."""
    return tuple(sorted({digest(each) for each in losses if each.kind not in _NOT_REPLICATED}))


def accepted_by_import(losses: Iterable[Loss], imported: State) -> tuple[str, ...]:
    """The digests with which a migration starts."""
    return digests([*losses, *widenings(imported)])


def new_losses(losses: Iterable[Loss], known: Container[str]) -> list[Loss]:
    """Those whose digests are not ``known``."""
    return [each for each in metered(losses) if digest(each) not in known]


def problem_lines(new: Iterable[Loss]) -> list[str]:
    """A line for each of the first losses; those that widen access come first."""
    lines = list(dict.fromkeys(map(_line, metered(report_of(new, accept_loss=True).losses))))
    rest = [f"{len(lines) - MAX_NAMED} further losses"] if lines[MAX_NAMED:] else []
    return [*lines[:MAX_NAMED], *rest]


def _line(loss: Loss) -> str:
    closed = f"on moved hosts, {loss.closure.value}: " if isinstance(loss, Widening) else ""
    return closed + line(loss)


def digest(loss: Loss) -> str:
    """A snapshot and the API order a record's fields differently, and with them its problems."""
    what: object = sorted(re.split("[:;] | and |, as ", loss.reason))
    if isinstance(loss, Widening) and loss.evidence:
        what = loss.closure.name, loss.evidence
    return sha256(repr((loss.kind, loss.name, loss.widens_access, what)).encode()).hexdigest()[:32]

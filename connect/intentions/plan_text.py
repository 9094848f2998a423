"""A plan of intentions in words, for ``intention plan`` and the remarks of a dry run. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final

from lictor.plurals import counted

from .plan import Change, DeclaredChange, Effect, Plan

WORDS: Final[dict[Effect, str]] = {
    "breaks": "would break",
    "may break": "may break",
    "opens": "would open",
    "may open": "may open",
}


def breaks(change: Change | DeclaredChange) -> bool:
    """Whether the call would be denied, or may be."""
    return change.effect in {"breaks", "may break"}


def plan_lines(plan: Plan) -> list[str]:
    """A line for each pair of services, and a summary."""
    counts = Counter(change.effect for change in plan.changes)
    parts = [f"{counts[effect]} {words}" for effect, words in WORDS.items() if counts[effect]]
    summary = f"Of {counted(plan.judged, 'flow')} {', '.join(parts) or 'none would change'}."
    if denied := sum(map(breaks, plan.declared)):
        summary += f" {counted(denied, 'declared call')} would be denied."
    return [*by_pair(plan.calls), summary]


def unknown_name(name: str) -> str:
    """The note on a source or destination that matches no service."""
    return f"no known service is named {name!r}; check the spelling"


def by_pair(changes: Iterable[Change | DeclaredChange]) -> list[str]:
    """A line for each pair of services, the most severe first."""
    pairs: dict[str, dict[str, list[Change | DeclaredChange]]] = defaultdict(
        lambda: defaultdict(list)
    )
    for change in sorted(changes, key=lambda it: (not breaks(it), it.effect.startswith("may"))):
        pairs[f"{change.source} => {change.destination}"][change.effect].append(change)
    lines = []
    for pair, effects in pairs.items():
        (worst, first), *rest = effects.items()
        others = "".join(f"; {effect}: {_described(each)}" for effect, each in rest)
        lines.append(f"{worst}: {pair}, {_described(first)}{others}")
    return lines


def _described(changes: Sequence[Change | DeclaredChange]) -> str:
    """The changes of one pair that have the same effect."""
    flows = [change for change in changes if isinstance(change, Change)]
    parts = [_described_flows(flows)] if flows else []
    for call in (change for change in changes if isinstance(change, DeclaredChange)):
        if call.gateway:
            parts.append(f"the gateway's route to {call.upstream}")
        else:
            fatal = f" ({call.source} could not start)" * (call.blocks_start and breaks(call))
            parts.append(f"the declared upstream {call.upstream}{fatal}")
    reasons = " or ".join(dict.fromkeys(verdict.reason for verdict in changes[0].after))
    return f"{' and '.join(dict.fromkeys(parts))}: {reasons}"


def _described_flows(flows: Sequence[Change]) -> str:
    what = f"{flows[0].method} {flows[0].path}" if flows[0].path else "connections"
    if more := len({(flow.method, flow.path) for flow in flows}) - 1:
        what += f" and {more} more"
    count, opened = sum(flow.count for flow in flows), max(flow.open for flow in flows)
    last = f"last {_moment(max(flow.last_seen for flow in flows))}"
    return f"{what} ({max(count, 1)} seen, {f'{opened} open now' if opened else last})"


def _moment(seconds: int) -> str:
    """A Unix time in RFC 3339; the number itself if a proxy has reported one out of range."""
    try:
        return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"
    except OSError, OverflowError, ValueError:
        return str(seconds)

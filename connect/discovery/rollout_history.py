"""The rollouts of a service, as the past values of its resolver and splitter show them. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.connect.records import Record

from . import release
from .rollout_state import RolloutState, state_of
from .traffic_entries import ServiceResolver, ServiceSplitter


class Rollout(Record, frozen=True, kw_only=True):
    """A move of the traffic from one version to another."""

    start: float
    """When it began, in seconds since the Unix epoch."""
    end: float | None
    """When it wrote its last weights; ``null`` if it is unfinished."""
    old: str
    """The version that had the traffic; empty for a first release."""
    new: str
    """The version that was to get it."""
    outcome: Literal["unfinished", "released", "rolled-back", "undo"]
    """``undo`` is a switch to the previous version without steps."""


class Entries(NamedTuple):
    """Both entries after a write to one of them."""

    time: float = 0
    resolver: ServiceResolver | None = None
    splitter: ServiceSplitter | None = None


def is_by_rollout(old: object, new: object) -> bool:
    """Whether the write that replaced the entry ``old`` was part of a rollout."""
    if isinstance(old, ServiceSplitter) and release.is_canary(old) and not _records(new):
        return True
    return _records(new) not in ({}, _records(old))


def rollouts(history: Iterable[Entries]) -> list[Rollout]:
    """The rollouts in ``history``. Both are in the order of time."""
    found: list[Rollout] = []
    before = Entries()
    for now in history:
        was, state = _state(before), _state(now)
        if state and not was:
            old, new = (release.label(now.resolver, each) for each in (state.old, state.new))
            found.append(Rollout(start=now.time, end=None, old=old, new=new, outcome="unfinished"))
        elif was and not state:
            is_restored = _weights(now).get(was.old) == was.before[0]
            outcome = "rolled-back" if is_restored else "released"
            found[-1] = replace(found[-1], end=now.time, outcome=outcome)
        elif not state and (switch := _switch(before, now)):
            last = (found[-1].old, found[-1].outcome) if found else None
            if found and _is_restored(found[-1], switch):
                found[-1] = replace(found[-1], end=now.time, outcome="rolled-back")
            elif last != (switch.old, "released"):  # or else it records the end of the steps
                found.append(switch)
        before = now
    return found


def _is_restored(last: Rollout, switch: Rollout) -> bool:
    """Whether ``switch`` has put back the resolver from before ``last``, with its records."""
    is_switch = last.start == last.end
    return is_switch and switch.new == last.old and switch.old not in {last.old, last.new}


def _switch(before: Entries, now: Entries) -> Rollout | None:
    """The release that this write has recorded in the resolver."""
    if now.resolver is None or not is_by_rollout(before.resolver, now.resolver):
        return None
    was = before.resolver or ServiceResolver(name=now.resolver.name, create_index=0, modify_index=0)
    old, weights = release.previous(now.resolver), _weights(now)
    if (old, now.resolver.default_subset) == (release.previous(was), was.default_subset):
        return None
    new = max(weights, key=weights.__getitem__, default="")
    return Rollout(
        start=now.time,
        end=now.time,
        old=release.label(now.resolver, old),
        new=release.label(now.resolver, new),
        outcome="undo" if new == release.previous(was) else "released",
    )


def _weights(entries: Entries) -> dict[str, float]:
    _, resolver, splitter = entries
    default = resolver.default_subset if resolver else ""
    if splitter is None:
        return {default: 100}
    own = (each for each in splitter.splits or () if each.service in {"", splitter.name})
    return {each.service_subset or default: each.weight for each in own}


def _records(entry: object) -> dict[str, str]:
    return release.records(entry) if isinstance(entry, ServiceResolver | ServiceSplitter) else {}


def _state(entries: Entries) -> RolloutState | None:
    try:
        return state_of(entries.splitter)
    except msgspec.DecodeError:
        return None  # the doctor reports it

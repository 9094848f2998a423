"""The splitter at each point of a rollout. Pure.

A rollout moves weight between the splits of two subsets. It changes nothing else of the entry, so
their two former weights are enough to restore it.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from lictor.connect.discovery import release
from lictor.connect.discovery.rollout_state import RolloutState, with_state
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter, Split
from lictor.process.errors import Failure


def plan(
    splitter: ServiceSplitter | None,
    resolver: ServiceResolver,
    *,
    old: str,
    new: str,
    steps: tuple[int, ...],
) -> RolloutState | None:
    """The first state of a rollout; ``None`` if ``new`` has all traffic. ``old`` may be empty.

    Raises:
        Failure: it is not clear which weight should move.
    """
    service = resolver.name
    splits = _by_subset(splitter, resolver)
    others = sorted(name for name, split in splits.items() if split.weight and name != new)
    if not others and new in splits and splits[new].weight:
        return None
    if not others:
        raise Failure(f"Error: the splitter of {service} sends all traffic to other services")
    if not old and len(others) == 1:
        old = others[0]
    if old not in others:
        names = ", ".join(release.label(resolver, name) for name in others)
        raise Failure(f"Error: -from must name a version that has traffic: {names}")
    if new not in splits and _has_headers(splits[old]):
        raise Failure(
            f"Error: the split of {old} changes headers, and {new} has no split",
            "Move the header changes to a service-router, where they apply to every version."
            if new in release.generated(resolver)
            else f"Add one to the splitter, with Weight = 0 and the headers that {new} needs.",
        )
    unnamed = splitter is not None and any(not each.service_subset for each in splits.values())
    return RolloutState(
        old=old,
        new=new,
        steps=steps,
        step=steps[0],
        before=(splits[old].weight, splits[new].weight if new in splits else None),
        created=splitter is None,
        implicit={old: "old", new: "new"}.get(resolver.default_subset, "") if unnamed else "",
    )


def at_step(service: str, splitter: ServiceSplitter | None, state: RolloutState) -> ServiceSplitter:
    """``splitter`` with the weights of the current step, and with ``state``."""
    both = state.before[0] + (state.before[1] or 0)
    share = round(both * state.step / 100, 2)
    entry = _weighted(splitter or _empty(service), state, round(both - share, 2), share)
    written = release.records(splitter).get(release.REPLACED_KEY)
    if written is None:
        before = None if state.created else _weighted(entry, state, *state.before)
        written = release.splits_digest(before)
    return with_state(release.with_meta(entry, {release.REPLACED_KEY: written}), state)


def finished(splitter: ServiceSplitter, state: RolloutState) -> ServiceSplitter:
    """``splitter`` after its last step. An idle split goes, so that its subset can be deleted."""
    old = _names(state)[0]
    splits = (
        split
        for split in splitter.splits or ()
        if split.weight or _has_headers(split) or _subset_of(split, splitter) != old
    )
    return _ended(replace(splitter, splits=tuple(splits)))


def restored(splitter: ServiceSplitter, state: RolloutState) -> ServiceSplitter | None:
    """``splitter`` as it was before the rollout; ``None`` if there was none."""
    entry = _ended(_weighted(splitter, state, *state.before))
    if not state.created:
        return entry
    entry = release.with_meta(entry, {release.REPLACED_KEY: None})
    return None if entry == _weighted(_empty(splitter.name), state, *state.before) else entry


def is_intact(splitter: ServiceSplitter, state: RolloutState) -> bool:
    """Whether both subsets still have the weights that the rollout gave them."""
    return at_step(splitter.name, splitter, state).splits == splitter.splits


def is_redundant(splitter: ServiceSplitter, default: str) -> bool:
    """Whether a rollout created ``splitter``, and it does no more than the subset ``default``."""
    only = Split(weight=100, service_subset=default)
    return release.is_generated(splitter) and splitter.splits == (only,)


def needs_default(splitter: ServiceSplitter | None, resolver: ServiceResolver) -> bool:
    """Whether a split names no subset, or sends traffic to the default one."""
    if splitter is None:
        return False
    has_unnamed = any(_subset_of(each, splitter) == "" for each in splitter.splits or ())
    return has_unnamed or resolver.default_subset in shares(splitter, resolver)


def shares(splitter: ServiceSplitter | None, resolver: ServiceResolver) -> dict[str, float]:
    """The weight of each subset that has traffic. The empty name stands for all instances."""
    found: dict[str, float] = {}
    for split in splitter.splits or () if splitter else [Split(weight=100)]:
        if split.weight and split.service in {"", resolver.name}:
            subset = split.service_subset or resolver.default_subset
            found[subset] = found.get(subset, 0) + split.weight
    return found


def _ended(splitter: ServiceSplitter) -> ServiceSplitter:
    """``splitter`` without its state, and without any record if it is as the user wrote it."""
    if release.records(splitter).get(release.REPLACED_KEY) == release.splits_digest(splitter):
        splitter = release.with_meta(splitter, {release.REPLACED_KEY: None})
    return with_state(splitter, None)


def _by_subset(splitter: ServiceSplitter | None, resolver: ServiceResolver) -> Mapping[str, Split]:
    """The splits that lead to the service itself. Raises Failure."""
    found: dict[str, Split] = {}
    for split in splitter.splits or () if splitter else [Split(weight=100)]:
        if split.service not in {"", resolver.name}:
            continue
        subset = split.service_subset or resolver.default_subset
        if not subset and split.weight:
            raise Failure(
                f"Error: traffic to {resolver.name} goes to all instances, also the new ones",
                "Set DefaultSubset in its service-resolver to the subset of the old version.",
            )
        if subset in found:
            raise Failure(
                f"Error: two splits lead to the subset {subset}",
                "A rollout needs one split for each version. Merge them, or set weights by hand.",
            )
        found[subset] = split
    return found


def _weighted(
    splitter: ServiceSplitter, state: RolloutState, old: float, new: float | None
) -> ServiceSplitter:
    """``splitter`` with these two weights. Splits keep their order, and ``None`` removes one."""
    pending: dict[str | None, float | None] = dict(zip(_names(state), (old, new), strict=True))
    splits = [
        replace(split, weight=weight)
        for split in splitter.splits or ()
        if (weight := pending.pop(_subset_of(split, splitter), split.weight)) is not None
    ]
    splits += (
        Split(weight=weight, service_subset=name or "")
        for name, weight in pending.items()
        if weight is not None
    )
    return replace(splitter, splits=tuple(splits))


def _names(state: RolloutState) -> tuple[str, str]:
    """The ``ServiceSubset`` of the old and the new split."""
    return (
        "" if state.implicit == "old" else state.old,
        "" if state.implicit == "new" else state.new,
    )


def _subset_of(split: Split, splitter: ServiceSplitter) -> str | None:
    """``None`` if the split leads to another service."""
    return split.service_subset if split.service in {"", splitter.name} else None


def _has_headers(split: Split) -> bool:
    return bool(split.request_headers or split.response_headers)


def _empty(service: str) -> ServiceSplitter:
    return ServiceSplitter(name=service, splits=(), create_index=0, modify_index=0)

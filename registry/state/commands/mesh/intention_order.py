"""Orders writes of intentions so that no step allows what neither the old nor the new state does.

The intentions of a destination are written atomically, but a source that they do not match falls
through to those of the wildcard destination, and from there to the default policy. That policy is
treated as unknown, because it can differ between datacenters.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from lictor.connect.intentions.jwt_config import JWTRequirement
from lictor.connect.intentions.match import DEFAULT_NS, WILDCARD, precedence
from lictor.connect.intentions.permissions import Permission
from lictor.registry.config_entries.intentions import CONSUL
from lictor.registry.limits.budget import metered
from lictor.registry.model.apply import WriteStep
from lictor.registry.model.records import ServiceIntentions, SourceIntention


class IntentionChange(NamedTuple):
    """The intentions of one destination, before and after."""

    id: str
    old: ServiceIntentions | None
    new: ServiceIntentions | None

    @property
    def entry(self) -> ServiceIntentions:
        """The new entry, or the one that is deleted."""
        found = self.new or self.old
        assert found is not None
        return found


class _Access(NamedTuple):
    action: str
    """Empty, without permissions, for a source that falls through but must have a JWT."""
    permissions: tuple[Permission, ...] | None = None
    jwt: JWTRequirement | None = None

    @property
    def is_unlisted(self) -> bool:
        return not self.action and not self.permissions


ALLOW: Final = _Access("allow")
DENY: Final = _Access("deny")

_Rules: TypeAlias = dict[str, _Access]
"""By source. A source without a rule, and without a wildcard, falls through."""


def order_intentions(
    changes: Sequence[IntentionChange], *, gateways_change: bool
) -> tuple[list[WriteStep], list[WriteStep]]:
    """The steps before the other config entries are written, and those after.

    If no plain order is safe, or what gateways expose changes too, every entry is first narrowed to
    what both of its versions allow.
    """
    if not gateways_change and (plain := _plain_order(changes)) is not None:
        return [WriteStep(id=change.id) for change in plain], []
    before, after = [], []
    for change in changes:
        old, new = _rules(change.old), _rules(change.new)
        both = {name: _common(_of(old, name), _of(new, name)) for name in metered({*old, *new})}
        if all(access == _of(new, name) for name, access in both.items()):
            before.append(WriteStep(id=change.id))
            continue
        if any(access != _of(old, name) for name, access in both.items()):
            before.append(WriteStep(id=change.id, interim=_narrowed(change, both)))
        after.append(WriteStep(id=change.id))
    return before, after


def _plain_order(changes: Sequence[IntentionChange]) -> list[IntentionChange] | None:
    """Each destination before or after the wildcard; ``None`` if one is safe in neither place."""
    wildcard = next((change for change in changes if change.entry.name == WILDCARD), None)
    if wildcard is None:
        return list(changes)
    old_fallback, new_fallback = _rules(wildcard.old), _rules(wildcard.new)
    first: list[IntentionChange] = []
    last: list[IntentionChange] = []
    for change in changes:
        if change is wildcard:
            continue
        old, new = _rules(change.old), _rules(change.new)
        early, late = [], []
        for name in metered({WILDCARD, *old, *new, *old_fallback, *new_fallback}):
            ends = (_combined(old, old_fallback, name), _combined(new, new_fallback, name))
            early.append(_harm(_combined(new, old_fallback, name), ends))
            late.append(_harm(_combined(old, new_fallback, name), ends))
        if min(max(early), max(late)) == OPENS:
            return None
        (first if max(early) <= max(late) else last).append(change)
    return [*first, wildcard, *last]


HARMLESS, INTERRUPTS, OPENS = range(3)


def _combined(rules: _Rules, fallback: _Rules, source: str) -> Hashable:
    """All that the access of ``source`` depends on, in an entry and in that of the wildcard."""
    access, below = _of(rules, source), _of(fallback, source)
    if access is None:
        return below
    if access.is_unlisted:
        return DENY if below == DENY else (access, below)
    if access.permissions and access.permissions[-1].action == DENY.action:
        wildcards_deny = DENY in (below, fallback.get(WILDCARD))
        return access, rules.get(WILDCARD), wildcards_deny, below.jwt if below else None
    return access


def _harm(between: Hashable, ends: tuple[Hashable, Hashable]) -> int:
    if between in ends:
        return HARMLESS
    if between != DENY and ALLOW not in ends:
        return OPENS
    return HARMLESS if DENY in ends else INTERRUPTS


def _rules(entry: ServiceIntentions | None) -> _Rules:
    rules: _Rules = {}
    if entry is not None:
        for source in metered(sorted(entry.sources, key=lambda each: each.precedence)):
            if source.ns in {DEFAULT_NS, WILDCARD}:
                access = _Access(source.action, source.permissions or None, entry.jwt)
                rules[source.name] = DENY if source.action == DENY.action else access
        if entry.jwt:
            rules.setdefault(WILDCARD, _Access("", None, entry.jwt))
    return rules


def _of(rules: _Rules, source: str) -> _Access | None:
    return rules.get(source) or rules.get(WILDCARD)


def _common(one: _Access | None, other: _Access | None) -> _Access | None:
    """An access that allows no more than either."""
    if one in (other, ALLOW):
        return other
    return one if other == ALLOW else DENY


def _narrowed(change: IntentionChange, both: dict[str, _Access | None]) -> ServiceIntentions:
    """The entry with the rules ``both``. It denies where an entry cannot express one."""
    rules = {name: each for name, each in both.items() if each}
    if all(each.is_unlisted for each in rules.values()):  # an entry needs a source
        rules = dict.fromkeys(both, DENY)
    jwt = next((each.jwt for _, each in sorted(rules.items()) if each.jwt), None)
    sources = []
    for name, access in sorted(rules.items()):
        if access.is_unlisted and access.jwt == jwt:
            continue
        action, permissions, _ = access if access.jwt in (None, jwt) else DENY
        rank = precedence(name, change.entry.name)
        sources.append(
            SourceIntention(
                name=name, action=action, permissions=permissions, precedence=rank, type=CONSUL
            )
        )
    return replace(change.entry, sources=tuple(sources), jwt=jwt, create_index=0, modify_index=0)

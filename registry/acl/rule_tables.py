"""The rules of one resource: as a policy has them, and merged for a token. Pure.

A policy compiles to one :class:`Layer` for each resource, which all its tokens share. A token's
:class:`RuleTable` refers to its largest layer, and holds only the names of its other layers. So a
lookup reads two maps, however many policies the token has.

Invariant
    I1  A table decides, and names the same rule, as if all layers were merged in order: for each
        name the rule of the highest rank wins, and among equals the first.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from functools import cached_property
from itertools import chain
from sys import getsizeof
from typing import Final, TypeAlias, override

import msgspec

from .policy import Access, Rule

IMPLIES: Final[dict[Access, frozenset[Access]]] = {
    "deny": frozenset(),
    "read": frozenset({"read"}),
    "list": frozenset({"read", "list"}),
    "write": frozenset({"read", "list", "write"}),
}
"""The access levels that each rule level implies."""

TABLE_BYTES: Final = 1000
"""Estimated bytes of a table and its readable names, besides its maps."""

_Readability: TypeAlias = frozenset[tuple[str, bool, bool]]
"""Each rule's name, whether that is a prefix, and whether it allows reading."""


class Winner(msgspec.Struct, frozen=True, gc=False):
    """The rule that takes precedence for a name or prefix, and its policy."""

    access: Access
    rank: int = 0
    rule: Rule | None = None
    """``None`` for the default policy."""
    policy: str = ""

    def gives(self, access: Access) -> bool:
        """Whether it allows ``access``."""
        return access in IMPLIES[self.access]


class Layer:
    """Rules of one resource. It does not change once a table uses it."""

    def __init__(self) -> None:
        self.exact: dict[str, Winner] = {}
        self.prefixes: dict[str, Winner] = {}
        self.has_denial = False

    def __len__(self) -> int:
        return len(self.exact) + len(self.prefixes)

    def rules(self, *, is_prefix: bool) -> dict[str, Winner]:
        """The prefix rules or the exact rules."""
        return self.prefixes if is_prefix else self.exact

    def add(self, winner: Winner) -> None:
        """Add a rule, unless an earlier one for its name ranks as high."""
        rule = winner.rule
        assert rule is not None
        into = self.prefixes if rule.is_prefix else self.exact
        held = into.get(rule.name)
        if held is None or winner.rank > held.rank:
            into[rule.name] = winner
            self.has_denial |= winner.access == "deny"

    def names_below(self, prefix: str) -> Iterator[str]:
        """The names and prefixes that start with ``prefix``."""
        names = self._sorted_names
        for at in range(bisect_left(names, prefix), len(names)):
            if not names[at].startswith(prefix):
                return
            yield names[at]

    @cached_property
    def _sorted_names(self) -> list[str]:
        return sorted({*self.exact, *self.prefixes})

    @cached_property
    def lengths(self) -> tuple[int, ...]:
        """The lengths of the prefixes."""
        return tuple(set(map(len, self.prefixes)))

    @cached_property
    def folded_lengths(self) -> tuple[int, ...]:
        """The lengths of the prefixes in lower case, which can be longer."""
        return tuple({len(prefix.lower()) for prefix in self.prefixes})

    @cached_property
    def spellings(self) -> dict[bool, dict[str, list[str]]]:
        """For prefix rules and for exact ones: the names, in order, by their lower case."""
        found: dict[bool, dict[str, list[str]]] = {False: {}, True: {}}
        for is_prefix, into in found.items():
            for name in self.rules(is_prefix=is_prefix):
                into.setdefault(name.lower(), []).append(name)
        return found

    @cached_property
    def readability(self) -> _Readability:
        """What its rules say about reading."""
        return frozenset(
            (name, is_prefix, held.access != "deny")
            for is_prefix in (False, True)
            for name, held in self.rules(is_prefix=is_prefix).items()
        )


_EMPTY: Final = Layer()


def _overlay(layers: Sequence[Layer], base: Layer) -> Layer:
    """The winners among ``layers`` for the names that a layer other than ``base`` has."""
    others = [layer for layer in layers if layer is not base]
    if not others:
        return _EMPTY
    contested = [
        held
        for layer in others
        for own, shared in ((layer.exact, base.exact), (layer.prefixes, base.prefixes))
        for name in own
        if (held := shared.get(name))
    ]
    merged = Layer()
    for layer in layers:
        rules = contested if layer is base else chain(layer.exact.values(), layer.prefixes.values())
        for held in rules:
            merged.add(held)
    return merged


class RuleTable:
    """All rules of one resource for one list of policies (I1)."""

    def __init__(self, layers: Sequence[Layer], default: Access) -> None:
        self._layers = layers
        self._default = Winner(default)
        self.base = max(layers, key=len, default=_EMPTY)
        self.overlay = _overlay(layers, self.base)
        """Takes precedence over ``base``."""
        self._lengths = sorted({*self.base.lengths, *self.overlay.lengths}, reverse=True)

    @property
    def size_bytes(self) -> int:
        """Its estimated size, without the layers of the policies."""
        if not self._layers:
            return 0
        return TABLE_BYTES + getsizeof(self.overlay.exact) + getsizeof(self.overlay.prefixes)

    def find(self, name: str, *, exact: bool = True) -> Winner:
        """The rule that applies to ``name``; without ``exact``, the longest matching prefix."""
        overlay, base = self.overlay, self.base
        if exact and (held := overlay.exact.get(name) or base.exact.get(name)):
            return held
        for length in self._lengths:
            prefix = name[:length]
            if held := overlay.prefixes.get(prefix) or base.prefixes.get(prefix):
                return held
        return self._default

    def find_other_spelling(self, name: str) -> Winner | None:
        """The rule that matches ``name`` in any letter case, if more specific than its own."""
        own = self.find(name).rule
        if own is not None and not own.is_prefix:
            return None
        folded, matched = name.lower(), len(own.name.lower()) if own else 0
        other = self._find_folded(folded, is_prefix=False)
        for length in self._folded_lengths:
            if other or length <= matched:
                break
            other = self._find_folded(folded[:length], is_prefix=True)
        return other

    def denies_a_spelling(self, name: str) -> bool:
        """Whether a ``deny`` matches ``name`` only in another letter case."""
        folded = name.lower()
        starts = ((folded[:length], True) for length in self._folded_lengths)
        return any(
            layer.rules(is_prefix=is_prefix)[each].access == "deny" and not name.startswith(each)
            for key, is_prefix in ((folded, False), *starts)
            for layer in (self.base, self.overlay)
            for each in layer.spellings[is_prefix].get(key, ())
        )

    @cached_property
    def _folded_lengths(self) -> list[int]:
        return sorted({*self.base.folded_lengths, *self.overlay.folded_lengths}, reverse=True)

    def _find_folded(self, folded: str, *, is_prefix: bool) -> Winner | None:
        """Of the rules for its spellings, the last that withholds ``write``, or else the first."""
        names: list[str] = []
        for layer in self._layers:
            names += layer.spellings[is_prefix].get(folded, ())
        if not names:
            return None
        rules = list(self._winners(dict.fromkeys(names), is_prefix=is_prefix))
        return next((held for held in reversed(rules) if not held.gives("write")), rules[0])

    def _winners(self, names: Iterable[str], *, is_prefix: bool) -> Iterator[Winner]:
        own, shared = self.overlay.rules(is_prefix=is_prefix), self.base.rules(is_prefix=is_prefix)
        for name in names:
            if held := own.get(name) or shared.get(name):
                yield held

    def below(self, prefix: str) -> Iterator[Winner]:
        """The rule that applies to ``prefix``, and every rule at or below it, some repeatedly.

        For the empty prefix, they are in the order of the policies, exact rules first.
        """
        yield self.find(prefix, exact=False)
        for is_prefix in (False, True):
            for layer in (self.overlay, self.base) if prefix else self._layers:
                names = layer.names_below(prefix) if prefix else layer.rules(is_prefix=is_prefix)
                yield from self._winners(names, is_prefix=is_prefix)

    @cached_property
    def wildcard(self) -> dict[Access, Winner]:
        """The rule that decides on all names: one that withholds ``write``, or allows the rest."""
        root = self.find("", exact=False)
        levels: dict[Access, Winner] = {}
        for held in self.below(""):
            levels.setdefault(held.access, held)
        return {
            access: next(
                (held for held in levels.values() if held.gives(access) != (access == "write")),
                root,
            )
            for access in IMPLIES
        }

    @cached_property
    def readable(self) -> ReadableNames:
        """The names that may be read."""
        return ReadableNames(copy(self))  # no cycle, so that both go with their token


class ReadableNames:
    """The names of one resource that a token may read.

    Equal for tokens whose rules for it differ only in their policies or in access above ``read``.
    """

    def __init__(self, table: RuleTable) -> None:
        self._table = table
        self._default = table.find("", exact=False).gives("read")
        self._has_all = self._default and not (table.base.has_denial or table.overlay.has_denial)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._table.find(name).access != "deny"

    @property
    def rules(self) -> list[tuple[str, bool, bool]]:
        """Each rule's name, whether that is a prefix, and whether it allows; with the default."""
        return sorted(self._merged() | {("", True, self._default)})

    def has_all(self, prefix: str = "") -> bool:
        """Whether it has every possible name that starts with ``prefix``."""
        if self._has_all or not prefix:
            return self._has_all
        return all(held.gives("read") for held in self._table.below(prefix))

    def has_caseless(self, name: str) -> bool:
        """Whether it has ``name``, and no rule denies another spelling of it."""
        return self._has_all or (name in self and not self._table.denies_a_spelling(name))

    @cached_property
    def _changes(self) -> _Readability:
        """What the overlay adds to the base, and what it takes away."""
        shared, own = self._table.base.readability, self._table.overlay.readability
        overruled = shared & {(name, is_prefix, not allows) for name, is_prefix, allows in own}
        return (own - shared) | overruled

    def _merged(self) -> _Readability:
        return self._table.base.readability ^ self._changes

    @cached_property
    def _hash(self) -> int:
        return hash((self._merged(), self._default))

    @override
    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ReadableNames) or self._default != other._default:
            return False
        if self._table.base is other._table.base:
            return self._changes == other._changes
        return self._merged() == other._merged()

    @override
    def __hash__(self) -> int:
        return self._hash

"""Converts Consul's ACL records again and again, at the cost of what has changed. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.acl import ACLToken, Link
from lictor.registry.snapshots.consul.acl import DENY_ALL, ACLImporter
from lictor.registry.snapshots.consul.differences import widenings
from lictor.registry.snapshots.consul.fields import Raw, text
from lictor.registry.snapshots.consul.policy_rules import UnsupportedRules, unsupported_rules
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State

from .copies import Copy, copy_of
from .losses import new_losses

RECORD_UNITS: Final = 32
"""The work of converting one record."""

_DENIED: Final = (Link(id=DENY_ALL.id),)


class Grants(NamedTuple):
    """All ACL records but the tokens, in their stored form."""

    policies: Sequence[Raw] = ()
    roles: Sequence[Raw] = ()
    auth_methods: Sequence[Raw] = ()
    binding_rules: Sequence[Raw] = ()


class _Converted(NamedTuple):
    source: Raw
    token: ACLToken | None
    losses: Sequence[Loss]


class ACLConversion:
    """Remembers its last results. One call runs at a time."""

    def __init__(self, known_losses: Iterable[str]) -> None:
        self._known_losses = frozenset(known_losses)
        self._grants: Grants | None = None
        self._importer = ACLImporter(State(), [])
        self._copy = Copy({})
        self._rules: dict[str, UnsupportedRules] = {}
        self._tokens: dict[str, _Converted] = {}

    def convert(self, grants: Grants, tokens: Mapping[str, Raw]) -> Copy:
        """What the import makes of ``grants``, and of ``tokens`` by accessor ID."""
        if grants is not self._grants:
            self._convert_grants(grants)
        self._convert_tokens(tokens)
        kept: dict[Hashable, ACLToken] = {}
        policies, losses = dict(self._copy.tables["policies"]), list(self._copy.losses)
        for accessor, (_, token, lost) in metered(self._tokens.items()):
            if token is not None:
                kept[accessor] = token
            if lost:
                losses += lost
                if token is not None and token.policies == _DENIED:
                    policies[DENY_ALL.id] = DENY_ALL
        return Copy({**self._copy.tables, "policies": policies, "tokens": kept}, losses)

    def _convert_grants(self, grants: Grants) -> None:
        """A policy that newly grants more than it does in Consul is lost, as an invalid one is."""
        importer, self._copy, wider = self._import(grants, {})
        if new := new_losses(wider, self._known_losses):
            importer, closed, _ = self._import(grants, {it.name: it.reason for it in new})
            self._copy = Copy(closed.tables, [*self._copy.losses, *new])
        if importer.lost != self._importer.lost:
            self._tokens = {}
        self._grants, self._importer = grants, importer

    def _import(
        self, grants: Grants, refused: dict[str, str]
    ) -> tuple[ACLImporter, Copy, list[Loss]]:
        """``refused`` has a problem for some policies by name. The list is of wider access."""
        state = State()
        losses: list[Loss] = []
        rules: dict[str, UnsupportedRules] = {}

        def examine(source: str) -> UnsupportedRules:
            rules[source] = self._rules.get(source) or unsupported_rules(source)
            return rules[source]

        importer = ACLImporter(state, losses, examine)
        for raw in grants.policies:
            spend(RECORD_UNITS)
            importer.policy(raw, refused.get(text(raw[b"Name"]), ""))
        adders = (importer.role, importer.auth_method, importer.binding_rule)
        for add, records in zip(adders, grants[1:], strict=True):
            for raw in records:
                spend(RECORD_UNITS)
                add(raw)
        importer.finish()
        self._rules = rules
        return importer, copy_of(state, losses, *Grants._fields), widenings(state)

    def _convert_tokens(self, tokens: Mapping[str, Raw]) -> None:
        converted, changed = {}, {}
        for accessor, raw in metered(tokens.items()):
            known = self._tokens.get(accessor)
            if known is not None and known.source is raw:
                converted[accessor] = known
            else:
                changed[accessor] = raw
        state, losses = self._import_tokens((raw, "") for raw in changed.values())
        new = new_losses(widenings(state), self._known_losses)
        refused = {each.name: (changed[each.name], each.reason) for each in new}
        closed, _ = self._import_tokens(refused.values())
        lost = defaultdict(list)
        for loss in losses + new:
            lost[loss.name].append(loss)
        for accessor, raw in metered(changed.items()):
            token = (closed if accessor in refused else state).tokens.rows.get(accessor)
            converted[accessor] = _Converted(raw, token, lost.get(accessor, ()))
        self._tokens = converted

    def _import_tokens(self, tokens: Iterable[tuple[Raw, str]]) -> tuple[State, list[Loss]]:
        """Each of ``tokens`` comes with the objection to it, if any."""
        state = State()
        losses: list[Loss] = []
        importer = ACLImporter(state, losses)
        importer.lost = self._importer.lost
        for raw, objection in tokens:
            spend(RECORD_UNITS)
            importer.token(raw, objection)
        importer.finish()
        return state, losses

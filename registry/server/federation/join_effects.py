"""What behaves differently in a datacenter whose records change from one state to another. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, Final, cast

from lictor.connect.discovery.chain import Chain
from lictor.connect.intentions.match import WILDCARD, decide, for_source
from lictor.registry.config_entries.as_written import bare
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.join import Effect, Site
from lictor.registry.queries.handlers.topology import rules_by_source
from lictor.registry.queries.token_lookup import stored_token
from lictor.registry.state.commands.mesh.config_entries import ROUTED
from lictor.registry.state.mesh_config import chain_of
from lictor.registry.state.store import State
from lictor.registry.state.view import View

from .join_acl import permissions, token_id
from .join_merge import is_same
from .join_mesh import entry_id

MAX_LISTED: Final = 500
"""The effects of one kind in one datacenter that a plan lists. It counts the others."""

FOR_ALL: Final = frozenset({"proxy-defaults", "mesh"})
"""The kinds of entries that apply to every service."""
IN_CHAIN: Final = ROUTED - {"proxy-defaults", "service-defaults"}
"""The kinds whose whole effect is in a discovery chain."""


@dataclass
class Effects:
    """The effects so far."""

    listed: list[Effect] = field(default_factory=list)
    count: int = 0
    crosses: bool = False
    """Whether a service gets a target in another datacenter."""

    def add(self, site: Site, before: State, after: State, *, callers: Collection[str]) -> None:
        """Add those on the services of ``site``, which the services ``callers`` can reach."""
        self._add_connections(site, before, after, sorted(callers))
        for found in (self._routing, _settings, _tokens, _logins):
            effects = list(found(site, before, after))
            self.listed += effects[:MAX_LISTED]
            self.count += len(effects)

    def _add_connections(self, site: Site, before: State, after: State, callers: list[str]) -> None:
        """The callers that no intention names are decided together: all pairs would be too many."""
        room, registered = MAX_LISTED, set(callers)
        for destination in metered(site.services):
            old, new = _Verdicts(site, before, destination), _Verdicts(site, after, destination)
            named = (old.sources | new.sources) & registered - {destination}
            changed = [it for it in sorted(named) if old.of(it) != new.of(it)]
            self.count += len(changed)
            if old.of(WILDCARD) != new.of(WILDCARD):
                self.count += len(registered) - len(named) - (destination in registered)
                others = (it for it in callers if it not in named and it != destination)
                changed += islice(others, room)
            for source in changed[:room]:
                was, now = old.of(source)[0], new.of(source)[0]
                now = now if now != was else f"{now}, by other rules"
                subject = f"{source} => {destination}"
                self.listed.append(_effect(site, "connection", subject, was, now))
            room -= min(room, len(changed))

    def _routing(self, site: Site, before: State, after: State) -> Iterator[Effect]:
        for service in metered(site.services):
            old, new = _chain(site, before, service), _chain(site, after, service)
            if old is None or new is None:
                continue
            if (old.protocol, old.nodes, old.targets) != (new.protocol, new.nodes, new.targets):
                added = (it for id_, it in new.targets.items() if id_ not in old.targets)
                self.crosses |= any(target.datacenter != site.name for target in added)
                was, now = _route(old), _route(new)
                now = now if now != was else f"{now}, by other rules"
                yield _effect(site, "routing", service, was, now)


class _Verdicts:
    """The intentions for one destination."""

    def __init__(self, site: Site, state: State, destination: str) -> None:
        self._site, self._destination = site, destination
        keys = (destination.lower(), WILDCARD, (WILDCARD, WILDCARD))
        self._rules = [rules_by_source(state.intentions.rows.get(key)) for key in keys]
        self.sources = {source for rules in self._rules for source in rules}

    def of(self, source: str) -> tuple[str, object]:
        """The verdict in words, and what it depends on."""
        rules = [rule for entry in self._rules for rule in for_source(entry, source)]
        allow = self._site.default_allow
        verdict = decide(rules, source=source, destination=self._destination, default_allow=allow)
        if verdict.blind:
            return "decided per request", replace(
                verdict.access, rule=None, rest_reason="", rest_denied_by=None
            )
        return "allowed" if verdict.allowed else "denied", None


def _effect(site: Site, kind: Any, subject: str, before: str, after: str) -> Effect:
    return Effect(datacenter=site.name, kind=kind, subject=subject, before=before, after=after)


def _chain(site: Site, state: State, service: str) -> Chain | None:
    try:
        return bare(chain_of(View(state), service, datacenter=site.name))
    except Refused:  # the plan has it as a problem
        return None


def _route(chain: Chain) -> str:
    targets = sorted(
        ".".join(filter(None, (it.service_subset, it.service))) + f" in {it.datacenter}"
        for it in chain.targets.values()
    )
    return f"{chain.protocol} to {' and '.join(targets)}"


def _settings(site: Site, before: State, after: State) -> Iterator[Effect]:
    services = {name.lower() for name in site.services}
    was, now = before.config_entries.rows, after.config_entries.rows
    for key in metered(sorted({*was, *now}, key=str)):
        (kind, name), old, new = cast(tuple[str, str], key), was.get(key), now.get(key)
        parents = {parent.name.lower() for parent in getattr(new or old, "parents", None) or ()}
        applies = (kind in FOR_ALL and services) or not services.isdisjoint({name, *parents})
        if applies and kind not in IN_CHAIN and not (old and new and is_same(old, new)):
            words = ("set", "changed" if new else "not set") if old else ("not set", "set")
            yield _effect(site, "settings", entry_id(new or was[key]), *words)


def _tokens(site: Site, before: State, after: State) -> Iterator[Effect]:
    def described(token: ACLToken, rules: dict[str, str]) -> str:
        names = ", ".join(sorted(rules.values())) or "no policy"
        return f"{names} (expiring)" if token.expires_at else names

    for _, token in metered(sorted(before.tokens.rows.items())):
        if (successor := stored_token(after, token.secret_id)) is None:
            continue  # the plan has it as a problem
        old, new = permissions(before, token, site.name), permissions(after, successor, site.name)
        if (old.keys(), token.expires_at) != (new.keys(), successor.expires_at):
            was, now = described(token, old), described(successor, new)
            now = now if now != was else f"{now}, with other rules"
            yield _effect(site, "token", token_id(token), was, now)


def _logins(site: Site, before: State, after: State) -> Iterator[Effect]:
    """Binding rules find roles and policies by name, so they may find others afterwards."""
    for rule in site.binding_rules:
        if name := {"role": "roles", "policy": "policies"}.get(rule.bind_type):
            final = after.binding_rules.rows.get(rule.id, rule)
            if final.bind_name.lower() != rule.bind_name.lower():
                continue  # it has followed a record that was renamed
            parts = re.split(r"\$\{[^}]*\}", rule.bind_name.lower())
            old, new = (_bound(getattr(it, name).rows, parts) for it in (before, after))
            for bound in sorted({*old, *new}):
                if old.get(bound) != new.get(bound):
                    words = (
                        f"{rule.bind_type} {bound}" if bound in old else "nothing",
                        f"{'another ' * (bound in old)}{rule.bind_type} {bound}"
                        if bound in new
                        else "nothing",
                    )
                    subject = f"binding rule {rule.id} of {rule.auth_method}"
                    yield _effect(site, "login", subject, *words)


def _bound(records: dict[Any, Any], parts: list[str]) -> dict[str, str]:
    """The IDs, by name, of the records that a bind name with these literal parts may find."""

    def matches(name: str) -> bool:
        if len(parts) == 1:
            return name == parts[0]
        return name.startswith(parts[0]) and name.endswith(parts[-1])

    return {it.name.lower(): it.id for it in metered(records.values()) if matches(it.name.lower())}

"""Intentions as RBAC filters, and as the allow-list of the TLS handshake.

They decide as :func:`lictor.connect.intentions.match.decide` does, narrowed by a container's label
``lictor.allow``. Every filter lists what is allowed, so whatever is not foreseen here is denied.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from lictor.connect.intentions.allow_label import DECLARED_PORT, is_in_scope
from lictor.connect.intentions.jwt_config import JWTProvider, JWTRequirement
from lictor.connect.intentions.match import (
    DEFAULT_NS,
    WILDCARD,
    Access,
    access_of,
    matching,
    ordered,
)
from lictor.connect.intentions.paths import spellings
from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Permission
from lictor.connect.proxycfg.snapshot import Policy, Rule
from lictor.connect.xds.resource import JSON

from . import identities, jwt
from .base import extension, header_match, method_match, noted, regex

NETWORK_MESSAGE: Final = "filters.network.rbac.v3.RBAC"
ANY: Final[JSON] = {"any": True}


@dataclass(frozen=True, slots=True)
class Decisions:
    """The access of each source to one service."""

    named: dict[str, Access]
    others: Access
    """For every other source, or with ``endings`` for those that have one. The rest is denied."""
    providers: tuple[JWTProvider, ...]
    endings: tuple[str, ...] = ()
    """The ``--SCOPE`` of each project or namespace that the label admits as a whole."""

    @property
    def permissions(self) -> list[Permission]:
        """The HTTP permissions of all sources."""
        accesses = (*self.named.values(), self.others)
        return [each for access in accesses for each in access.permissions]

    def merged(self, newer: Decisions) -> Decisions:
        """Both versions' permissions and providers: what the filters in front of RBAC look at."""

        def both(old: Access, new: Access) -> Access:
            return replace(new, permissions=old.permissions + new.permissions)

        named = {
            source: both(self.named.get(source, self.others), newer.named.get(source, newer.others))
            for source in self.named | newer.named
        }
        providers = {each.name.lower(): each for each in (*self.providers, *newer.providers)}
        return Decisions(named, both(self.others, newer.others), tuple(providers.values()))

    def only_for(self, listed: Iterable[str]) -> Decisions:
        """The same access for the ``listed`` names and ``*--SCOPE`` entries; none for others."""
        names, endings = [], []
        for entry in listed:
            if entry.startswith(WILDCARD):
                endings.append(entry.removeprefix(WILDCARD))
            else:
                names.append(entry)
        scopes = tuple(endings)
        names += (source for source in self.named if is_in_scope(source, scopes))
        named = {source: self.named.get(source, self.others) for source in names}
        others = self.others if scopes else Access(None, allows_rest=False)
        return Decisions(named, others, self.providers, scopes)

    @classmethod
    def of(cls, policy: Policy, service: str, port: int = DECLARED_PORT) -> Decisions:
        """The decisions of ``policy`` for calls to ``port`` of the destination ``service``."""
        decisions, allow_list = cls._of_intentions(policy, service), policy.allow_list
        if allow_list is None or allow_list.is_public(port):
            return decisions
        listed = allow_list.ports_by_caller
        return decisions.only_for(name for name in listed if not allow_list.refusal(name, port))

    @classmethod
    def at_any_port(cls, policy: Policy, service: str) -> Decisions:
        """As :meth:`of`, for every source that the label admits at some port."""
        decisions, allow_list = cls._of_intentions(policy, service), policy.allow_list
        return decisions if allow_list is None else decisions.only_for(allow_list.ports_by_caller)

    @classmethod
    def _of_intentions(cls, policy: Policy, service: str) -> Decisions:
        rules = matching(() if policy.closed else policy.rules, by="destination", name=service)
        allow = policy.default_allow and not policy.closed
        entries = {(each.destination == WILDCARD, each.destination_ns): each for each in rules}
        by_source: dict[str, list[Rule]] = {}
        wildcards: list[Rule] = []
        for rule in (each for each in rules if each.source_ns in {DEFAULT_NS, WILDCARD}):
            if rule.source == WILDCARD:
                wildcards.append(rule)
            elif not wildcards or rule.source in by_source:
                by_source.setdefault(rule.source, []).append(rule)
            elif wildcards[0].permissions:  # it can still deny what they do not match
                by_source[rule.source] = [rule]

        def access(named_rules: list[Rule]) -> Access:
            applying = ordered(named_rules + wildcards)
            return access_of(applying, entries.values(), default_allow=allow)

        named = {source: access(found) for source, found in by_source.items()}
        return cls(named, access([]), policy.jwt_providers)


def allowed_peers(decisions: Decisions, trust_domains: Sequence[str]) -> list[JSON]:
    """String matchers for the SPIFFE IDs that intentions allow without HTTP permissions."""
    named = decisions.named
    allowed = [source for source, access in named.items() if access.allows_connections]
    if not decisions.others.allows_connections:
        return identities.services(trust_domains, allowed)
    others = _other_peers(decisions, trust_domains, named.keys() - allowed)
    return others + identities.services(trust_domains, allowed) if decisions.endings else others


def _other_peers(
    decisions: Decisions, trust_domains: Sequence[str], excluded: Collection[str]
) -> list[JSON]:
    """String matchers for the sources to which ``decisions.others`` can apply, but ``excluded``."""
    return [
        matcher
        for ending in decisions.endings or ("",)
        for matcher in identities.all_except(trust_domains, excluded, ending)
    ]


def network_filter(decisions: Decisions, trust_domains: Sequence[str]) -> JSON:
    """The RBAC filter of a TCP listener."""
    return extension(
        "envoy.filters.network.rbac",
        NETWORK_MESSAGE,
        stat_prefix="connect_authz",
        rules=_rules(_layer4(decisions, trust_domains)),
    )


def http_filter(name: str, decisions: Decisions, trust_domains: Sequence[str]) -> JSON:
    """The RBAC filter of an HTTP listener."""
    policies = _layer4(decisions, trust_domains)
    for source, access in (*decisions.named.items(), (WILDCARD, decisions.others)):
        allowed = list(_allowed(access, decisions))
        if access.allows_connections or not allowed:
            continue
        if source == WILDCARD:
            peers = _other_peers(decisions, trust_domains, decisions.named)
        else:
            peers = identities.services(trust_domains, [source])
        policies[f"intentions-layer7-{identities.segment(source)}"] = _policy(peers, allowed)
    if guards := jwt.forwarding_guards(decisions.providers):
        for policy in policies.values():
            policy["permissions"] = [_all([_any(policy["permissions"]), *guards])]
    return extension(name, "filters.http.rbac.v3.RBAC", rules=_rules(policies))


def deny_requests(name: str) -> JSON:
    """An HTTP filter that denies every request."""
    return extension(name, "filters.http.rbac.v3.RBAC", rules=_rules({}))


def _rules(policies: dict[str, JSON]) -> JSON:
    return {"action": "ALLOW", "policies": policies}


def _layer4(decisions: Decisions, trust_domains: Sequence[str]) -> dict[str, JSON]:
    peers = allowed_peers(decisions, trust_domains)
    return {"intentions-layer4": _policy(peers, [ANY])} if peers else {}


def _policy(peers: list[JSON], permissions: list[JSON]) -> JSON:
    principals = [{"authenticated": {"principal_name": each}} for each in peers]
    return {"principals": principals, "permissions": permissions}


def _allowed(access: Access, decisions: Decisions) -> Iterator[JSON]:
    """RBAC permissions of which one matches exactly the requests that ``access`` allows."""
    decided: list[JSON] = []  # earlier conditions that may deny: the first match decides

    def allow(condition: JSON, *required: JWTRequirement | None) -> Iterator[JSON]:
        all_of = [condition, *({"not_rule": each} for each in decided)]
        for requirement in filter(None, (*access.jwt, *required)):
            if not (ways := jwt.conditions(requirement, decisions.providers)):
                return
            all_of.append({"or_rules": {"rules": [_all(each) for each in ways]}})
        yield _all(all_of)

    for permission in access.permissions:
        if permission.http is None:
            continue
        condition = _condition(permission.http, denies=permission.action != "allow")
        if permission.action == "allow":
            yield from allow(condition, permission.jwt)
        if permission.action != "allow" or permission.jwt:
            decided.append(condition)
    if access.allows_rest:
        yield from allow(ANY, *access.rest_jwt)


def _condition(http: HTTPPermission, *, denies: bool) -> JSON:
    """The counterpart of :meth:`HTTPPermission.matches`."""
    conditions: list[JSON] = []
    for kind, path in (("exact", http.path_exact), ("prefix", http.path_prefix)):
        if path:
            spelled = spellings(path) if denies else (path,)
            conditions.append(_any([{"url_path": {"path": {kind: each}}} for each in spelled]))
    if http.path_regex:
        conditions.append({"url_path": {"path": regex(http.path_regex)}})
    if http.methods:
        conditions.append({"header": method_match(http.methods)})
    conditions += [_header(each, denies=denies) for each in http.header]
    return _all(conditions or [ANY])


def _header(header: HeaderPermission, *, denies: bool) -> JSON:
    if not header.is_enforceable:
        return ANY if denies else {"not_rule": ANY}
    matcher = header_match(header)
    condition: JSON = {"header": matcher}
    if denies != header.invert and "string_match" in matcher:
        one_of = {"list_match": {"one_of": {"string_match": matcher["string_match"]}}}
        condition = _any([condition, noted(f"readings {matcher['name']}", one_of)])
    # not invert_match, which does not match a request that lacks the header
    return {"not_rule": condition} if header.invert else condition


def _any(conditions: list[JSON]) -> JSON:
    return conditions[0] if len(conditions) == 1 else {"or_rules": {"rules": conditions}}


def _all(conditions: list[JSON]) -> JSON:
    return conditions[0] if len(conditions) == 1 else {"and_rules": {"rules": conditions}}

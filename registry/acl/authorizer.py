"""The ACL authorizer: merges the rules of several policies and explains its decisions. Pure.

An exact rule beats any prefix, the longest prefix beats shorter ones, and the default policy
applies if no rule matches. Among rules for the same name or prefix, ``deny`` beats ``write``, then
``list``, then ``read``. Without a ``mesh`` or ``peering`` rule, the ``operator`` rule applies.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from copy import copy
from functools import cached_property, lru_cache
from typing import Final, Literal, NamedTuple, TypeAlias, get_args

import msgspec
from typing_extensions import override

from lictor.registry.model.acl import (
    READ_ONLY_ID,
    ACLPolicy,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)

from .policy import OPERATOR_PARTS, Access, Resource, Rule, parse_rules
from .templated_policies import rules_of, templated_problem

__all__ = [
    "MANAGEMENT",
    "MANAGEMENT_RULES",
    "READ_ONLY",
    "Access",
    "Authorizer",
    "Decision",
    "Default",
    "Grant",
    "Resource",
    "compile_rights",
    "granted",
]

Default: TypeAlias = Literal["allow", "deny"]
"""The default policy, which applies if no rule matches."""

MANAGEMENT_RULES: Final = """
acl = "write"
agent_prefix "" {
\tpolicy = "write"
}
event_prefix "" {
\tpolicy = "write"
}
key_prefix "" {
\tpolicy = "write"
}
keyring = "write"
node_prefix "" {
\tpolicy = "write"
}
operator = "write"
query_prefix "" {
\tpolicy = "write"
}
service_prefix "" {
\tpolicy = "write"
\tintentions = "write"
}
session_prefix "" {
\tpolicy = "write"
}"""
"""The rules of the global-management policy. Servers store this text, so it never changes."""

_MANAGEMENT_EXTRAS: Final = tuple(
    Rule(part, "", is_prefix=True, access="write") for part in OPERATOR_PARTS
)
"""What that policy grants beyond its text: another policy's ``read`` must not weaken it."""

READ_ONLY: Final = ACLPolicy(
    id=READ_ONLY_ID,
    name="builtin/global-read-only",
    description="A built-in policy that grants read-only access to everything",
    rules=f'{MANAGEMENT_RULES}\nmesh = "write"\npeering = "write"'.replace("write", "read"),
    create_index=0,
    modify_index=0,
)
"""The built-in read-only policy, as the leader first writes it."""

MAX_CACHED_NAME: Final = 256
"""Decisions are cached only for names of at most this many characters."""

_IMPLIES: Final[dict[Access, frozenset[Access]]] = {
    "deny": frozenset(),
    "read": frozenset({"read"}),
    "list": frozenset({"read", "list"}),
    "write": frozenset({"read", "list", "write"}),
}
"""The access levels that each rule level implies."""

_CASELESS: Final = frozenset({"node", "session", "service", "intentions", "query"})
"""The resources whose names the store compares without letter case."""

_STRENGTH: Final = {access: strength for strength, access in enumerate(get_args(Access))}


class Grant(msgspec.Struct, frozen=True):
    """Rules and the policy that they come from."""

    policy: str
    """The name of the policy, or of the identity that the rules were generated for."""
    rules: str
    """The policy text."""


class Decision(msgspec.Struct, frozen=True):
    """An authorization decision with its reason."""

    allowed: bool
    rule: str
    """Such as ``service_prefix "we" write``, or ``default deny`` if no rule matches."""
    policy: str = ""
    """The policy that has the rule; empty for the default policy."""


class _Winner(NamedTuple):
    """The rule that takes precedence for a name or prefix, and its policy."""

    access: Access
    rule: Rule | None = None
    """``None`` for the default policy."""
    policy: str = ""

    def gives(self, access: Access) -> bool:
        return access in _IMPLIES[self.access]

    def decide(self, access: Access) -> Decision:
        allowed = self.gives(access)
        if self.rule is None:
            return Decision(allowed, "default allow" if allowed else "default deny")
        return Decision(allowed, str(self.rule), self.policy)


class _Table:
    """All rules of one resource."""

    def __init__(self, default: Access) -> None:
        self._default = _Winner(default)
        self.exact: dict[str, _Winner] = {}
        self.prefixes: dict[str, _Winner] = {}
        self.lengths: tuple[int, ...] = ()
        """Prefix lengths, longest first. Set after the last rule is added."""

    def add(self, access: Access, rule: Rule, policy: str) -> None:
        into = self.prefixes if rule.is_prefix else self.exact
        held = into.get(rule.name)
        if held is None or _STRENGTH[access] > _STRENGTH[held.access]:
            into[rule.name] = _Winner(access, rule, policy)

    def find(self, name: str) -> _Winner:
        return self.exact.get(name) or self.find_prefix(name)

    def find_prefix(self, name: str) -> _Winner:
        """The longest prefix rule that matches, ignoring exact rules."""
        for length in self.lengths:
            if held := self.prefixes.get(name[:length]):
                return held
        return self._default

    def find_other_spelling(self, name: str) -> _Winner | None:
        """The rule that matches ``name`` in any letter case, if more specific than its own."""
        if name in self.exact:
            return None
        held = self.find_prefix(name)
        exact, prefixes, lengths = self._folded
        folded, matched = name.lower(), len(held.rule.name.lower()) if held.rule else 0
        other = exact.get(folded)
        for length in lengths:
            if other or length <= matched:
                break
            other = prefixes.get(folded[:length])
        return other

    @cached_property
    def _folded(self) -> tuple[dict[str, _Winner], dict[str, _Winner], list[int]]:
        """The exact and prefix rules by lower-cased name, and the prefix lengths, longest first."""
        exact: dict[str, _Winner] = {}
        prefixes: dict[str, _Winner] = {}
        for rules, into in ((self.exact, exact), (self.prefixes, prefixes)):
            for name, held in rules.items():
                if name.lower() not in into or not held.gives("write"):
                    into[name.lower()] = held
        return exact, prefixes, sorted(set(map(len, prefixes)), reverse=True)

    def below(self, prefix: str) -> Iterator[_Winner]:
        """The rule that applies to ``prefix``, and every rule at or below it."""
        yield self.find_prefix(prefix)
        if not prefix:
            yield from (*self.exact.values(), *self.prefixes.values())
            return
        names = self._sorted_names
        for at in range(bisect_left(names, prefix), len(names)):
            if not names[at].startswith(prefix):
                return
            yield from (
                each[names[at]] for each in (self.exact, self.prefixes) if names[at] in each
            )

    @cached_property
    def _sorted_names(self) -> list[str]:
        return sorted({*self.exact, *self.prefixes})

    @cached_property
    def readable(self) -> ReadableNames:
        return ReadableNames(copy(self))  # a cycle would outlive the authorizer once it is frozen


class ReadableNames:
    """The names of one resource that a token may read.

    Equal for tokens whose rules for it differ only in their policies or in access above ``read``.
    """

    def __init__(self, table: _Table) -> None:
        self._table = table
        exact, prefixes = (
            frozenset((name, held.gives("read")) for name, held in rules.items())
            for rules in (table.exact, table.prefixes)
        )
        self._rules = (exact, prefixes, table.find_prefix("").gives("read"))
        self._has_all = all(held.gives("read") for held in table.below(""))

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._table.find(name).access != "deny"

    @property
    def rules(self) -> list[tuple[str, bool, bool]]:
        """Each rule's name, whether that is a prefix, and whether it allows; with the default."""
        exact, prefixes, default = self._rules
        found = {(name, False, allows) for name, allows in exact} | {("", True, default)}
        return sorted(found | {(name, True, allows) for name, allows in prefixes})

    def has_all(self, prefix: str = "") -> bool:
        """Whether it has every possible name that starts with ``prefix``."""
        if self._has_all or not prefix:
            return self._has_all
        return all(held.gives("read") for held in self._table.below(prefix))

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, ReadableNames) and self._rules == other._rules

    @override
    def __hash__(self) -> int:
        return hash(self._rules)


class Authorizer:
    """The immutable permissions of a token. Built by :func:`compile_rights`."""

    accessor = ""
    """The accessor ID that a denial names; see :meth:`for_token`."""

    def __init__(self, grants: Iterable[Grant], default: Default) -> None:
        usual: Access = "write" if default == "allow" else "deny"
        # acl:write is equivalent to full access, so the default policy never grants it
        self._tables: dict[Resource, _Table] = {
            resource: _Table("deny" if resource == "acl" else usual)
            for resource in get_args(Resource)
        }
        for grant in grants:
            extras = _MANAGEMENT_EXTRAS if grant.rules == MANAGEMENT_RULES else ()
            for rule in (*parse_rules(grant.rules), *extras):
                self._tables[rule.resource].add(rule.access, rule, grant.policy)
                if rule.intentions:
                    self._tables["intentions"].add(rule.intentions, rule, grant.policy)
        self._derive_intentions()
        for resource in OPERATOR_PARTS:
            if not self._tables[resource].prefixes:
                self._tables[resource] = self._tables["operator"]
        for table in self._tables.values():
            table.lengths = tuple(sorted({len(prefix) for prefix in table.prefixes}, reverse=True))

    @lru_cache(maxsize=4096)  # noqa: B019 - as for _allows
    def for_token(self, accessor: str) -> Authorizer:
        """These permissions as those of one token. It shares the rules and cached decisions."""
        if self is MANAGEMENT:  # denies nothing, and callers recognize it by identity
            return self
        own = copy(self)
        own.accessor = accessor
        vars(own)["_allows"] = self._allows
        return own

    def _derive_intentions(self) -> None:
        """If no policy has an ``intentions`` rule, they are readable when the service is."""
        services, intentions = self._tables["service"], self._tables["intentions"]
        for known, into in (
            (services.exact, intentions.exact),
            (services.prefixes, intentions.prefixes),
        ):
            for name, held in known.items():
                if name not in into:
                    access: Access = "deny" if held.access == "deny" else "read"
                    into[name] = held._replace(access=access)

    def allows(self, resource: Resource, name: str, access: Access) -> bool:
        """Whether ``access`` to the resource ``name`` is allowed. Cached, except for keys."""
        if resource == "key":  # too many to cache
            table = self._tables[resource]
            return access in _IMPLIES[(table.exact.get(name) or table.find_prefix(name)).access]
        if len(name) > MAX_CACHED_NAME:  # callers choose the names, so bound the cache
            return self._find(resource, name, access).gives(access)
        return self._allows(resource, name, access)

    @lru_cache(maxsize=1 << 16)  # noqa: B019 - one bound for all authorizers: names come from outside
    def _allows(self, resource: Resource, name: str, access: Access) -> bool:
        return self._find(resource, name, access).gives(access)

    def decide(self, resource: Resource, name: str, access: Access) -> Decision:
        """Like :meth:`allows`, with the reason.

        ``name`` is empty for resources without names. For ``intentions``, ``*`` is every service:
        reading needs read access to any service's intentions, writing needs write access to all.
        """
        return self._find(resource, name, access).decide(access)

    def denied_spelling(self, resource: Resource, name: str, access: Access) -> Decision | None:
        """The denial of a write by a rule for another spelling of ``name``, if there is one.

        Rules match letter case, but the store does not. So a rule that withholds ``write`` covers
        every spelling, except one whose own rule is at least as specific.
        """
        if access != "write" or resource not in _CASELESS:
            return None
        other = self._tables[resource].find_other_spelling(name)
        return None if other is None or other.gives(access) else other.decide(access)

    def _find(self, resource: Resource, name: str, access: Access) -> _Winner:
        table = self._tables[resource]
        if resource != "intentions" or name != "*":
            return table.find(name)
        decisive = access != "write"
        return next(
            (held for held in table.below("") if held.gives(access) is decisive),
            table.find_prefix(""),
        )

    def allows_all(self, resource: Resource, prefix: str, access: Access) -> bool:
        """Whether ``access`` is allowed for every possible name that starts with ``prefix``."""
        return all(held.gives(access) for held in self._tables[resource].below(prefix))

    def readable(self, resource: Resource) -> ReadableNames:
        """The names of ``resource`` that may be read. Not for ``intentions``."""
        return self._tables[resource].readable

    def allows_any(self, resource: Resource, access: Access, *, prefix: str = "") -> bool:
        """Whether ``access`` is allowed for at least one name that starts with ``prefix``."""
        return any(held.gives(access) for held in self._tables[resource].below(prefix))


@lru_cache(maxsize=1024)
def compile_rights(grants: tuple[Grant, ...], default: Default) -> Authorizer:
    """Compile ``grants`` into an authorizer. Equal grants share one.

    Raises:
        Refused: the rules of a grant cannot be parsed.
    """
    return Authorizer(grants, default)


MANAGEMENT: Final = compile_rights((Grant("global-management", MANAGEMENT_RULES),), "deny")
"""Allows everything."""


def granted(
    policies: Iterable[ACLPolicy],
    services: Iterable[ServiceIdentity] = (),
    nodes: Iterable[NodeIdentity] = (),
    templated: Iterable[TemplatedPolicy] = (),
    *,
    datacenter: str,
) -> tuple[Grant, ...]:
    """The grants of the policies and identities valid in ``datacenter``, in order, once each."""
    found = [
        Grant(policy.name, policy.rules)
        for policy in policies
        if not policy.datacenters or datacenter in policy.datacenters
    ]
    found += [
        _service_grant(identity.service_name)
        for identity in services
        if not identity.datacenters or datacenter in identity.datacenters
    ]
    found += [_node_grant(node.node_name) for node in nodes if node.datacenter == datacenter]
    found += [
        Grant(f"templated policy {policy.template_name} {policy.name}".rstrip(), rules_of(policy))
        for policy in templated
        if not templated_problem(policy)  # a Consul snapshot may have other templates
        if not policy.datacenters or datacenter in policy.datacenters
    ]
    return tuple(dict.fromkeys(found))


def _service_grant(name: str) -> Grant:
    """The rules of a service identity: for the service and its sidecar."""
    return _identity(
        f"service identity {name}",
        service={name: "write", f"{name}-sidecar-proxy": "write"},
        service_prefix={"": "read"},
        node_prefix={"": "read"},
    )


def _node_grant(name: str) -> Grant:
    """The rules of a node identity."""
    return _identity(f"node identity {name}", node={name: "write"}, service_prefix={"": "read"})


def _identity(title: str, **rules: dict[str, Access]) -> Grant:
    # JSON, so that a name cannot inject rules
    text = msgspec.json.encode(
        {
            kind: {name: {"policy": access} for name, access in levels.items()}
            for kind, levels in rules.items()
        }
    )
    return Grant(title, text.decode())

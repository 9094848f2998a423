"""The ACL authorizer: merges the rules of several policies and explains its decisions. Pure.

An exact rule beats any prefix, the longest prefix beats shorter ones, and the default policy
applies if no rule matches. Among rules for the same name or prefix, ``deny`` beats ``write``, then
``list``, then ``read``. Without a ``mesh`` or ``peering`` rule, the ``operator`` rule applies.

Tokens share compiled policies, and tokens with equal grants share an authorizer. Both are looked up
by weak references, so they go with the last token that has them.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from copy import copy
from typing import Final, Literal, TypeAlias, get_args
from weakref import WeakValueDictionary

import msgspec

from lictor.registry.model.acl import (
    READ_ONLY_ID,
    ACLPolicy,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)

from .policy import (
    MIN_CACHED_LENGTH,
    OPERATOR_PARTS,
    RECENT_POLICIES,
    Access,
    Resource,
    Rule,
    parse_rules,
)
from .rule_tables import IMPLIES, Layer, ReadableNames, RuleTable, Winner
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

AUTHORIZER_BYTES: Final = 1000
LAYER_BYTES: Final = 600
WINNER_BYTES: Final = 250
"""Estimated bytes of an authorizer, of a layer, and of one rule in a layer with its indexes."""

CASELESS: Final = frozenset({"node", "session", "service", "intentions", "query"})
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


def _decision(winner: Winner, access: Access) -> Decision:
    allowed = winner.gives(access)
    if winner.rule is None:
        return Decision(allowed, "default allow" if allowed else "default deny")
    return Decision(allowed, str(winner.rule), winner.policy)


class CompiledPolicy:
    """The rules of one grant, by resource."""

    def __init__(self, grant: Grant) -> None:
        self.layers: dict[Resource, Layer] = defaultdict(Layer)
        self.implied_intentions = Layer()
        """If no policy has an ``intentions`` rule, they are readable when the service is."""
        extras = _MANAGEMENT_EXTRAS if grant.rules == MANAGEMENT_RULES else ()
        for rule in (*parse_rules(grant.rules), *extras):
            rank = _STRENGTH[rule.access]
            self.layers[rule.resource].add(Winner(rule.access, rank, rule, grant.policy))
            if rule.intentions:
                rank = len(_STRENGTH) + _STRENGTH[rule.intentions]  # above any implied rule
                self.layers["intentions"].add(Winner(rule.intentions, rank, rule, grant.policy))
            elif rule.resource == "service":
                access: Access = "deny" if rule.access == "deny" else "read"
                self.implied_intentions.add(Winner(access, rank, rule, grant.policy))
        layers = (*self.layers.values(), self.implied_intentions)
        self.size_bytes = 2 * len(grant.rules) + sum(
            LAYER_BYTES + WINNER_BYTES * len(layer) for layer in layers
        )


_policies: Final[WeakValueDictionary[Grant, CompiledPolicy]] = WeakValueDictionary()
_authorizers: Final[WeakValueDictionary[object, Authorizer]] = WeakValueDictionary()
"""By policies and default, or by shared authorizer and accessor ID."""

_NO_RULES: Final = {access: RuleTable((), access) for access in IMPLIES}


def _compiled(grant: Grant) -> CompiledPolicy:
    policy = _policies.get(grant)
    if policy is None:
        policy = _policies[grant] = CompiledPolicy(grant)
    if len(grant.rules) >= MIN_CACHED_LENGTH:
        RECENT_POLICIES.put(policy, policy, policy.size_bytes)
    return policy


class Authorizer:
    """The immutable permissions of a token. Built by :func:`compile_rights`."""

    accessor = ""
    """The accessor ID that a denial names; see :meth:`for_token`."""

    shared: Authorizer | None = None
    """The authorizer from which :meth:`for_token` made this one."""

    def __init__(self, grants: Iterable[Grant], default: Default) -> None:
        self.policies = tuple(map(_compiled, grants))
        layers: dict[Resource, list[Layer]] = {resource: [] for resource in get_args(Resource)}
        for policy in self.policies:
            for resource, layer in policy.layers.items():
                layers[resource].append(layer)
        layers["intentions"] += filter(None, (each.implied_intentions for each in self.policies))
        self._tables: dict[Resource, RuleTable] = {}
        for resource, found in layers.items():
            # acl:write is equivalent to full access, so the default policy never grants it
            usual: Access = "write" if default == "allow" and resource != "acl" else "deny"
            self._tables[resource] = RuleTable(found, usual) if found else _NO_RULES[usual]
        self.size_bytes = AUTHORIZER_BYTES + sum(each.size_bytes for each in self._tables.values())
        """Its estimated size, without its policies."""
        for resource in OPERATOR_PARTS:
            if not layers[resource]:
                self._tables[resource] = self._tables["operator"]

    def for_token(self, accessor: str) -> Authorizer:
        """These permissions as those of one token: the same object, while anything refers to it."""
        if self is MANAGEMENT:  # denies nothing, and callers recognize it by identity
            return self
        own = _authorizers.get((self, accessor))
        if own is None:
            own = copy(self)
            own.accessor, own.shared = accessor, self
            _authorizers[self, accessor] = own
        return own

    def allows(self, resource: Resource, name: str, access: Access) -> bool:
        """Whether ``access`` to the resource ``name`` is allowed."""
        if name == "*":
            return self._find(resource, name, access).gives(access)
        return access in IMPLIES[self._tables[resource].find(name).access]

    def decide(self, resource: Resource, name: str, access: Access) -> Decision:
        """Like :meth:`allows`, with the reason.

        ``name`` is empty for resources without names. For ``intentions``, ``*`` is every service:
        reading needs read access to any service's intentions, writing needs write access to all.
        """
        return _decision(self._find(resource, name, access), access)

    def denied_spelling(self, resource: Resource, name: str, access: Access) -> Decision | None:
        """The denial of ``access`` by a rule for another spelling of ``name``, if there is one.

        Rules match letter case, but the store does not. So a rule that withholds access covers
        every spelling, except one whose own rule is at least as specific.
        """
        if resource not in CASELESS:
            return None
        table = self._tables[resource]
        if access == "read" and not (table.base.has_denial or table.overlay.has_denial):
            return None
        other = table.find_other_spelling(name)
        return None if other is None or other.gives(access) else _decision(other, access)

    def _find(self, resource: Resource, name: str, access: Access) -> Winner:
        table = self._tables[resource]
        if resource != "intentions" or name != "*":
            return table.find(name)
        return table.wildcard[access]

    def allows_all(self, resource: Resource, prefix: str, access: Access) -> bool:
        """Whether ``access`` is allowed for every possible name that starts with ``prefix``."""
        return all(held.gives(access) for held in self._tables[resource].below(prefix))

    def readable(self, resource: Resource) -> ReadableNames:
        """The names of ``resource`` that may be read. Not for ``intentions``."""
        return self._tables[resource].readable

    def allows_any(self, resource: Resource, access: Access, *, prefix: str = "") -> bool:
        """Whether ``access`` is allowed for at least one name that starts with ``prefix``."""
        return any(held.gives(access) for held in self._tables[resource].below(prefix))


def compile_rights(grants: tuple[Grant, ...], default: Default) -> Authorizer:
    """Compile ``grants`` into an authorizer. Equal grants share one.

    Raises:
        Refused: the rules of a grant cannot be parsed.
    """
    key = (tuple(map(_compiled, grants)), default)
    authorizer = _authorizers.get(key)
    if authorizer is None:
        authorizer = _authorizers[key] = Authorizer(grants, default)
    return authorizer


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

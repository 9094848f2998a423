"""Import of ACL records.

Any rule can restrict: it overrides the default policy, and the rules for shorter prefixes. So a
token or role that loses one of its grants keeps none. It is linked to :data:`DENY_ALL` instead, and
an auth method that could issue such a token loses its binding rules.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.registry.acl.auth.binding_rules import rule_problem
from lictor.registry.acl.auth.methods import settings_of
from lictor.registry.acl.authorizer import MANAGEMENT_RULES, READ_ONLY
from lictor.registry.acl.legacy_rules import translated
from lictor.registry.acl.templated_policies import templated_problem
from lictor.registry.compat.url import quoted
from lictor.registry.errors import Refused
from lictor.registry.model.acl import (
    MANAGEMENT_ID,
    ACLPolicy,
    ACLRole,
    ACLToken,
    AuthMethod,
    BindingRule,
    Link,
)
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.acl.auth_methods import BIND_TYPES, TYPES
from lictor.registry.state.store import State

from .fields import (
    Raw,
    fit,
    incomplete,
    left_out,
    one_line,
    present,
    scope_problems,
    texts,
    time_ns,
)
from .policy_rules import UnsupportedRules, unsupported_rules

DENY_ALL: Final = ACLPolicy(
    id="00000000-0000-4000-8000-00000000de11",
    name="migration-deny-all",
    description="Replaces the permissions of tokens and roles that could not be imported whole",
    rules=MANAGEMENT_RULES.replace("write", "deny"),
    create_index=0,
    modify_index=0,
)

_BUILT_IN_RULES: Final = {MANAGEMENT_ID: MANAGEMENT_RULES, READ_ONLY.id: READ_ONLY.rules}
_BOOKKEEPING: Final = frozenset(
    {"Hash", "CreateTime", "ExpirationTime", "ExpirationTTL", "Syntax", "TemplateID"}
)
_LEGACY_SYNTAX: Final = 1
_VARIABLE: Final = re.compile(r"\$\{[^}]*\}")


class ACLImporter:
    """Collects the ACL records, whose links are checked at the end."""

    def __init__(
        self,
        state: State,
        losses: list[Loss],
        examine: Callable[[str], UnsupportedRules] = unsupported_rules,
    ) -> None:
        """``examine`` may remember the rules of an earlier import."""
        self._examine = examine
        self._state = state
        self._losses = losses
        self._tokens: list[tuple[ACLToken, list[str]]] = []
        self._roles: list[tuple[ACLRole, list[str]]] = []
        self._rules: list[tuple[BindingRule, list[str]]] = []
        """Each record with its own problems."""
        self.lost: dict[tuple[str, str], str] = {}
        """The names of the policies and roles that are not imported whole, by bind type and ID."""
        self._bindable: set[tuple[str, str]] = set()
        """The bind types and names of those that a binding rule here can mean."""

    def token(self, raw: Raw, objection: str = "") -> None:
        """A token. With an ``objection``, it is denied everything.

        A legacy token without an accessor ID gets one from its position.
        """
        stored = texts(raw)
        fields, foreign, _, unknown = fit(stored, ACLToken, ignored=_BOOKKEEPING)
        token = msgspec.convert(present(fields), ACLToken)
        token = replace(
            token,
            accessor_id=token.accessor_id or f"00000000-0000-4000-8000-{len(self._tokens):012x}",
            created_at=time_ns(raw.get(b"CreateTime")),
            expires_at=time_ns(raw.get(b"ExpirationTime")),
            roles=tuple(Link(id=link.id) for link in token.roles),
        )
        if elsewhere := scope_problems(stored):
            self._lose_token(token, left_out(elsewhere))
            return
        if token.type == "management" and not token.policies:
            token = replace(token, policies=(Link(id=MANAGEMENT_ID),))
        problems = foreign + unknown + ([objection] if objection else [])
        if token.rules:
            try:
                problems += unsupported_rules(translated(token.rules)).effective
            except Refused as error:
                problems.append(one_line(error))
        self._tokens.append((token, problems))

    def policy(self, raw: Raw, objection: str = "") -> None:
        """A policy. With an ``objection``, it is left out."""
        stored = texts(raw)
        fields, foreign, _, unknown = fit(stored, ACLPolicy, ignored=_BOOKKEEPING)
        policy = msgspec.convert(present(fields), ACLPolicy)
        has_deny = "deny" in policy.rules.lower()
        if elsewhere := scope_problems(stored):
            self.lost["policy", policy.id] = policy.name
            self._losses.append(Loss("ACL policy", policy.name, left_out(elsewhere), has_deny))
            return
        try:
            if stored.get("Syntax") == _LEGACY_SYNTAX:
                policy = replace(policy, rules=translated(policy.rules))
            effective, idle = self._examine(policy.rules)
        except Refused as error:
            effective, idle = [one_line(error)], []
        if policy.id in _BUILT_IN_RULES and (effective or idle):  # Enterprise's cover every scope
            policy, effective, idle = replace(policy, rules=_BUILT_IN_RULES[policy.id]), [], []
        if problems := foreign + unknown + effective + ([objection] if objection else []):
            self.lost["policy", policy.id] = policy.name
            self._bindable.add(("policy", policy.name))
            self._losses.append(
                Loss("ACL policy", policy.name, left_out(problems), widens_access=True)
            )
            return
        if idle:
            self._losses.append(Loss("ACL policy", policy.name, incomplete(idle), has_deny))
        self._state.policies.extend([policy])

    def role(self, raw: Raw) -> None:
        """A role."""
        stored = texts(raw)
        fields, foreign, _, unknown = fit(stored, ACLRole, ignored=_BOOKKEEPING)
        role = msgspec.convert(present(fields), ACLRole)
        if elsewhere := scope_problems(stored):
            self.lost["role", role.id] = role.name
            self._losses.append(Loss("ACL role", role.name, left_out(elsewhere)))
        else:
            self._roles.append((role, foreign + unknown))

    def auth_method(self, raw: Raw) -> None:
        """An auth method. Leaving one out only prevents logins."""
        fields, foreign, _, unknown = fit(texts(raw), AuthMethod, ignored=_BOOKKEEPING)
        method = msgspec.convert({"Config": None, **present(fields)}, AuthMethod)
        problems = foreign + unknown
        if method.type not in TYPES:
            problems.append(f"the type {quoted(method.type)} is not built")
        else:
            try:
                settings_of(method)
            except Refused as error:
                problems.append(one_line(error))
        if problems:
            self._losses.append(Loss("auth method", method.name, left_out(problems)))
        else:
            self._state.auth_methods.extend([method])

    def binding_rule(self, raw: Raw) -> None:
        """A binding rule."""
        stored = texts(raw)
        fields, foreign, _, unknown = fit(stored, BindingRule, ignored=_BOOKKEEPING)
        rule = msgspec.convert(present(fields), BindingRule)
        if elsewhere := scope_problems(stored):
            self._lose_rule(rule, elsewhere)
        else:
            self._rules.append((rule, foreign + unknown))

    def finish(self) -> None:
        """Store the roles, the tokens and the binding rules."""
        state = self._state
        for role, problems in self._roles:
            problems.extend(self._lost_grants(role))
            if problems:
                self.lost["role", role.id] = role.name
                self._bindable.add(("role", role.name))
            state.roles.extend([self._stored(role, problems)])
        for token, problems in self._tokens:
            problems.extend(self._lost_grants(token))
            state.tokens.extend([self._stored(token, problems)])
        self._finish_rules()

    def _lost_grants(self, holder: ACLToken | ACLRole) -> Iterator[str]:
        roles = holder.roles if isinstance(holder, ACLToken) else ()
        for kind, links in (("policy", holder.policies), ("role", roles)):
            for link in links:
                if name := self.lost.get((kind, link.id)):
                    yield f"its {kind} {quoted(name)} is not imported whole"
        yield from filter(None, map(templated_problem, holder.templated_policies))

    def _stored[Holder: (ACLToken, ACLRole)](self, holder: Holder, problems: list[str]) -> Holder:
        """``holder`` with its links by ID alone; with ``problems``, denied everything."""
        if not problems:
            return replace(holder, policies=tuple(Link(id=link.id) for link in holder.policies))
        policies, at = self._state.policies, self._state.index
        if DENY_ALL.id not in policies.rows:
            policies.extend([replace(DENY_ALL, create_index=at, modify_index=at)])
        reason = f"imported with {DENY_ALL.name} as its only policy: {'; '.join(problems)}"
        if isinstance(holder, ACLToken):
            self._lose_token(holder, reason, widens=True)
            holder = replace(holder, roles=(), rules="", type="")
        else:
            self._losses.append(Loss("ACL role", holder.name, reason, widens_access=True))
        return replace(
            holder,
            policies=(Link(id=DENY_ALL.id),),
            service_identities=(),
            node_identities=(),
            templated_policies=(),
        )

    def _finish_rules(self) -> None:
        methods, unsafe = self._state.auth_methods.rows, set()
        for rule, problems in self._rules:
            if (method := methods.get(rule.auth_method.lower())) is not None:
                problems.extend(self._binding_problems(rule, method))
                if problems:
                    unsafe.add(method.name)
        for rule, problems in self._rules:
            method = methods.get(rule.auth_method.lower())
            if method is None:
                self._lose_rule(rule, ["its auth method is not imported"])
            elif method.name in unsafe:
                sibling = "another rule of its auth method is, and may have restricted a login"
                self._lose_rule(rule, problems or [sibling], widens=bool(problems))
            else:
                self._state.binding_rules.extend([rule])

    def _binding_problems(self, rule: BindingRule, method: AuthMethod) -> Iterator[str]:
        if rule.bind_type not in {*BIND_TYPES, "policy"}:
            yield f"the BindType {quoted(rule.bind_type)} is unknown"
        elif problem := rule_problem(rule, method):
            yield problem
        start, *rest = _VARIABLE.split(rule.bind_name.lower())
        for kind, name in sorted(self._bindable):
            plain = name.lower()
            matches = (
                plain.startswith(start) and plain.endswith(rest[-1]) if rest else plain == start
            )
            if kind == rule.bind_type and matches:
                yield f"it may bind the {kind} {quoted(name)}, which is not imported whole"

    def _lose_token(self, token: ACLToken, reason: str, *, widens: bool = False) -> None:
        if token.description:
            reason = f"{reason} (its description is {quoted(token.description)})"
        self._losses.append(Loss("ACL token", token.accessor_id, reason, widens))

    def _lose_rule(self, rule: BindingRule, problems: list[str], *, widens: bool = False) -> None:
        name = f"{rule.auth_method}/{rule.id}"
        self._losses.append(Loss("binding rule", name, left_out(problems), widens))

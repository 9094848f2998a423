"""Binding rules: map a verified login identity to the token's roles and identities. Pure.

Source: behaviour observed on Consul 1.8.7.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from lictor.registry.acl.templated_policies import templated_problem
from lictor.registry.errors import Refused
from lictor.registry.filter import PREFIX, Fields, compile_filter, fields_of
from lictor.registry.filter.expressions import And, Expression, Match, Not
from lictor.registry.filter.parser import Malformed, parse
from lictor.registry.model.acl import (
    MAX_NAME,
    AuthMethod,
    BindingRule,
    Link,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
    Variables,
    is_identity_name,
)

TEMPLATED: Final = "templated-policy"

_VARIABLE: Final = re.compile(r"\$\{\s*([A-Za-z0-9_.]*)\s*\}")
_LINK_NAMES: Final = {
    "role": re.compile(r"[A-Za-z0-9\-_]{1,256}"),
    "policy": re.compile(r"(?=.{1,128}\Z)[A-Za-z0-9\-_]+(/[A-Za-z0-9\-_]*)?"),
}
"""Valid names, by the bind types that link a stored record."""

_PLACES: Final = frozenset({"serviceaccount.namespace", "serviceaccount.uid"})
"""What ties a service account to its namespace. Its name is its owner's choice."""


class Claims(msgspec.Struct, frozen=True):
    """The claims of a JWT, under the names of the auth method's claim mappings."""

    value: dict[str, str]
    list: dict[str, tuple[str, ...]]


class ServiceAccount(msgspec.Struct, frozen=True):
    """A Kubernetes service account."""

    namespace: str
    name: str
    uid: str


class KubernetesClaims(msgspec.Struct, frozen=True):
    """A service account as selectors see it."""

    serviceaccount: ServiceAccount


class Identity(NamedTuple):
    """The identity that an auth method has verified."""

    selectable: Claims | KubernetesClaims
    variables: Mapping[str, str]
    """Values that can be interpolated into a bind name."""
    confirmed_meta: Mapping[str, str] | None = None
    """What the token's description has in place of the login's ``Meta``, if that was verified."""


class Bindings(NamedTuple):
    """The roles and identities of a token that a login creates."""

    services: tuple[ServiceIdentity, ...]
    nodes: tuple[NodeIdentity, ...]
    roles: tuple[Link, ...]
    """By name; a role may not exist."""
    templated: tuple[TemplatedPolicy, ...]
    policies: tuple[Link, ...] = ()
    """By name, like ``roles``."""


FIELDS: Final[dict[str, Fields]] = {
    "jwt": fields_of(Claims, ("value", "list")),
    "kubernetes": fields_of(
        KubernetesClaims,
        tuple(f"serviceaccount.{name}" for name in ServiceAccount.__struct_fields__),
    ),
}
"""The fields that a selector can use, by auth method type."""


def variables(method: AuthMethod) -> frozenset[str]:
    """The variables that bind names can use with ``method``."""
    if method.type == "jwt":
        mapped: dict[str, Any] = (method.config or {}).get("ClaimMappings") or {}
        return frozenset(f"value.{name}" for name in mapped.values())
    return frozenset(f"serviceaccount.{name}" for name in ServiceAccount.__struct_fields__)


def rule_problem(rule: BindingRule, method: AuthMethod) -> str:
    """The validation error of the expressions in ``rule``, or an empty string."""
    try:
        compile_filter(rule.selector, FIELDS[method.type])
    except Refused as error:
        return f"Selector: {str(error).removeprefix(PREFIX)}"
    if rule.bind_type == TEMPLATED:
        return _variables_problem(rule, variables(method))
    if rule.bind_vars is not None:
        return f"BindVars is only for the BindType {TEMPLATED}"
    wrong = _name_problem(rule, variables(method))
    if wrong is None:
        return ""
    return f'BindName "{rule.bind_name}" gives no valid {rule.bind_type} name{wrong}'


def new_rule_problem(rule: BindingRule, method: AuthMethod) -> str:
    """:func:`rule_problem` for a user's write. An imported rule may ignore namespaces."""
    problem = rule_problem(rule, method)
    if problem or method.type != "kubernetes" or not ignores_namespaces(rule):
        return problem
    return (
        "Selector names no namespace, so every Kubernetes namespace could get what the rule "
        'grants. Add serviceaccount.namespace == "NAME", or to admit all namespaces, '
        'serviceaccount.namespace matches ".*"'
    )


def _variables_problem(rule: BindingRule, known: frozenset[str]) -> str:
    if rule.bind_vars is not None and (wrong := _unknown(rule.bind_vars.name, known)):
        return f"BindVars{wrong}"
    return templated_problem(_templated(rule, dict.fromkeys(known, "fake")))


def _unknown(text: str, known: frozenset[str]) -> str:
    for found in _VARIABLE.finditer(text):
        if found[1] not in known:
            return (
                f": unknown variable {found[1]}; the auth method has "
                f"{', '.join(sorted(known)) or 'none'}"
            )
    return ""


def _filled(text: str, values: Mapping[str, str]) -> str:
    return _VARIABLE.sub(lambda found: values.get(found[1], ""), text).lower()


def _templated(rule: BindingRule, values: Mapping[str, str]) -> TemplatedPolicy:
    bind_vars = rule.bind_vars
    filled = Variables(name=_filled(bind_vars.name, values)) if bind_vars is not None else None
    return TemplatedPolicy(template_name=rule.bind_name, template_variables=filled)


def _name_problem(rule: BindingRule, known: frozenset[str]) -> str | None:
    if wrong := _unknown(rule.bind_name, known):
        return wrong
    tried = _VARIABLE.sub("fake", rule.bind_name)
    if "${" in tried:
        return ": write a variable as ${name}"
    return None if _is_name(tried, rule.bind_type) else ""


def _is_name(text: str, bind_type: str) -> bool:
    pattern = _LINK_NAMES.get(bind_type)
    return is_identity_name(text) if pattern is None else pattern.fullmatch(text) is not None


def ignores_namespaces(rule: BindingRule) -> bool:
    """Whether a service account in a new namespace can get what ``rule`` grants in another."""
    name = rule.bind_vars.name if rule.bind_vars is not None else rule.bind_name
    if not _PLACES.isdisjoint(_VARIABLE.findall(name)):
        return False
    try:
        return not (rule.selector and _selects_namespace(parse(rule.selector), negated=False))
    except Malformed:  # it admits no login
        return False


def _selects_namespace(expression: Expression, *, negated: bool) -> bool:
    """Whether each way to match names a namespace. To exclude some is not enough."""
    if isinstance(expression, Not):
        return _selects_namespace(expression.operand, negated=not negated)
    if isinstance(expression, Match):
        return expression.negated == negated and ".".join(expression.selector) in _PLACES
    found = (_selects_namespace(each, negated=negated) for each in expression.operands)
    return any(found) if isinstance(expression, And) != negated else all(found)


def token_name_problem(method: AuthMethod) -> str:
    """The validation error of the ``TokenNameFormat`` of a valid ``method``, or an empty string."""
    text = method.token_name_format
    wrong = _unknown(text, variables(method) | _method_variables(method).keys())
    if not wrong and "${" in _VARIABLE.sub("", text):
        wrong = ": write a variable as ${name}"
    return f"invalid TokenNameFormat{wrong}" if wrong else ""


def token_name(method: AuthMethod, proven: Identity, suffix: int) -> str:
    """The name of a token that ``method`` issues; ``suffix`` tells its logins apart."""
    if not method.token_name_format:
        return ""
    values = {**proven.variables, **_method_variables(method)}
    name = _VARIABLE.sub(lambda found: values.get(found[1], ""), method.token_name_format)
    return f"{name[:MAX_NAME]}-{suffix}"


def _method_variables(method: AuthMethod) -> dict[str, str]:
    return {"auth_method_type": method.type, "auth_method_name": method.name}


def bound(
    rules: Iterable[BindingRule], proven: Identity, *, kind: str, datacenter: str
) -> Bindings:
    """Evaluate the ``rules`` of an auth method of type ``kind`` for the identity ``proven``.

    Raises:
        Refused: a computed bind name is invalid.
    """
    services, nodes, roles, templated, policies = [], [], [], [], []
    for rule in rules:
        if not compile_filter(rule.selector, FIELDS[kind])(proven.selectable):
            continue
        if rule.bind_type == TEMPLATED:  # its name is validated when the token is written
            templated.append(_templated(rule, proven.variables))
            continue
        name = _filled(rule.bind_name, proven.variables)
        if not _is_name(name, rule.bind_type):
            message = (
                f'for this login, a binding rule\'s BindName gives "{name}", which is not a valid '
                f"{rule.bind_type} name"
            )
            raise Refused(message)
        if rule.bind_type == "service":
            services.append(ServiceIdentity(service_name=name))
        elif rule.bind_type == "node":
            nodes.append(NodeIdentity(node_name=name, datacenter=datacenter))
        elif rule.bind_type == "policy":
            policies.append(Link(id="", name=name))
        else:
            roles.append(Link(id="", name=name))
    return Bindings(tuple(services), tuple(nodes), tuple(roles), tuple(templated), tuple(policies))

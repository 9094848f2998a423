"""Names what an update takes from an ACL record, by comparing it before and after. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, TypeAlias

from lictor.registry.errors import Refused
from lictor.registry.model.acl import (
    ACLPolicy,
    ACLRole,
    ACLToken,
    AuthMethod,
    BindingRule,
    Link,
    Variables,
)

from .policy import parse_rules

ACLRecord: TypeAlias = ACLToken | ACLPolicy | ACLRole | AuthMethod | BindingRule

NameOf: TypeAlias = Callable[[str, str], str]
"""Gives the name of a ``policy`` or ``role`` by its ID; empty if there is no such record."""

METHOD_SETTINGS: Final = {
    "max_token_ttl": "MaxTokenTTL",
    "token_locality": "TokenLocality",
    "token_name_format": "TokenNameFormat",
}


def losses(before: ACLRecord, after: ACLRecord, name_of: NameOf) -> Iterator[str]:
    """The grants, rules and settings that only ``before`` has. A setting's value may be secret."""
    remaining: dict[str, list[set[str]]] = {}
    for grant, scope in _grants(after, name_of):
        remaining.setdefault(grant, []).append(set(scope))
    for grant, scope in _grants(before, name_of):
        scopes = remaining.get(grant, [])
        if not all(scopes):  # it is left for all datacenters
            continue
        left = set().union(*scopes)
        if not scope:
            yield f"{grant} outside {', '.join(sorted(left))}" if left else grant
        elif lost := set(scope) - left:
            yield f"{grant} in {', '.join(sorted(lost))}"


def _grants(record: ACLRecord, name_of: NameOf) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Each grant, rule and setting in words, with its datacenters; none stands for all."""
    match record:
        case ACLToken() | ACLRole():
            yield from _links("policy", record.policies, name_of)
            if isinstance(record, ACLToken):
                yield from _links("role", record.roles, name_of)
            for service in record.service_identities:
                yield f'the service identity "{service.service_name}"', service.datacenters
            for node in record.node_identities:
                yield f'the node identity "{node.node_name}"', (node.datacenter,)
            for templated in record.templated_policies:
                name = _named(templated.template_name, templated.template_variables)
                yield f"the templated policy {name}", templated.datacenters
        case ACLPolicy():
            yield "its rules", record.datacenters
            yield from ((f"the rule {rule}", ()) for rule in _rules(record.rules))
        case AuthMethod():
            settings = {name: getattr(record, field) for field, name in METHOD_SETTINGS.items()}
            settings |= record.config or {}
            yield from ((f"the setting {name}", ()) for name, value in settings.items() if value)
        case BindingRule():
            name = _named(record.bind_name, record.bind_vars)
            logins = record.selector or "every login"
            yield f"the binding of the {record.bind_type} {name} to {logins}", ()


def _links(noun: str, links: Iterable[Link], name_of: NameOf) -> Iterator[tuple[str, tuple[()]]]:
    for link in links:
        if name := name_of(noun, link.id):
            yield f'the {noun} "{name}"', ()


def _named(name: str, variables: Variables | None) -> str:
    return f'"{name}" for "{variables.name}"' if variables and variables.name else f'"{name}"'


def _rules(text: str) -> Iterable[str]:
    try:
        return dict.fromkeys(map(str, parse_rules(text)))
    except Refused:  # an import has stored them, and they grant nothing
        return ()

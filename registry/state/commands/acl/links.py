"""Resolves and deduplicates the links of tokens and roles. Links are stored by ID."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, TypeAlias

import msgspec

from lictor.registry.acl.templated_policies import templated_problem
from lictor.registry.compat.uuids import uuid_problem
from lictor.registry.errors import Refused
from lictor.registry.model.acl import (
    ACLPolicy,
    ACLRole,
    ACLToken,
    Link,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
    is_identity_name,
)
from lictor.registry.state.store import State
from lictor.registry.state.table import Table

Linked: TypeAlias = ACLPolicy | ACLRole
Holder: TypeAlias = Literal["token", "role"]


def linked_role(state: State, role: ACLRole, *, keeps_order: bool) -> ACLRole:
    """``role`` with its links and identities in stored form.

    Raises:
        Refused: a link does not exist or an identity is invalid.
    """
    return msgspec.structs.replace(
        role,
        policies=_resolved(role.policies, state.policies, "role"),
        service_identities=_service_identities(
            role.service_identities, "role", keeps_order=keeps_order
        ),
        node_identities=_node_identities(role.node_identities, "role", keeps_order=keeps_order),
        templated_policies=_templated(role.templated_policies),
    )


def linked_token(state: State, token: ACLToken, *, keeps_order: bool) -> ACLToken:
    """``token`` with its links and identities in stored form.

    Raises:
        Refused: a link does not exist or an identity is invalid.
    """
    if token.local:
        for identity in token.service_identities:
            if identity.service_name and identity.datacenters:
                raise Refused(
                    "a local token is valid only here; remove Datacenters from its service "
                    f'identity "{identity.service_name}"'
                )
    return msgspec.structs.replace(
        token,
        policies=_resolved(token.policies, state.policies, "token"),
        roles=_resolved(token.roles, state.roles, "token"),
        service_identities=_service_identities(
            token.service_identities, "token", keeps_order=keeps_order
        ),
        node_identities=_node_identities(token.node_identities, "token", keeps_order=keeps_order),
        templated_policies=_templated(token.templated_policies),
    )


def _resolved(
    links: Iterable[Link], table: Table[ACLPolicy] | Table[ACLRole], holder: Holder
) -> tuple[Link, ...]:
    """``links`` by ID alone."""
    what = "policy" if table.name == "acl-policies" else "role"
    found: dict[str, Link] = {}
    for link in links:
        if link.id:
            id_ = link.id.lower()
            _check_link(link.id, what, holder, is_there=id_ in table.rows)
        else:
            named: Iterable[Linked] = table.by("name", link.name.lower())
            target = next(iter(named), None)
            if target is None:
                raise Refused(f'there is no {what} named "{link.name}"; create it first')
            id_ = target.id
        found[id_] = Link(id=id_)
    return tuple(found.values())


def _check_link(id_: str, what: str, holder: Holder, *, is_there: bool) -> None:
    if problem := uuid_problem(id_):
        raise Refused(f'the {holder} links to the invalid {what} ID "{id_}": {problem}')
    if not is_there:
        raise Refused(f'the {holder} links to the {what} "{id_}", which does not exist')


def _service_identities(
    identities: Iterable[ServiceIdentity], holder: Holder, *, keeps_order: bool
) -> tuple[ServiceIdentity, ...]:
    """``identities``, each service once; sorted by name unless ``keeps_order``."""
    merged: dict[str, list[str]] = {}
    for identity in identities:
        name = identity.service_name
        if not name:
            raise Refused(f"a service identity of the {holder} needs a ServiceName")
        if not is_identity_name(name):
            raise Refused(
                f"invalid ServiceName \"{name}\": use a-z and 0-9, with '-' or '_' between them"
            )
        if name not in merged:
            merged[name] = list(identity.datacenters)
        elif merged[name] and identity.datacenters:
            merged[name] += identity.datacenters
        else:  # an identity that is valid in all datacenters overrides a restricted one
            merged[name].clear()
    return tuple(
        ServiceIdentity(service_name=name, datacenters=_datacenters(names, keeps_order=keeps_order))
        for name, names in (merged.items() if keeps_order else sorted(merged.items()))
    )


def _datacenters(names: list[str], *, keeps_order: bool) -> tuple[str, ...]:
    """``names``, each once. With repeats they cannot read back as written, and are sorted."""
    unique = sorted(set(names))
    return tuple(names if keeps_order and len(unique) == len(names) else unique)


def _node_identities(
    identities: Iterable[NodeIdentity], holder: Holder, *, keeps_order: bool
) -> tuple[NodeIdentity, ...]:
    """``identities``, each once; sorted by name unless ``keeps_order``."""
    for identity in identities:
        for field, value in (
            ("NodeName", identity.node_name),
            ("Datacenter", identity.datacenter),
        ):
            if not value:
                raise Refused(f"a node identity of the {holder} needs a {field}")
        if not is_identity_name(identity.node_name):
            raise Refused(
                f"invalid NodeName \"{identity.node_name}\": use a-z and 0-9, with '-' or '_' "
                "between them"
            )
    if keeps_order:
        return tuple(dict.fromkeys(identities))
    return tuple(sorted(set(identities), key=lambda one: (one.node_name, one.datacenter)))


def _templated(policies: tuple[TemplatedPolicy, ...]) -> tuple[TemplatedPolicy, ...]:
    """``policies``, each once."""
    for policy in policies:
        if problem := templated_problem(policy):
            raise Refused(problem)
    return tuple(dict.fromkeys(policies))

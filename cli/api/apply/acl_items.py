"""ACL policies and roles as items. They have names and no IDs, so a file fits any cluster. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from lictor.cli.console.documents import as_struct
from lictor.process.json_output import to_json
from lictor.registry.limits import input_limits
from lictor.registry.model import acl
from lictor.registry.model.apply import POLICY, ROLE
from lictor.registry.model.records import Record

from .changes import Item


class _Policy(Record, frozen=True, kw_only=True):
    name: str
    rules: str
    description: str = ""
    datacenters: tuple[str, ...] = ()


class _Role(Record, frozen=True, kw_only=True):
    name: str
    description: str = ""
    policies: tuple[str | dict[str, Any], ...] = ()
    service_identities: tuple[dict[str, Any], ...] = ()
    node_identities: tuple[dict[str, Any], ...] = ()
    templated_policies: tuple[dict[str, Any], ...] = ()


class _Link(Record, frozen=True, kw_only=True):
    name: str


TYPES: Final[dict[str, type]] = {POLICY: _Policy, ROLE: _Role}


def written_item(kind: str, fields: Mapping[str, Any]) -> Item:
    """The policy or role in a file. Raises RegistryError or ValueError if it is invalid."""
    record = as_struct(fields, _Policy) if kind == POLICY else _role(fields)
    document = msgspec.json.decode(msgspec.json.encode(record))
    input_limits.check_entry(document)
    return acl_item(kind, document)


def acl_item(kind: str, document: Mapping[str, Any]) -> Item:
    """The item of a document of the HTTP API. Its content has a line for each grant."""
    links = [link["Name"].lower() for link in document.get("Policies") or ()]
    lines = [
        f"{key}: {_line(document[key])}" for key in ("Name", "Description") if document.get(key)
    ]
    lines += sorted({f"Policy: {name}" for name in links})
    for key in ("ServiceIdentities", "NodeIdentities", "TemplatedPolicies"):
        lines += sorted({f"{key}: {_line(grant)}" for grant in document.get(key) or ()})
    if kind == POLICY:
        scope = document.get("Datacenters")
        lines += [f"Datacenters: {_line(scope) if scope else 'all'}", "Rules:"]
        lines.append(document["Rules"].replace("\r\n", "\n").rstrip())
    return Item(
        kind,
        document["Name"],
        "".join(f"{line}\n" for line in lines).encode(),
        document,
        create_index=document.get("CreateIndex", 0),
        modify_index=document.get("ModifyIndex", 0),
    )


def _line(value: object) -> str:
    if isinstance(value, dict):
        return " ".join(f"{key}={_line(member)}" for key, member in value.items() if member)
    if isinstance(value, list | tuple):
        return ",".join(sorted(set(map(_line, value))))
    return to_json(value)


def _role(fields: Mapping[str, Any]) -> acl.ACLRole:
    """The role as the servers would store it, so that an applied folder shows no difference."""
    from lictor.registry.state.commands.acl.links import linked_role  # the whole state store
    from lictor.registry.state.store import State

    given = as_struct(fields, _Role)
    role = acl.ACLRole(
        id="",
        name=given.name,
        description=given.description,
        service_identities=tuple(
            as_struct(each, acl.ServiceIdentity) for each in given.service_identities
        ),
        node_identities=tuple(as_struct(each, acl.NodeIdentity) for each in given.node_identities),
        templated_policies=tuple(map(_templated, given.templated_policies)),
        create_index=0,
        modify_index=0,
    )
    names = (it if isinstance(it, str) else as_struct(it, _Link).name for it in given.policies)
    links = tuple(acl.Link(id="", name=name) for name in names)
    return msgspec.structs.replace(linked_role(State(), role, keeps_order=True), policies=links)


def _templated(fields: dict[str, Any]) -> acl.TemplatedPolicy:
    nested = {k: as_struct(v, acl.Variables) for k, v in fields.items() if isinstance(v, dict)}
    return as_struct(fields | nested, acl.TemplatedPolicy)


def linked_policies(item: Item) -> list[str]:
    """The item IDs of the policies that a role links to."""
    links = item.document.get("Policies") if item.kind == ROLE and item.document else ()
    return [f"{POLICY}/{link['Name'].lower()}" for link in links or ()]

"""Reads, checks and writes the ACL policies and roles of a folder.

Invariants
    I1  Without a policy or role to read or change, no ACL route is called.
    I2  An update keeps the record's ID, by which tokens and roles link to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import error_prefix
from lictor.registry.model.apply import POLICY, ROLE, WriteProblem

from .acl_items import acl_item, linked_policies
from .changes import Change, Item

LISTS: Final = {POLICY: "/v1/acl/policies", ROLE: "/v1/acl/roles"}
NOUNS: Final = {POLICY: "policy", ROLE: "role"}
MAX_NAMED: Final = 20
"""Of the tokens and roles that lose one policy or role."""


def read_acl_items(agent: HTTPClient, ids: Collection[str]) -> Iterator[Item]:
    """Those of the policies and roles among ``ids`` that exist."""
    for kind in sorted(LISTS.keys() & {id_.partition("/")[0] for id_ in ids}):
        with error_prefix(f"Error reading {kind} items"):
            for record in agent.get(LISTS[kind]).decode(list[dict[str, Any]]):
                if f"{kind}/{record['Name'].lower()}" not in ids:
                    continue
                if kind == POLICY:  # the list has no rules
                    record.update(agent.get(f"/v1/acl/policy/{record['ID']}").decode(dict))
                yield acl_item(kind, record)


def in_order(changes: Sequence[Change]) -> list[Change]:
    """The changes of policies and roles, such that no role links to a missing policy."""
    order = ((POLICY, False), (ROLE, False), (ROLE, True), (POLICY, True))
    return [c for step in order for c in changes if (c.item.kind, c.new is None) == step]


def problems_of(
    agent: HTTPClient, changes: Sequence[Change], desired: Mapping[str, Item]
) -> Iterator[WriteProblem]:
    """Why ``changes`` of policies and roles would fail, or leave a desired role incomplete."""
    if not changes:
        return
    with error_prefix("Error checking the token's permissions"):
        query = {"resource": "acl", "access": "write"}
        may_write = agent.get("/v1/lictor/acl/explain", query).decode(dict).get("Allowed")
    for change in () if may_write else changes:
        yield WriteProblem(id=change.id, error="the token lacks acl:write", denied=True)
    links = [(role.id, id_) for role in desired.values() for id_ in linked_policies(role)]
    outside = {id_ for _, id_ in links} - desired.keys()
    missing = outside - {item.id for item in read_acl_items(agent, outside)}
    pruned = {change.id for change in changes if change.new is None}
    for role, id_ in links:
        if id_ in missing or id_ in pruned:
            cause = "does not exist" if id_ in missing else "would be pruned"
            yield WriteProblem(id=role, error=f"it links to {id_}, which {cause}")


def holders_of(agent: HTTPClient, item: Item) -> str:
    """The roles and tokens that link to a stored policy or role, in words; empty if none does."""
    query = {NOUNS[item.kind]: _uuid(item)}
    with error_prefix(f"Error listing what links to {item.id}"):
        tokens = agent.get("/v1/acl/tokens", query).decode(list[dict[str, Any]])
        roles = agent.get(LISTS[ROLE], query).decode(list) if item.kind == POLICY else []
    names = [f'the role "{role["Name"]}"' for role in roles]
    names += (f"the token {token['AccessorID']}" for token in tokens)
    more = len(names) - MAX_NAMED
    return ", ".join(names[:MAX_NAMED]) + f" and {more} more" * (more > 0)


def write_acl_item(agent: HTTPClient, change: Change) -> bool:
    """Write ``change``, unless the record has changed. The ACL routes have no check-and-set."""
    path = f"/v1/acl/{NOUNS[change.item.kind]}"
    now = _read_by_name(agent, change.item)
    if (now.modify_index if now else 0) != change.index:
        return False
    path += f"/{_uuid(now)}" if now else ""  # I2
    if change.new is None:
        agent.delete(path)
    else:
        agent.put(path, body=change.new.document)
    return True


def _read_by_name(agent: HTTPClient, item: Item) -> Item | None:
    try:
        response = agent.get(f"/v1/acl/{NOUNS[item.kind]}/name/{item.name}")
    except Refused as refused:
        # An unknown token has the same code as a missing policy; the write then reports it.
        if refused.status == HTTPStatus.NOT_FOUND or refused.code is ErrorCode.ACL_NOT_FOUND:
            return None
        raise
    return acl_item(item.kind, response.decode(dict[str, Any]))


def _uuid(stored: Item) -> str:
    assert stored.document is not None
    return str(stored.document["ID"])

"""Reads, checks and writes the ACL policies and roles of a folder.

Invariants
    I1  Without a policy or role to read or change, no ACL route is called.
    I2  An update keeps the record's ID, by which tokens and roles link to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

from msgspec.structs import replace

from lictor.cli.api.acl_review import ACLWrite, remarks_on, show_warnings
from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.process.errors import error_prefix
from lictor.registry.model.apply import POLICY, ROLE, WriteProblem
from lictor.remarks import Remark

from .acl_items import acl_item, linked_policies
from .changes import Change, Item

LISTS: Final = {POLICY: "/v1/acl/policies", ROLE: "/v1/acl/roles"}
NOUNS: Final = {POLICY: "policy", ROLE: "role"}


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
    """Why ``changes`` of policies and roles would fail, or leave a desired role incomplete.

    The other remarks of the dry run are printed.
    """
    if not changes:
        return
    with error_prefix("Error checking the token's permissions"):
        query = {"resource": "acl", "access": "write"}
        may_write = agent.get("/v1/lictor/acl/explain", query).decode(dict).get("Allowed")
    for change in () if may_write else changes:
        yield WriteProblem(id=change.id, error="the token lacks acl:write", denied=True)
    with error_prefix("Error checking the policies and roles"):
        remarks = remarks_on(agent, [_write_of(change, change.old) for change in changes])
    show_warnings([_with_item(remark) for remark in remarks])
    for remark in remarks:
        if remark.level == "refusal":
            yield WriteProblem(id=remark.item, error=remark.text)
    pruned = {change.id for change in changes if change.new is None}
    for role in desired.values():
        for id_ in filter(pruned.__contains__, linked_policies(role)):
            yield WriteProblem(id=role.id, error=f"it links to {id_}, which would be pruned")


def _with_item(remark: Remark) -> Remark:
    return replace(remark, text=f"{remark.item}: {remark.text}") if remark.item else remark


def _write_of(change: Change, stored: Item | None) -> ACLWrite:
    kind, id_ = NOUNS[change.item.kind], _uuid(stored) if stored else ""  # I2
    if change.new is None:
        return ACLWrite(kind, id_, delete=True, item=change.id)
    return ACLWrite(kind, id_, change.new.document, item=change.id)


def write_acl_item(agent: HTTPClient, change: Change) -> bool:
    """Write ``change``, unless the record has changed. The ACL routes have no check-and-set."""
    now = _read_by_name(agent, change.item)
    if (now.modify_index if now else 0) != change.index:
        return False
    _write_of(change, now).send(agent)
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

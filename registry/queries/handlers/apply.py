"""What ``lictor plan`` and ``apply`` ask of the servers, which see what a team's token does not."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import MANAGEMENT, Authorizer
from lictor.registry.acl.permissions import require, require_any
from lictor.registry.compat.encoding import units_of
from lictor.registry.config_entries.kinds import KINDS, require_entry_read
from lictor.registry.errors import InvalidRequest, PermissionDenied
from lictor.registry.limits.budget import metered, spend
from lictor.registry.model.apply import (
    ACL_KINDS,
    ADOPTED,
    INVENTORY_PREFIX,
    KV,
    POLICY,
    DryRun,
    EntryWrite,
    ItemClaim,
    ItemClaims,
    WriteProblem,
    decode_inventory,
    is_claimed,
)
from lictor.registry.model.questions.txn import FindClaims, TryWrites
from lictor.registry.queries.acl_filter import Caller
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.state.commands.mesh.dry_run import dry_run, id_of, target_of
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.mesh_config import read_entry
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.store import ONLY
from lictor.registry.state.table import Table
from lictor.registry.state.view import View
from lictor.runtime.decoding import compiled


def _authorizer(caller: Caller) -> Authorizer:
    if not caller.authorizer.allows("acl", "", "read"):
        require_any(caller.authorizer, "read", "key", "service")
    return caller.authorizer


def _require_read(authorizer: Authorizer, kind: str, name: str) -> None:
    if kind == KV:
        require(authorizer, "key", name, "read")
    elif kind in ACL_KINDS:
        require(authorizer, "acl", "", "read")
    else:
        require_entry_read(authorizer, kind, name)


def _record(view: View, kind: str, name: str) -> Any:
    if kind in ACL_KINDS:
        table: Table[Any] = view.state.policies if kind == POLICY else view.state.roles
        return next(iter(view.by(table, "name", name.lower())), None)
    return view.get(view.state.kv, name) if kind == KV else read_entry(view, kind, name)


def _visible_claims(view: View, caller: Caller, question: FindClaims, _: Matches) -> ItemClaims:
    return _claims(view, _authorizer(caller), question)


@query(acl=During(_visible_claims))
def find_claims(view: View, question: FindClaims) -> ItemClaims:
    """See :class:`FindClaims`."""
    return _claims(view, MANAGEMENT, question)


def _claims(view: View, authorizer: Authorizer, question: FindClaims) -> ItemClaims:
    state = view.state
    existing, hidden = {}, []
    for id_ in metered(question.ids):
        kind, _, name = id_.partition("/")
        record = _record(view, kind, name)
        try:
            _require_read(authorizer, kind, getattr(record, "name", name))
        except PermissionDenied:
            hidden.append(id_)
            continue
        if record is not None:
            existing[id_] = record.create_index
    cursor, own = view.get(state.cursors, "mesh"), view.get(state.primary_identity, ONLY)
    return ItemClaims(
        claims=tuple(_listed(view, authorizer, existing, question.own)),
        hidden=tuple(hidden),
        federation=cursor.identity if cursor else own.id if own else "",
        is_secondary=cursor is not None,
    )


def _listed(
    view: View, authorizer: Authorizer, existing: dict[str, int], own: str
) -> Iterator[ItemClaim]:
    for row in view.prefix(view.state.kv, INVENTORY_PREFIX) if existing else ():
        name = row.key.removeprefix(INVENTORY_PREFIX)
        is_readable = authorizer.allows("key", row.key, "read")
        if name == own and is_readable:
            continue
        try:
            items = decode_inventory(row.value)
        except ValueError:  # some other key, which claims nothing
            continue
        for id_, recorded in metered(items.items()):
            if id_ in existing and is_claimed(recorded, existing[id_]):
                shown = name if is_readable else ""
                yield ItemClaim(id=id_, inventory=shown, created=recorded != ADOPTED)


def _authorized_run(view: View, caller: Caller, question: TryWrites, _: Matches) -> DryRun:
    authorizer = caller.authorizer
    # a gateway's entry or an intention can be written without reading any key or service
    is_mesh_writer = authorizer.allows("mesh", "", "write")
    if not (is_mesh_writer or authorizer.allows_any("intentions", "write")):
        _authorizer(caller)
    return _run(view, authorizer, question)


@query(acl=During(_authorized_run))
def try_writes(view: View, question: TryWrites) -> DryRun:
    """See :class:`TryWrites`."""
    return _run(view, MANAGEMENT, question)


def _run(view: View, authorizer: Authorizer, question: TryWrites) -> DryRun:
    state = view.state
    view.watch(state.config_entries)
    view.watch(state.intentions)
    view.watch(state.services)  # the spellings of their names decide permissions
    acl = PermissionCheck(state, authorizer)
    problems: dict[str, WriteProblem] = {}
    for key in metered(question.keys):
        try:
            acl.require("key", key)
        except PermissionDenied as error:
            id_, readable = f"{KV}/{key}", authorizer.allows("key", key, "read")
            problems[id_] = WriteProblem(id=id_, error=str(error), denied=readable)
    tried = []
    for write in metered(_decoded(question.entries)):
        try:
            COMMANDS[type(write)].acl(acl, write)
        except PermissionDenied as error:
            hidden = _read_denial(view, authorizer, write)
            id_ = id_of(write)
            problems[id_] = WriteProblem(id=id_, error=str(hidden or error), denied=not hidden)
            if hidden:
                continue
        tried.append(write)
    found = dry_run(state, tried) if tried else DryRun()
    # a refusal can name other services, which a writer would learn from the write itself
    reads_all = authorizer.readable("service").has_all()
    refusals = (
        each
        if reads_all or each.id not in problems
        else replace(each, error="it would be refused; a token that may write it is told why")
        for each in found.problems
    )
    return replace(found, problems=(*refusals, *problems.values()))


def _read_denial(view: View, authorizer: Authorizer, write: EntryWrite) -> PermissionDenied | None:
    """Why the token may not read the entry of ``write``; ``None`` if it may."""
    kind, name = target_of(write)
    try:
        for spelling in (name, getattr(read_entry(view, kind, name), "name", name)):
            _require_read(authorizer, kind, spelling)
    except PermissionDenied as error:
        return error
    return None


def _decoded(entries: str) -> list[EntryWrite]:
    spend(units_of(len(entries)))
    try:
        writes = msgspec.json.decode(entries or "[]", type=compiled(list[EntryWrite]))
    except (ValueError, RecursionError) as error:
        raise InvalidRequest(f"invalid writes: {error}") from error
    if unknown := {target_of(write)[0] for write in writes} - KINDS.keys():
        raise InvalidRequest(
            f"{phrases.UNKNOWN_ENTRY_KIND}: {min(unknown)}", code=ErrorCode.UNKNOWN_ENTRY_KIND
        )
    return writes

"""``/v1/lictor/apply``: the reads and the dry run behind ``lictor plan`` and ``apply``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from lictor.error_codes import ErrorCode
from lictor.raft.config import RaftConfig
from lictor.registry.compat.encoding import pack
from lictor.registry.config_entries.validation import kind_of, read_new_entry
from lictor.registry.errors import InvalidRequest, Refused, TooLarge
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.input_limits import KIB
from lictor.registry.model.apply import (
    KV,
    DryRun,
    EntryWrite,
    ItemClaims,
    WriteProblem,
    WriteStep,
    entry_write,
)
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.format_version import NeedsUpgrade, for_version
from lictor.registry.model.questions.txn import FindClaims, TryWrites
from lictor.registry.model.records import Record

from .kv import validate_key
from .mesh.config import as_entry

MAX_ENTRY_BYTES: Final = RaftConfig().max_entry_bytes - KIB
"""Of a command, which shares its log entry with its origin."""

route = RouteTable("lictor", since="lictor", forward="all", namespaced=False, read_only=True)


class ClaimsBody(Record, frozen=True, kw_only=True):
    """Items as ``kind/name`` or ``kv/key``, and the caller's own inventory, which is left out."""

    items: tuple[str, ...] = ()
    """The items to look up, each as ``kind/name`` or ``kv/key``."""
    inventory: str = ""
    """The caller's own inventory, which is left out."""


class ClaimsResponse(ItemClaims, frozen=True, kw_only=True):
    """The claims, and where they were read."""

    datacenter: str
    """The datacenter whose inventories were read."""
    primary_datacenter: str
    """The datacenter that ACLs and mesh configuration are copied from."""


class KeyWriteBody(Record, frozen=True, kw_only=True):
    """A key that is set to a value of ``size`` bytes, or deleted."""

    key: str = ""
    """The key that would be written."""
    size: int = 0
    """The bytes of its new value."""
    delete: bool = False
    """Whether it would be deleted instead."""


class DryRunBody(Record, frozen=True, kw_only=True):
    """Config entries to write, others to delete as ``kind/name``, and writes of keys."""

    entries: tuple[dict[str, Any], ...] = ()
    """The config entries that would be written."""
    delete: tuple[str, ...] = ()
    """The config entries that would be deleted, each as ``kind/name``."""
    keys: tuple[KeyWriteBody, ...] = ()
    """The keys that would be written or deleted."""


class DryRunResponse(Record, frozen=True, kw_only=True):
    """The order of the entries, the writes that would fail, and this agent's transaction limit."""

    steps: tuple[WriteStep, ...]
    """The order in which to write the config entries."""
    problems: tuple[WriteProblem, ...]
    """The writes that would fail."""
    max_txn_bytes: int
    """The largest transaction that this agent accepts."""


@route("POST", "/v1/lictor/apply/claims", acl="key:read", body=ClaimsBody)
async def find_claims(request: Request) -> Reply[ClaimsResponse]:
    """List the inventories of `lictor apply` that have the given keys and config entries."""
    config = request.config
    check_datacenter(request.query, config.datacenter)
    body = await request.process_body(request.decode, ClaimsBody)
    found = (await request.server.read(FindClaims(body.items, body.inventory))).value
    primary = config.current_primary if found.is_secondary else config.datacenter
    fields = msgspec.structs.asdict(found)
    return Reply.of(
        ClaimsResponse(**fields, datacenter=config.datacenter, primary_datacenter=primary)
    )


@route("POST", "/v1/lictor/apply/dry-run", acl="key:read", body=DryRunBody)
async def try_writes(request: Request) -> Reply[DryRunResponse]:
    """Dry run: order writes of config entries and keys, and list those that would fail."""
    check_datacenter(request.query, request.config.datacenter)
    question, problems = await request.offload(_question, request, request.server.format_version)
    found: DryRun = (await request.server.read(question)).value
    return Reply.of(
        DryRunResponse(
            steps=found.steps,
            problems=(*problems, *found.problems),
            max_txn_bytes=request.config.txn_max_req_len,
        )
    )


def _question(request: Request, format_version: int) -> tuple[TryWrites, list[WriteProblem]]:
    """What to ask the servers, and the writes that this agent would refuse."""
    body = request.decode(DryRunBody)
    problems = list(_key_problems(request, body.keys))
    writes: list[EntryWrite] = [DeleteConfigEntry(*id_.partition("/")[::2]) for id_ in body.delete]
    for document in body.entries:
        kind, rest = kind_of(document)
        try:
            writes.append(_write(kind, rest, format_version))
        except (InvalidRequest, Refused, TooLarge) as error:
            id_ = f"{kind}/{rest.get('Name', rest.get('name', ''))}".lower()
            problems.append(WriteProblem(id=id_, error=str(error)))
    keys = tuple(each.key for each in body.keys)
    return TryWrites(msgspec.json.encode(writes).decode(), keys), problems


def _write(kind: str, document: dict[str, Any], format_version: int) -> EntryWrite:
    entry = read_new_entry(kind, as_entry(document))
    if (size := len(pack(entry))) > MAX_ENTRY_BYTES:
        raise TooLarge(f"it has {size} bytes, and a write may have {MAX_ENTRY_BYTES}")
    try:
        return for_version(entry_write(entry), format_version)
    except NeedsUpgrade as new:
        raise Refused(
            f"{new} cannot be used until any hold is ended with {RELEASE_COMMAND}, "
            "and every server is upgraded",
            code=ErrorCode.UPGRADE_INCOMPLETE,
        ) from new


def _key_problems(request: Request, writes: tuple[KeyWriteBody, ...]) -> Iterator[WriteProblem]:
    limit = request.config.kv_max_value_size
    for write in writes:
        try:
            if write.size > limit:
                raise TooLarge(f"it has {write.size} bytes; limits.kv_max_value_size is {limit}")
            if request.config.validate_keys and not write.delete:
                validate_key(write.key)
        except (InvalidRequest, TooLarge) as error:
            yield WriteProblem(id=f"{KV}/{write.key}", error=str(error))

"""``/v1/lictor/apply``: the inventories of ``lictor apply``, and the dry run of its writes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from lictor import phrases
from lictor.connect.discovery.config_entries import GLOBAL
from lictor.connect.intentions.plan import Plan
from lictor.error_codes import ErrorCode
from lictor.raft.config import RaftConfig
from lictor.registry.backend.interface import Backend
from lictor.registry.compat.encoding import pack
from lictor.registry.config_entries.kinds import KINDS
from lictor.registry.config_entries.problems import Misnamed
from lictor.registry.config_entries.validation import kind_of, read_new_entry
from lictor.registry.errors import InvalidRequest, Refused, TooLarge
from lictor.registry.http.routing.datacenter import select_datacenter
from lictor.registry.http.routing.options import UnknownDatacenter, check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request, ServerContext
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.input_limits import KIB
from lictor.registry.model.apply import (
    KV,
    DryRun,
    EntryWrite,
    ItemClaims,
    NewDeadEnd,
    WriteProblem,
    WriteStep,
    entry_write,
)
from lictor.registry.model.commands.mesh import DeleteConfigEntry
from lictor.registry.model.format_hold import RELEASE_COMMAND
from lictor.registry.model.format_version import NeedsUpgrade, for_version
from lictor.registry.model.operator.federation import ReadReplication, Replication
from lictor.registry.model.questions.txn import FindClaims, TryWrites
from lictor.registry.model.records import Record
from lictor.registry.review.draft import PROXY_DEFAULTS, Changes, changes_of
from lictor.remarks import Remark

from .kv import validate_key
from .mesh.config import as_entry
from .mesh.review import Review

MAX_ENTRY_BYTES: Final = RaftConfig().max_entry_bytes - KIB
"""Of a command, which shares its log entry with its origin."""

SINCE: Final = "Check intentions against the flows of this duration; all if empty. Default: `1h`."

route = RouteTable(
    "lictor",
    {"since": ("duration", SINCE)},
    since="lictor",
    forward="all",
    namespaced=False,
    read_only=True,
)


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
    """The order of the entries, the writes that would fail, and what the writes would cause."""

    steps: tuple[WriteStep, ...]
    """The order in which to write the config entries."""
    problems: tuple[WriteProblem, ...]
    """The writes that would fail."""
    max_txn_bytes: int
    """The largest transaction that this agent accepts."""
    remarks: tuple[Remark, ...]
    """All that the dry run has found, with a refusal for each of ``Problems``."""
    dead_ends: tuple[NewDeadEnd, ...]
    """The figures behind the remarks on traffic that would find no healthy instance."""
    traffic: Plan | None
    """The calls that the new intentions would deny or allow; null if no intentions change, or if
    the traffic could not be read.
    """


class _Writes(NamedTuple):
    """The body of a dry run, as this agent has validated it."""

    question: TryWrites
    changes: Changes
    problems: list[WriteProblem]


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


@route(
    "POST",
    "/v1/lictor/apply/dry-run",
    acl="key:read",
    forward="none",  # the handler needs the servers of this datacenter too, as the primary's
    query=("dc", "since"),
    body=DryRunBody,
)
async def try_writes(request: Request) -> Reply[DryRunResponse]:
    """Dry run: order writes of config entries and keys, and list what they would fail or cause."""
    local = request.context
    select_datacenter(request, request.query.get("dc") or request.query.get("datacenter"))
    question, changes, problems = await request.offload(
        _writes, request, request.server.format_version
    )
    primary = await _primary(request, local) if changes else request.server
    found = await _try(question, entries_at=primary, keys_at=request.server)
    problems += found.problems
    remarks = [Remark(level="refusal", text=each.error, item=each.id) for each in problems]
    dead_ends: Sequence[NewDeadEnd] = ()
    traffic = None
    # a token that only reads can preview the writes of another
    if changes and all(each.denied or each.id.startswith(f"{KV}/") for each in problems):
        await request.resolve_token(request.secret)
        review = Review(request, primary, changes)
        remarks += await review.remarks()
        dead_ends, traffic = review.dead_ends, review.traffic
    response = DryRunResponse(
        steps=found.steps,
        problems=tuple(problems),
        max_txn_bytes=request.config.txn_max_req_len,
        remarks=tuple(remarks),
        dead_ends=tuple(dead_ends),
        traffic=traffic,
    )
    return Reply.of(response)


async def _primary(request: Request, local: ServerContext) -> Backend:
    """The servers that write the config entries of the request's datacenter.

    Raises:
        UnknownDatacenter: there is no path to them.
    """
    name = local.config.current_primary
    if request.context.is_remote:
        there: Replication = await request.server.with_token("").operate(ReadReplication())
        name = there.primary_datacenter
    if name in {"", request.config.datacenter}:
        return request.server
    if name == local.config.datacenter:
        return local.server
    if (primary := local.server.for_datacenter(name)) is None:
        raise UnknownDatacenter(phrases.NO_PATH)
    return primary


async def _try(question: TryWrites, *, entries_at: Backend, keys_at: Backend) -> DryRun:
    if entries_at is keys_at or not question.keys:
        found: DryRun = (await entries_at.read(question)).value
        return found
    entries: DryRun = (await entries_at.read(TryWrites(question.entries))).value
    keys: DryRun = (await keys_at.read(TryWrites("", question.keys))).value
    return DryRun(steps=entries.steps, problems=(*entries.problems, *keys.problems))


def _writes(request: Request, format_version: int) -> _Writes:
    body = request.decode(DryRunBody)
    problems = list(_key_problems(request, body.keys))
    writes: list[EntryWrite] = []
    for id_ in body.delete:
        try:
            writes.append(_deletion(*id_.partition("/")[::2]))
        except (InvalidRequest, Refused) as error:
            problems.append(WriteProblem(id=id_.lower(), error=str(error)))
    for document in body.entries:
        kind = ""
        try:
            kind, rest = kind_of(document)
            writes.append(_write(kind, rest, format_version))
        except (InvalidRequest, Refused, TooLarge) as error:
            id_ = f"{kind}/{document.get('Name', document.get('name', ''))}".lower()
            problems.append(WriteProblem(id=id_, error=str(error)))
    keys = tuple(each.key for each in body.keys)
    question = TryWrites(msgspec.json.encode(writes).decode(), keys)
    return _Writes(question, changes_of(writes), problems)


def _deletion(kind: str, name: str) -> EntryWrite:
    if kind not in KINDS:
        raise InvalidRequest(f"{phrases.UNKNOWN_ENTRY_KIND}: {kind}")
    if kind == PROXY_DEFAULTS and name.lower() != GLOBAL:
        raise Misnamed(kind, GLOBAL)
    return DeleteConfigEntry(kind, name)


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

"""``/v1/lictor/undelete``, and the lists that lead to it.

An undelete reads the deleted values once, and then creates each key with check-and-set. So it
overwrites nothing, and can be repeated after any failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.error_classifier import code_of_transaction
from lictor.error_codes import DENIALS, ErrorCode
from lictor.registry.errors import NotFound, PermissionDenied, Refused, RegistryError
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Reply
from lictor.registry.http.routing.past import moment
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED, BLOCKING, VALIDATES_OPTIONS
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.budget import metered
from lictor.registry.limits.input_limits import TXN_BODY, TXN_OPERATIONS
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.history import SkippedKey, Undelete, UndeletePlan
from lictor.registry.model.questions.history import ListKeyDeletes, PlanUndelete, ReadKeyCoverage
from lictor.registry.model.records import KVEntry
from lictor.registry.model.responses import OperationFailed, Settled
from lictor.registry.queries.answer import Answer
from lictor.runtime.decoding import compiled

from .revisions import keys_of, limit_of, page_of

BATCH_KEYS: Final = TXN_OPERATIONS.maximum
BATCH_BYTES: Final = TXN_BODY.maximum
"""The most that one transaction restores, unless a single key is larger."""

route = RouteTable(
    "lictor",
    {
        "deleted-at": ("integer", "The index of the delete. By default it is the latest."),
        "page": ("string", "Continue a list: the `Next` of its previous page."),
    },
    since="lictor",
    audit=AUDIT_DENIED,
    forward="all",
)


@route(
    "GET",
    "/v1/lictor/history/deletes/{prefix}",
    acl="key:write",
    reads=BLOCKING,
    query=("limit", "page"),
)
def list_deletes(request: Request) -> ListKeyDeletes:
    """List the deletes whose keys below a prefix are still missing, newest first."""
    before, _ = page_of(request)
    return ListKeyDeletes(request.rest, limit_of(request), before)


@route(
    "GET", "/v1/lictor/history/coverage/{key}", acl="key:write", reads=BLOCKING, query=("recurse",)
)
def read_coverage(request: Request) -> ReadKeyCoverage:
    """Count the keys that a delete would remove, and name those that could not be restored."""
    return ReadKeyCoverage(*keys_of(request))


@route(
    "GET",
    "/v1/lictor/undelete/kv/{key}",
    acl="key:write",
    reads=VALIDATES_OPTIONS,
    query=("deleted-at", "recurse"),
)
def plan_undelete(request: Request) -> Ask[Undelete]:
    """List what undoing a delete of a key, or with ``?recurse`` below a prefix, would restore."""
    question = _question(request)
    return Ask(question, lambda answer: Reply.of(_plan(question, answer).summary), once=True)


@route("PUT", "/v1/lictor/undelete/kv/{key}", acl="key:write", query=("deleted-at", "recurse"))
async def undelete(request: Request) -> Reply[Undelete]:
    """Bring back the keys that one delete removed, and change no other key."""
    question = _question(request)
    check_datacenter(request.query, request.config.datacenter)
    answer = await request.server.read(question)
    planned, batches = await request.offload(_prepared, question, answer)
    restored: list[str] = []
    written: list[str] = []
    for batch in batches:
        try:
            taken = await _create(request, batch)
        except RegistryError as error:
            if not restored:
                raise
            done = f"{len(restored)} of {len(planned.restored)} keys were restored"
            raise error.reworded(f"{error}; {done}, and a repeated undelete continues") from error
        restored += (step.key for step in batch if step.key not in taken)
        written += taken
    skipped = (*planned.skipped, *await _overtaken(request, question, planned.index, written))
    return Reply.of(replace(planned, restored=tuple(restored), skipped=skipped))


async def _overtaken(
    request: Request, question: PlanUndelete, index: int, keys: list[str]
) -> list[SkippedKey]:
    """Why ``keys``, which another write created first, stay: that may have been an undelete too."""
    if not keys:
        return []
    plan = (await request.server.read(replace(question, index=index))).value
    known = {each.key: each for each in metered(plan.summary.skipped if plan else ())}
    return [known.get(key) or SkippedKey(key=key, reason="written") for key in sorted(keys)]


def _question(request: Request) -> PlanUndelete:
    if "deleted-at" not in request.query:
        return PlanUndelete(*keys_of(request))
    index, _ = moment(request.query.get("deleted-at"), "deleted-at")
    if not index:
        raise bad_request("?deleted-at must be the index of a delete")
    return PlanUndelete(*keys_of(request), index)


def _plan(question: PlanUndelete, answer: Answer) -> UndeletePlan:
    plan: UndeletePlan | None = answer.value
    if plan is None:
        what = "a key with this prefix" if question.recurse else "this key"
        when = f" at index {question.index}" if question.index else ""
        raise NotFound(f"The history has no delete of {what}{when}")
    return plan


def _prepared(question: PlanUndelete, answer: Answer) -> tuple[Undelete, list[list[KeyOperation]]]:
    plan = _plan(question, answer)
    return plan.summary, list(_batches(plan.entries))


def _batches(entries: Iterable[KVEntry]) -> Iterator[list[KeyOperation]]:
    """The operations that create ``entries`` without their locks."""
    batch: list[KeyOperation] = []
    size = 0
    for entry in metered(entries):
        length = len(entry.key) + len(entry.value or b"")
        if batch and (len(batch) == BATCH_KEYS or size + length > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(KeyOperation("cas", entry.key, entry.value or b"", entry.flags))
        size += length
    if batch:
        yield batch


async def _create(request: Request, batch: list[KeyOperation]) -> set[str]:
    """Create the keys of ``batch``; return those that another write has created first.

    Each failed attempt names all such keys, and the next leaves them out.
    """
    taken: set[str] = set()
    while rest := tuple(step for step in batch if step.key not in taken):
        if not (failures := _failures(await request.write(ApplyOperations(rest)))):
            break
        for failure in failures:
            code = code_of_transaction([failure.what])
            if code is not ErrorCode.STALE_INDEX:
                kind = PermissionDenied if code in DENIALS else Refused
                raise kind(failure.what, code=code)
            taken.add(rest[failure.op_index].key)
    return taken


def _failures(result: object) -> tuple[OperationFailed, ...]:
    """The errors of a transaction. Another server returns its result packed, or as a plain map."""
    if isinstance(result, msgspec.Raw):
        result = msgspec.msgpack.decode(result, type=compiled(Settled))
    settled: Settled = (
        result if isinstance(result, Settled) else msgspec.convert(result, compiled(Settled))
    )
    return settled.errors or ()

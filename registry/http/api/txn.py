"""``/v1/txn``: runs a transaction as one command, or as one query if it is read-only."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from lictor import phrases
from lictor.error_classifier import code_of_transaction
from lictor.registry.compat.encoding import units_of
from lictor.registry.compat.json_decode import Uint
from lictor.registry.compat.json_fast import enable_fast_path
from lictor.registry.compat.streaming import LazyList, unpack_lazily
from lictor.registry.errors import Refused
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.large_reply import LargeReply
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Render, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED, RPC
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.budget import LOOP_BUDGET, metered, spend
from lictor.registry.limits.input_limits import TXN_OPERATIONS
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    GetCheck,
    GetNode,
    GetService,
    KeyOperation,
    NodeOperation,
    Operation,
    Reading,
    ServiceOperation,
)
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.records import (
    SESSION_CHECK,
    HealthCheck,
    KVEntry,
    Locality,
    Node,
    NodeService,
    Record,
    bare_service,
)
from lictor.registry.model.responses import OperationFailed, Settled
from lictor.registry.queries import large
from lictor.registry.queries.answer import Answer
from lictor.registry.state.commands.txn_reads import KEY_WRITES
from lictor.runtime.decoding import compiled

from .catalog.bodies import CheckBody, ServiceBody
from .catalog.register import check_of, check_uuid, meta_refusal, service_of
from .kv import validate_key

MAX_OPERATIONS: Final = TXN_OPERATIONS.maximum
UNNAMED: Final = "-"
"""A placeholder for a missing check ID during validation; Consul rejects it only later."""


ENTRY_BYTES: Final = 100
"""Estimated bytes of an encoded key besides its value."""

route = RouteTable("txn", forward="all", quirks=RPC)


Results: TypeAlias = tuple[dict[str, Any], ...] | None
"""One record per result, keyed by its kind; ``None`` if an operation failed."""

RECORDS: Final[Mapping[str, Any]] = {
    "KV": KVEntry,
    "Node": Node,
    "Service": NodeService,
    "Check": HealthCheck,
}


class KeyBody(Record, frozen=True, kw_only=True):
    """A KV operation."""

    verb: str = ""
    """Required. What to do with the key: one of the verbs above."""
    key: str = ""
    """Required. The key; for ``get-tree`` and ``delete-tree``, a prefix."""
    value: bytes | None = None
    """The bytes that ``set``, ``cas``, ``lock`` and ``unlock`` store."""
    flags: Uint = Uint(0)
    """A number that those verbs store with the value, for your own use."""
    index: Uint = Uint(0)
    """The ``ModifyIndex`` that ``cas``, ``delete-cas`` and ``check-index`` expect."""
    session: str = ""
    """The session ID for ``lock``, ``unlock`` and ``check-session``."""


class NodeBody(Record, frozen=True, kw_only=True):
    """The node of a node operation.

    Fields as in :class:`~lictor.registry.model.records.Node`.
    """

    id: str = ""
    node: str = ""
    """The node's name. Only a ``get`` by ``ID`` needs none."""
    address: str = ""
    datacenter: str = ""
    """Only stored with the node. ``?dc`` chooses the datacenter of the whole transaction."""
    tagged_addresses: dict[str, str] | None = None
    meta: dict[str, str] | None = None
    locality: Locality | None = None
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)
    """In a transaction, the index that ``cas`` and ``delete-cas`` expect."""


class NodeStep(Record, frozen=True, kw_only=True):
    """A node operation."""

    verb: str = ""
    """Required. ``get``, ``set``, ``cas``, ``delete`` or ``delete-cas``."""
    node: NodeBody
    """The node to write, or the name of one to read or delete."""


class ServiceStep(Record, frozen=True, kw_only=True):
    """A service operation."""

    verb: str = ""
    """Required. ``get``, ``set``, ``cas``, ``delete`` or ``delete-cas``."""
    node: str = ""
    """Required. The name of the instance's node, which must exist."""
    service: ServiceBody
    """The instance. ``get`` needs only its ``ID``; the other verbs also need its ``Service``."""


class CheckStep(Record, frozen=True, kw_only=True):
    """A check operation."""

    verb: str = ""
    """Required. ``get``, ``set``, ``cas``, ``delete`` or ``delete-cas``."""
    check: CheckBody
    """The check, which ``Node`` and ``CheckID`` identify."""


class StepBody(Record, frozen=True, kw_only=True):
    """One operation; if it has several kinds, the first is used."""

    kv: KeyBody | None = msgspec.field(name="KV", default=None)
    """An operation on a key. Set one of the four fields."""
    node: NodeStep | None = None
    """An operation on a node in the catalog."""
    service: ServiceStep | None = None
    """An operation on a service instance in the catalog."""
    check: CheckStep | None = None
    """An operation on a health check in the catalog."""


class TxnReadResponse(Record, frozen=True, kw_only=True):
    """The response to a read-only transaction.

    Fields as in :class:`~lictor.registry.model.responses.Settled`.
    """

    results: Results
    errors: tuple[OperationFailed, ...] | None
    index: int
    """Unused."""
    last_contact: int
    """Nanoseconds since the answering server heard from the leader."""
    known_leader: bool
    """Whether the cluster had a leader."""
    consistency_level: str
    """Unused."""


enable_fast_path(
    KeyBody,
    NodeBody,
    NodeStep,
    ServiceStep,
    CheckStep,
    StepBody,
    unsigned=Uint,
)


@route(
    "PUT",
    "/v1/txn",
    acl="key:write",
    body_limit="txn_max_req_len",
    audit=AUDIT_DENIED,
    acl_optional=True,
    transaction=True,
    errors={409: Settled | TxnReadResponse},
    body=list[dict[str, Any]],
)
async def apply_transaction(request: Request) -> Reply[Settled] | Render[Settled | TxnReadResponse]:
    """Apply up to 128 KV, node, service and check operations atomically."""
    steps = await request.process_body(_steps, request)
    if request.config.validate_keys:
        for step in steps:
            if step.kv is not None and step.kv.verb in {"set", "cas", "lock", "unlock"}:
                validate_key(step.kv.key)
    writes = _key_writes(steps)
    if writes is not None:
        check_datacenter(request.query, request.config.datacenter)
        return await _write(request, writes)
    steps = [step for step in steps if step.kv or step.node or step.service or step.check]
    readings = [_reading(step) for step in steps]
    reads = None not in readings
    if reads:
        request.read_options  # noqa: B018 - only here they are looked at
    check_datacenter(request.query, request.config.datacenter)
    server = request.server
    datacenter = request.config.datacenter
    operations: list[Operation] = []
    errors: list[OperationFailed] = []
    for position, step in enumerate(steps):
        try:
            operations.append(_operation(step, datacenter))
        except Refused as error:
            errors.append(OperationFailed(op_index=position, what=str(error)))
    refused = Settled(results=None, errors=tuple(errors)) if errors else None
    if reads:
        question = ReadOperations(tuple(reading for reading in readings if reading is not None))
        answer = await server.read(question, mode=request.read_options.mode)
        return _read(request, refused or answer)
    if refused:
        return _reply(refused, errors)
    return await _write(request, operations)


async def _write(request: Request, operations: Sequence[Operation]) -> Render[Settled]:
    result = await request.write(ApplyOperations(tuple(operations)))
    return Render(partial(_written, result))


def _written(result: Any) -> Reply[Settled]:
    size_bytes = 0
    if isinstance(result, msgspec.Raw):
        spend(LOOP_BUDGET)
        size_bytes = len(result)
        result = unpack_lazily(result, Settled)
    settled = msgspec.convert(result, compiled(Settled)) if isinstance(result, dict) else result
    return _with_records(settled, size_bytes)


def _with_records[Body: (Settled, "TxnReadResponse")](
    body: Body, size_bytes: int, headers: Mapping[str, str] | None = None
) -> Reply[Body]:
    """The reply for ``body``, whose results take ``size_bytes``; 0 if that is not known yet."""
    results, errors = body.results, body.errors and tuple(body.errors)
    if results is not None:
        values = [
            entry.value or b""
            for it in (() if size_bytes else metered(results))
            if type(entry := it.get("KV")) is KVEntry
        ]
        size_bytes += ENTRY_BYTES * len(values) + sum(map(len, values))
        spend(units_of(size_bytes))
        if size_bytes > large.MAX_WHOLE_VALUES and not errors:
            lazy = LazyList(len(results), partial(map, _recorded, results))
            value = msgspec.structs.replace(body, results=lazy)
            return LargeReply.around(large.LargeValue(value, size_bytes, lazy), headers)
        if len(values) < len(results):  # else all are records already
            results = tuple(map(_recorded, metered(results)))
    return _reply(msgspec.structs.replace(body, results=results, errors=errors), errors, headers)


def _reply[T](
    body: T, errors: Sequence[OperationFailed] | None, headers: Mapping[str, str] | None = None
) -> Reply[T]:
    """``body``, as a 409 if operations have failed."""
    if not errors:
        return Reply.of(body, headers=headers)
    code = code_of_transaction(each.what for each in errors)
    return Reply.of(body, status=409, headers=headers, code=code)


def _recorded(found: Mapping[str, Any]) -> dict[str, Any]:
    """One result as a record, to keep the field order; remote servers return plain maps."""
    return {
        kind: msgspec.convert(part, compiled(RECORDS[kind])) if isinstance(part, dict) else part
        for kind, part in found.items()
    }


def _read(request: Request, outcome: Settled | Answer) -> Render[TxnReadResponse]:
    server = request.server
    # no lag: a client agent has just asked, and a server either leads or has asked the leader
    contact = round(server.last_contact * 1000) if request.config.server else 0
    known = server.known_leader
    headers = {
        "X-Consul-Knownleader": "true" if known else "false",
        "X-Consul-Lastcontact": str(contact),
    }

    def reply() -> Reply[TxnReadResponse]:
        size_bytes = 0
        if isinstance(outcome, Settled):
            settled = outcome
        elif outcome.weight > LOOP_BUDGET and (streamed := large.large_value(outcome)):
            settled, size_bytes = streamed.value, streamed.size_bytes
        else:
            settled = outcome.value
        body = TxnReadResponse(
            results=settled.results,
            errors=settled.errors,
            index=0,
            last_contact=contact * 1_000_000,
            known_leader=known,
            consistency_level="",
        )
        return _with_records(body, size_bytes, headers)

    return Render(reply)


def _steps(request: Request) -> list[StepBody]:
    steps = request.decode(list[StepBody])
    if len(steps) > MAX_OPERATIONS:
        message = (
            f"too many operations for one transaction: {len(steps)}, and the limit is "
            f"{MAX_OPERATIONS}"
        )
        raise StatusError(413, message)
    limit = request.config.kv_max_value_size
    for step in steps if len(request.body) > limit else ():
        if step.kv and step.kv.value and len(step.kv.value) > limit:
            message = (
                f'the Value of "{step.kv.key}" {phrases.TOO_LARGE}: it has {len(step.kv.value)} '
                f"bytes, and limits.kv_max_value_size is {limit}"
            )
            raise StatusError(413, message)
    return steps


def _key_writes(steps: list[StepBody]) -> list[KeyOperation] | None:
    """The fast path: the operations if all are valid KV writes, the common case."""
    operations = [
        KeyOperation(body.verb, body.key, body.value or b"", body.flags, body.index, body.session)
        for step in steps
        if (body := step.kv) is not None and body.key and body.verb in KEY_WRITES
    ]
    return operations if steps and len(operations) == len(steps) else None


def _reading(step: StepBody) -> Reading | None:
    """The operation as a read; ``None`` if it writes."""
    if step.kv is not None:
        return None if step.kv.verb in KEY_WRITES else _key(step.kv)
    if step.node is not None and step.node.verb == "get":
        return GetNode(step.node.node.id, step.node.node.node)
    if step.service is not None and step.service.verb == "get":
        service = step.service.service
        return GetService(step.service.node, service.id)
    if step.check is not None and step.check.verb == "get":
        return GetCheck(step.check.check.node, step.check.check.check_id)
    return None


def _operation(step: StepBody, datacenter: str) -> Operation:
    """The operation as part of a command; raises ``Refused`` if it is invalid in any state."""
    if step.kv is not None:
        if not step.kv.key and step.kv.verb != "delete-tree":
            raise Refused("the operation needs a Key")
        return _key(step.kv)
    if step.node is not None:
        return NodeOperation(step.node.verb, _node(step.node, datacenter))
    if step.service is not None:
        verb, node = step.service.verb, step.service.node
        wrong = meta_refusal(step.service.service, node)
        return ServiceOperation(verb, node, _service(step.service), problem=wrong)
    assert step.check is not None, "empty operations were removed"
    body = step.check.check
    # for a read, the check ID does not default to the name
    check_id = body.check_id or ("" if step.check.verb == "get" else body.name)
    check = check_of(msgspec.structs.replace(body, check_id=check_id or UNNAMED), body.node)
    # unlike a registration, a transaction does not derive the type from the definition
    kind = body.type or (SESSION_CHECK if body.definition.session_name else "")
    check = msgspec.structs.replace(
        check, check_id=check_id, type=kind, modify_index=body.modify_index
    )
    return CheckOperation(step.check.verb, check)


def _key(body: KeyBody) -> KeyOperation:
    if body.verb == "get-or-empty":
        return KeyOperation("get", body.key, or_empty=True)
    return KeyOperation(
        body.verb, body.key, body.value or b"", body.flags, body.index, body.session
    )


def _node(step: NodeStep, datacenter: str) -> Node:
    body = step.node
    if step.verb != "get":
        if not body.node:
            raise Refused("Node needs the name of a node")
        if body.id:
            check_uuid(body.id)
    return Node(
        id=body.id,
        name=body.node,
        address=body.address,
        datacenter=body.datacenter or datacenter,
        tagged_addresses=body.tagged_addresses,
        meta=body.meta,
        locality=body.locality or None,
        create_index=0,
        modify_index=body.modify_index,
    )


def _service(step: ServiceStep) -> NodeService:
    body = step.service
    if step.verb != "get" and (body.id or body.service):
        service = service_of(msgspec.structs.replace(body, meta=None), step.node)
        return msgspec.structs.replace(service, meta=body.meta, modify_index=body.modify_index)
    return bare_service(body.id, body.service)

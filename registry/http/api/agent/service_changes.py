"""Changes the tags and the metadata of an instance: a local one, or one without an agent."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from lictor import phrases
from lictor.error_classifier import code_of_transaction
from lictor.error_codes import DENIALS, ErrorCode
from lictor.registry.agent.origins import origin_in_record, refuse_origin
from lictor.registry.agent.service_changes import (
    ServiceChange,
    TagsAndMeta,
    changed,
    tags_and_meta,
    validate_change,
)
from lictor.registry.compat.url import quoted
from lictor.registry.errors import NotFound, PermissionDenied, Refused, RegistryError
from lictor.registry.http.routing import audited
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    GetCheck,
    GetService,
    Operation,
    Reading,
    ServiceOperation,
)
from lictor.registry.model.maintenance.record import target_of
from lictor.registry.model.questions.catalog import NodeChecks, ReadNode
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.records import SERF_HEALTH, NodeService
from lictor.registry.model.responses import Settled
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.decoding import compiled

from . import acl as agent_acl
from .bodies import MAX_AGENT_BODY

MAX_ATTEMPTS: Final = 20
"""Transactions for one change of the catalog. Each that fails has lost to another write."""
FIRST_PAUSE: Final = 0.01
MAX_PAUSE: Final = 0.5
"""Bounds of the backoff between two transactions, in seconds."""
NO_ID: Final = "the path must end in a service ID"


def _as_conflict(error: RegistryError) -> RegistryError:
    return StatusError(409, str(error)) if error.code is ErrorCode.CONFLICT else error


route = RouteTable(
    "lictor",
    {"node": ("string", "Required. The name of the instance's node.")},
    since="lictor",
    body=ServiceChange,
    reword=_as_conflict,
)


@route(
    "PUT",
    "/v1/lictor/agent/service/{service}",
    acl="service:write",
    local_acl=True,
    rate_limited=False,
)
async def change_local_service(request: Request) -> Reply[TagsAndMeta]:
    """Add or remove tags and metadata of a local service, and leave the rest of it alone."""
    service_id = request.required(NO_ID)
    return Reply.of(await _change_local(request, service_id, await _change(request)))


@route(
    "PUT",
    "/v1/lictor/catalog/service/{service}",
    acl="service:write",
    query=("node",),
    forward="all",
    audit=AUDIT_DENIED,
)
async def change_catalog_service(request: Request) -> Reply[TagsAndMeta]:
    """Add or remove tags and metadata of an instance whose node has no agent."""
    service_id, node = request.required(NO_ID), request.query.get("node")
    if not node:
        raise bad_request("add ?node with the name of the instance's node")
    change, context = await _change(request), request.context
    if node.lower() == request.config.node_name.lower() and not context.is_remote:
        await request.resolve_token(request.secret)
        result = await _change_local(request, service_id, change)
        audited.report_request(request, request.route.path, denied=False, with_rest=True)
        return Reply.of(result)
    for attempt in range(MAX_ATTEMPTS):
        if (service := await _try_in_catalog(request, node, service_id, change)) is not None:
            return Reply.of(tags_and_meta(service))
        longest = backoff_delay(attempt, FIRST_PAUSE, MAX_PAUSE)
        await context.runtime.clock.sleep(context.runtime.rng.uniform(0, longest))
    raise StatusError(
        409, f"other writes changed {quoted(service_id)} during {MAX_ATTEMPTS} attempts; try again"
    )


async def _change(request: Request) -> ServiceChange:
    request.limit_body(MAX_AGENT_BODY)
    change = await request.process_body(request.decode, ServiceChange)
    validate_change(change)
    return change


async def _change_local(request: Request, service_id: str, change: ServiceChange) -> TagsAndMeta:
    agent_acl.require_instance(request, service_id)
    await request.agent.take_overridden_tags(service_id, change)
    agent_acl.require_instance(request, service_id)  # another service may have the ID by now
    service = await request.agent.change_service(service_id, change, token=request.token)
    return tags_and_meta(service)


async def _try_in_catalog(
    request: Request, node: str, service_id: str, change: ServiceChange
) -> NodeService | None:
    """The changed instance; ``None`` if another write came between our read and our write."""
    before = await _read_instance(request, node, service_id)
    request.defer_authorization("service", before.name)
    refuse_origin(service_id, origin_in_record(before))
    await _refuse_node_of_agent(request, node, service_id)
    node_checks = (await request.server.read(NodeChecks(node))).value
    checks = [check for check in node_checks if check.service_id == service_id]
    after = changed(before, change, checks=len(checks))
    operations: list[Operation] = [ServiceOperation("cas", node, after)]
    if after.tags != before.tags:
        # A check copies the tags when it is written. The first operation writes a maintenance's.
        operations += (CheckOperation("cas", check) for check in checks if target_of(check) is None)
    settled = _settled(await request.write(ApplyOperations(tuple(operations))))
    if not (reasons := _reasons(settled)):
        return after
    if (code := code_of_transaction(reasons)) is not ErrorCode.STALE_INDEX:
        raise Refused(reasons[0], code=code)
    return None


async def _read_instance(request: Request, node: str, service_id: str) -> NodeService:
    settled = await _read(request, GetService(node, service_id))
    if _reasons(settled):
        raise NotFound(
            f"the catalog has no service with the ID {quoted(service_id)} on the node "
            f"{quoted(node)}",
            code=ErrorCode.UNKNOWN_SERVICE,
        )
    if not settled.results:  # ACLs hide it
        raise PermissionDenied(
            f"{phrases.PERMISSION_DENIED}: the token needs service:write on the instance's service"
        )
    return _converted(settled.results[0]["Service"], NodeService)


async def _refuse_node_of_agent(request: Request, node: str, service_id: str) -> None:
    """An agent would undo the change. The read finds its check also without ``node:read``."""
    if _reasons(await _read(request, GetCheck(node, SERF_HEALTH))):
        return
    found = (await request.server.read(ReadNode(node))).value
    address = f" at {found.address}" if found else ""
    raise Refused(
        f"{quoted(service_id)} belongs to the agent of the node {quoted(node)}{address}; send the "
        "change to that agent",
        code=ErrorCode.CONFLICT,
    )


async def _read(request: Request, reading: Reading) -> Settled:
    return _settled((await request.server.read(ReadOperations((reading,)))).value)


def _settled(result: object) -> Settled:
    if isinstance(result, msgspec.Raw):
        return msgspec.msgpack.decode(result, type=compiled(Settled))
    return _converted(result, Settled)


def _converted[T](value: Any, shape: type[T]) -> T:
    """Another server returns a record as a plain map."""
    return value if isinstance(value, shape) else msgspec.convert(value, compiled(shape))


def _reasons(settled: Settled) -> Sequence[str]:
    """Why operations have failed. Raises PermissionDenied if one was denied."""
    reasons = [failure.what for failure in settled.errors or ()]
    if reasons and (code := code_of_transaction(reasons)) in DENIALS:
        raise PermissionDenied(reasons[0], code=code)
    return reasons

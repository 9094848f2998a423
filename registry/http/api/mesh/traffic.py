"""``/v1/lictor/traffic`` and ``/v1/lictor/proxies``: what the mesh's proxies report."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.records import Record
from lictor.connect.traffic.protocols import ProtocolStatus
from lictor.connect.traffic.tap import TAPPED_HEADER
from lictor.connect.traffic.telemetry import Edge, ProxyReport, ProxyStatus, report_error
from lictor.registry.errors import PermissionDenied
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.route_options import HANDLER_BLOCKS, NOT_AUDITED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.mesh import (
    ListProxies,
    Proxies,
    ReadTraffic,
    ReportProxy,
    Traffic,
)
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.queries.blocking import deadline
from lictor.runtime.decoding import compiled

POLL_INTERVAL: Final = 1.0
"""Seconds between two reads from the leader while a blocking query waits."""

route = RouteTable(
    "lictor",
    {"service": ("string", "Only the traffic from and to this service.")},
    since="lictor",
    forward="reads",
)


class TrafficReport(Record, frozen=True, kw_only=True):
    """The traffic between services within the last ``Window`` seconds."""

    edges: tuple[Edge, ...]
    """The traffic of each pair of services."""
    protocols: tuple[ProtocolStatus, ...] = ()
    """The declared and the observed protocol of each service that is called."""
    truncated: bool
    """Whether pairs are missing because a limit was reached."""
    window: float
    """The seconds that the figures cover."""


@route("PUT", "/v1/lictor/proxies", acl="service:write", audit=NOT_AUDITED, body=dict[str, Any])
async def report_proxy(request: Request) -> Reply[bool]:
    """Report a proxy's status, and its traffic since its last report."""
    report = await request.process_body(_decode_report, request.body)
    start = request.agent.leaf_postdated_to(report.service)
    report = replace(report, node=request.config.node_name, certificate_postdated_to=start)
    try:
        is_tapped = not await request.server.operate(ReportProxy(report))
    except PermissionDenied as denial:
        request.agent.proxy_refusals.refused(report.proxy_id, str(denial))
        raise
    request.agent.proxy_reported(report, request.token)
    headers = {TAPPED_HEADER: "true"} if is_tapped else {}
    return Reply.of(True, headers=headers)  # noqa: FBT003 - the value is the answer


@route("GET", "/v1/lictor/proxies", acl="node:read,service:read", reads=HANDLER_BLOCKS)
async def list_proxies(request: Request) -> Reply[Sequence[ProxyStatus]]:
    """List the running proxies, with the settings they cannot follow and what they rejected."""
    found: Proxies = await _read(request, ListProxies)
    return Reply.of(found.proxies, headers={"X-Consul-Index": str(found.index)})


@route("GET", "/v1/lictor/traffic", acl="service:read", reads=HANDLER_BLOCKS, query=("service",))
async def read_traffic(request: Request) -> Reply[TrafficReport]:
    """Read rate, success and latency between services over the last minute, or for ``?service``."""
    service = request.query.get("service")
    found: Traffic = await _read(request, lambda index: ReadTraffic(index, service))
    body = TrafficReport(
        edges=found.edges, protocols=found.protocols, truncated=found.truncated, window=found.window
    )
    hidden = {**FILTERED, "X-Lictor-Hidden": found.hidden} if found.hidden else {}
    return Reply.of(body, headers={"X-Consul-Index": str(found.index), **hidden})


def _decode_report(body: bytes) -> ProxyReport:
    try:
        report = msgspec.json.decode(body, type=compiled(ProxyReport))
    except (ValueError, RecursionError) as error:
        raise bad_request(f"invalid request body: {error}") from error
    if problem := report_error(report):
        raise bad_request(problem)
    return report


async def _read(request: Request, make_request: Callable[[int], ListProxies | ReadTraffic]) -> Any:
    """Execute the request once its index differs from ``?index``, or the wait time is over.

    This polls: reports are in the leader's memory, so no watch on the replicated state sees them.
    The index is the sum of theirs and that of the token's ACL records, so it rises with either.
    """
    check_datacenter(request.query, request.config.datacenter)
    options, clock = request.read_options, request.context.runtime.clock
    until = deadline(options.wait, request.context.runtime)
    while True:
        acl_index = (await request.server.read(ReadRights())).index if request.context.tokens else 0
        left = until - clock.now()
        seen = max(options.index - acl_index, 0) if left > 0 else 0
        found = await request.server.operate(make_request(seen))
        if not seen or found.index != seen:
            return msgspec.structs.replace(found, index=found.index + acl_index)
        await clock.sleep(min(POLL_INTERVAL, left))

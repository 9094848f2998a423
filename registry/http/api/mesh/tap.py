"""``/v1/lictor/tap``: the live requests of a service, and the route by which proxies send them."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec.structs import replace

from lictor.connect.traffic.tap import DEFAULT_RATE, FEED_PATH, TapAssignment, TapFilter, TapReport
from lictor.registry.agent.mesh.tap_reader import TapReader
from lictor.registry.compat import durations
from lictor.registry.errors import NotFound, PermissionDenied
from lictor.registry.http.routing import audited
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply, Stream
from lictor.registry.http.routing.parameters import Parameter
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import NOT_AUDITED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.mesh import FeedTaps, ReadTap
from lictor.registry.model.tap import TAP_ROUTE, TapPage, TapSpec, TapUpdate
from lictor.runtime.decoding import compiled
from lictor.runtime.interfaces import uuid4

WRITE_TIMEOUT: Final = 15.0
"""Seconds for which a client may read nothing, while data waits, before it is disconnected."""

PARAMETERS: Final[dict[str, Parameter]] = {
    "outgoing": ("flag", "The requests that the service makes, not those that it receives."),
    "source": ("string", "Only requests from this service."),
    "destination": ("string", "At a gateway or with `outgoing`, only requests to this service."),
    "instance": ("string", "Only the instances with this ID."),
    "method": ("string", "Only this HTTP method."),
    "path": ("string", "Only paths with this prefix."),
    "status": ("string", "Only this HTTP status, such as `404`, or class, such as `5xx`."),
    "outcome": ("string", "Only requests that were `ok`, `failed` or `denied`."),
    "route": ("string", "Only the route with this label."),
    "min-duration": ("duration", "Only requests that took at least this long."),
    "rate": ("integer", "The most requests to send per second: 100 by default, 500 at most."),
}

route = RouteTable("lictor", PARAMETERS, since="lictor", forward="reads")


@route("GET", TAP_ROUTE, acl="service:write", endless=True, query=tuple(PARAMETERS))
async def tap_service(request: Request) -> Stream[TapUpdate]:
    """Stream the requests that a service's instances receive or make, as lines of JSON."""
    check_datacenter(request.query, request.config.datacenter)
    read = ReadTap(_spec(request), request.config.node_name, request.remote)
    try:
        first: TapPage = await request.server.operate(read)
    except PermissionDenied:
        audited.report_request(request, TAP_ROUTE, denied=True, with_rest=True)
        raise
    reader = TapReader(request.server, request.context.runtime.clock, read, first)
    if all(each.state == "unsupported" for each in first.instances):
        await reader.close()
        name, instance = read.spec.service, read.spec.instance
        if first.instances:
            raise bad_request(f'"{name}" cannot be tapped: {first.instances[0].reason}')
        raise NotFound(f'"{name}" has no instance' + (instance and f' with the ID "{instance}"'))
    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return Stream(reader, "application/json", headers, write_timeout=WRITE_TIMEOUT)


@route("PUT", FEED_PATH, acl="service:write", audit=NOT_AUDITED, body=dict[str, Any])
async def feed_taps(request: Request) -> Reply[TapAssignment]:
    """Send the requests that a proxy has collected for taps, and read which to collect next."""
    report = await request.process_body(_decode_report, request.body)
    feed = FeedTaps(replace(report, node=request.config.node_name))
    return Reply.of(await request.server.operate(feed))


def _spec(request: Request) -> TapSpec:
    query, service = request.query, request.required("Missing service name")
    if repeated := [name for name in PARAMETERS if len(query.all(name)) > 1]:
        raise bad_request(f"?{repeated[0]} may be given only once")
    if not all(text.isprintable() for text in (service, *map(query.get, PARAMETERS))):
        raise bad_request("a name or filter must be printable text")
    try:
        min_duration = durations.parse(query.get("min-duration") or "0s")
    except durations.InvalidDuration as error:
        raise bad_request("min-duration must be a duration such as 250ms") from error
    try:
        rate = int(query.get("rate") or DEFAULT_RATE)
    except ValueError as error:
        raise bad_request("rate must be a whole number") from error
    spec = TapSpec(
        id=uuid4(request.context.runtime.rng),
        service=service,
        instance=query.get("instance"),
        rate=rate,
        filter=TapFilter(
            source=query.get("source"),
            destination=query.get("destination"),
            method=query.get("method").upper(),
            path=query.get("path"),
            status=query.get("status").lower(),
            outcome=query.get("outcome"),
            route=query.get("route"),
            min_duration=min_duration,
            outgoing=request.is_on("outgoing"),
        ),
    )
    if problem := spec.error():
        raise bad_request(problem)
    return spec


def _decode_report(body: bytes) -> TapReport:
    try:
        report = msgspec.json.decode(body, type=compiled(TapReport))
    except (ValueError, RecursionError) as error:
        raise bad_request(f"invalid request body: {error}") from error
    if problem := report.error():
        raise bad_request(problem)
    return report

"""The operator requests about running proxies and their traffic."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from lictor.connect.discovery.route_labels import is_gateway_label
from lictor.connect.traffic.breakdown import BreakdownRow, OpenConnections
from lictor.connect.traffic.paths import PathTraffic
from lictor.connect.traffic.protocols import ProtocolStatus
from lictor.connect.traffic.service_figures import ServiceFigures, ServiceTraffic, TrafficHistory
from lictor.connect.traffic.telemetry import EJECTED_AT
from lictor.registry.acl.agent_health import hidden_share, reads_catalog
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.limits.budget import metered
from lictor.registry.model.operator.mesh import (
    ListProxies,
    Proxies,
    ReadPathTraffic,
    ReadServiceTraffic,
    ReadTraffic,
    ReadTrafficHistory,
    ReadTrafficRows,
    ReportProxy,
    Traffic,
    TrafficRows,
    VisibleServiceTraffic,
)
from lictor.registry.server.replica import Replica
from lictor.registry.server.traffic.flows import FlowBatcher
from lictor.registry.server.traffic.permitted_calls import IntentionIndex, PermittedCalls
from lictor.registry.server.traffic.proxy_reports import ProxyReports
from lictor.registry.server.traffic.table import WINDOW
from lictor.registry.state.permissions.check import PermissionCheck

from .declarations import Sender, operation, public
from .taps import TapEndpoint


def _may_report(acl: PermissionCheck, request: ReportProxy) -> None:
    """Require write on every service that the proxy speaks for; a gateway has several."""
    for service in {request.report.service, *(edge.reporter for edge in request.report.edges)}:
        acl.require("service", service)


def _visible_proxies(authorizer: Authorizer, result: Proxies) -> Proxies:
    def is_visible(instance: str) -> bool:
        return authorizer.allows("service", instance.rpartition(EJECTED_AT)[0], "read")

    reads_instances = reads_catalog(authorizer)
    proxies = (
        each
        if reads_instances
        else replace(each, ejected=tuple(filter(is_visible, each.ejected)), unreached=None)
        for each in metered(result.proxies)
        if authorizer.allows("service", each.service, "read")
        and authorizer.allows("node", each.node, "read")
    )
    return replace(result, proxies=tuple(proxies))


def _visible_traffic(authorizer: Authorizer, result: Traffic) -> Traffic:
    edges = (
        each
        for each in metered(result.edges)
        if authorizer.allows("service", each.source, "read")
        and authorizer.allows("service", each.destination, "read")
    )
    protocols, hidden = _readable(authorizer, result.protocols), hidden_share(authorizer, "service")
    return replace(result, edges=tuple(edges), protocols=protocols, hidden=hidden)


def _readable[Row: (ServiceFigures, ProtocolStatus)](
    authorizer: Authorizer, rows: Iterable[Row]
) -> tuple[Row, ...]:
    return tuple(it for it in metered(rows) if authorizer.allows("service", it.service, "read"))


def _may_read_rows(acl: PermissionCheck, request: ReadTrafficRows | ReadServiceTraffic) -> None:
    if request.service:
        acl.require("service", request.service, "read")


def _readable_rows(authorizer: Authorizer, rows: Iterable[BreakdownRow]) -> Iterator[BreakdownRow]:
    """The label of a gateway's rule quotes an ``http-route``, which needs ``mesh:read``.

    A service's owner may see it too, as it receives those requests.
    """
    reads_routes, hidden = authorizer.allows("mesh", "", "read"), Counter[str]()
    for row in metered(rows):
        if not authorizer.allows("service", row.service, "read"):
            continue
        is_shown = reads_routes or not is_gateway_label(row.route)
        if is_shown or authorizer.allows("service", row.service, "write"):
            yield replace(row, open_by=tuple(_readable_callers(authorizer, row)))
        else:
            hidden[row.service] += 1
            yield replace(row, route=f"hidden #{hidden[row.service]}")


def _readable_callers(authorizer: Authorizer, row: BreakdownRow) -> Iterator[OpenConnections]:
    """A service's owner may know its callers, as it does from a tap."""
    allows = authorizer.allows
    for each in row.open_by:
        if allows("service", each.source, "read") or allows("service", row.service, "write"):
            yield each if allows("node", each.node, "read") else replace(each, node="")
        else:
            yield replace(each, source="", node="")


def _visible_rows(authorizer: Authorizer, result: TrafficRows) -> TrafficRows:
    def may_read(service: str) -> bool:
        return authorizer.allows("service", service, "read")

    callers: dict[str, str] = {}  # numbered, since the token may not be allowed their names
    return replace(
        result,
        rows=tuple(_readable_rows(authorizer, result.rows)),
        truncated=tuple(filter(may_read, metered(result.truncated))),
        uncounted=tuple(
            (callers.setdefault(source, str(len(callers))), destination)
            for source, destination in metered(result.uncounted)
            if may_read(destination)
        ),
        hidden=hidden_share(authorizer, "service"),
    )


def _visible_services(
    authorizer: Authorizer, result: VisibleServiceTraffic
) -> VisibleServiceTraffic:
    if (hidden := hidden_share(authorizer, "service")) == "all":
        nothing = ServiceTraffic(window=WINDOW, truncated=False, services=())
        return VisibleServiceTraffic(nothing, hidden)
    services = _readable(authorizer, result.traffic.services)
    protocols = _readable(authorizer, result.traffic.protocols)
    traffic = replace(result.traffic, services=services, protocols=protocols)
    return VisibleServiceTraffic(traffic, hidden)


def _may_read_history(acl: PermissionCheck, request: ReadTrafficHistory) -> None:
    acl.require("service", request.service, "read")


def _may_read_paths(acl: PermissionCheck, request: ReadPathTraffic) -> None:
    acl.require("service", request.service, "read")
    acl.require("intentions", request.service, "read")  # as for flows, which have the same paths


class MeshEndpoint:
    """The proxies' reports, which the leader keeps in memory."""

    def __init__(
        self,
        reports: ProxyReports,
        flows: FlowBatcher,
        taps: TapEndpoint,
        replica: Replica,
        *,
        datacenter: str,
        default_allow: bool,
    ) -> None:
        self._reports = reports
        self._flows = flows
        self._taps = taps
        self._machine = replica.machine
        self._datacenter = datacenter
        self._intentions = IntentionIndex(default_allow=default_allow)

    @operation(acl=_may_report, at="leader")
    async def report_proxy(self, request: ReportProxy, sender: Sender) -> bool:
        """Store a report, in the share of the sender's token."""
        calls = PermittedCalls(
            self._machine.state, self._intentions, request.report.service, self._datacenter
        )
        self._reports.add(request.report, sender.accessor or "", calls)
        self._flows.note_open(request.report, calls)
        return not self._taps.is_tapped(request.report)

    @operation(acl=public, at="leader", filters=_visible_proxies)
    async def list_proxies(self, request: ListProxies, _: Sender) -> Proxies:
        """The running proxies."""
        return replace(self._reports.running(request), max_flows=self._flows.max_count)

    @operation(acl=public, at="leader", filters=_visible_traffic)
    async def read_traffic(self, request: ReadTraffic, _: Sender) -> Traffic:
        """The recent traffic between services."""
        return await self._reports.traffic(request)

    @operation(acl=_may_read_rows, at="leader", filters=_visible_rows)
    async def read_traffic_rows(self, request: ReadTrafficRows, _: Sender) -> TrafficRows:
        """The recent traffic by subset or by route."""
        return await self._reports.rows(request)

    @operation(acl=_may_read_rows, at="leader", filters=_visible_services)
    async def read_service_traffic(
        self, request: ReadServiceTraffic, _: Sender
    ) -> VisibleServiceTraffic:
        """The recent traffic of each service."""
        return VisibleServiceTraffic(await self._reports.services(request.service))

    @operation(acl=_may_read_history, at="leader")
    async def read_traffic_history(self, request: ReadTrafficHistory, _: Sender) -> TrafficHistory:
        """The traffic of a service over time."""
        return await self._reports.history(request.service)

    @operation(acl=_may_read_paths, at="leader")
    async def read_path_traffic(self, request: ReadPathTraffic, _: Sender) -> PathTraffic:
        """The recent requests of a service by method and path."""
        return await self._reports.paths(request.service)

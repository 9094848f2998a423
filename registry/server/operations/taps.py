"""The operator requests with which a tap is read, and with which proxies feed it."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from math import inf
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import API_GATEWAY
from lictor.connect.discovery.release import generated
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.traffic.tap import LEASE, TapAssignment, TappedRequest
from lictor.connect.traffic.telemetry import ProxyReport
from lictor.registry.acl.authorizer import Access, Authorizer
from lictor.registry.acl.permissions import denial
from lictor.registry.errors import InvalidRequest, Overloaded
from lictor.registry.model.operator.audit import AuditedRequest
from lictor.registry.model.operator.mesh import CloseTap, FeedTaps, ReadTap
from lictor.registry.model.tap import TAP_ROUTE, TapPage
from lictor.registry.server.leader.history import HistoryRoutine
from lictor.registry.server.traffic.tap_targets import ProxyName, find_targets
from lictor.registry.server.traffic.taps import TapTable
from lictor.registry.state.mesh_config import INGRESS, TERMINATING
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock

from .declarations import Sender, operation

_BEHIND_GATEWAY: Final[dict[str, Access]] = {
    API_GATEWAY: "read",
    INGRESS: "read",
    TERMINATING: "write",
}
"""The access to a service that each kind of gateway needs in order to carry its requests."""


def _may_tap(acl: PermissionCheck, request: ReadTap) -> None:
    """A gateway's routes can change during a tap, so they do not narrow what it requires."""
    spec = request.spec
    acl.require("service", spec.service)
    if spec.filter.outgoing and spec.filter.route:  # a match would confirm a hidden label
        if spec.filter.destination:
            acl.require("service", spec.filter.destination, "read")
        elif not acl.authorizer.allows_all("service", "", "read"):
            lacking = denial(acl.authorizer, "read", "service")
            raise lacking.reworded(f"{lacking} on all services; name the route's destination")
    for kind, access in _BEHIND_GATEWAY.items():
        if (kind, spec.service.lower()) not in acl.state.config_entries.rows:
            continue
        if spec.filter.destination:
            acl.require("service", spec.filter.destination, access)
        elif not acl.authorizer.allows_all("service", "", access):
            lacking = denial(acl.authorizer, access, "service")
            raise lacking.reworded(f"{lacking} on all services; tap one destination of the gateway")


def _may_close(acl: PermissionCheck, request: CloseTap) -> None:
    acl.require("service", request.spec.service)


def _may_feed(acl: PermissionCheck, request: FeedTaps) -> None:
    for service in {request.report.service, *(each.service for each in request.report.deliveries)}:
        acl.require("service", service)


def _visible_page(authorizer: Authorizer, page: TapPage) -> TapPage:
    visible = cache(lambda node: node if authorizer.allows("node", node, "read") else "")
    may_read = cache(lambda service: authorizer.allows("service", service, "read"))

    def shown(request: TappedRequest) -> TappedRequest:
        """How a service is routed is its own configuration."""
        if request.outgoing and not may_read(request.destination):
            request = replace(request, route="", target="", subset="", version="")
        elif request.target and not may_read(request.target):
            request = replace(request, target="", subset="", version="")
        return replace(request, node=visible(request.node))

    return replace(
        page,
        requests=tuple(map(shown, page.requests)),
        instances=tuple(replace(each, node=visible(each.node)) for each in page.instances),
    )


def _visible_taps(authorizer: Authorizer, assignment: TapAssignment) -> TapAssignment:
    taps = (it for it in assignment.taps if authorizer.allows("service", it.service, "write"))
    return replace(assignment, taps=tuple(taps))


def _with_version(state: State, request: TappedRequest) -> TappedRequest:
    """``request`` with the version for which a rollout made its subset."""
    service = (request.target or request.destination).lower()
    resolver = state.config_entries.rows.get(("service-resolver", service))
    if not request.subset or not isinstance(resolver, ServiceResolver):
        return request
    return replace(request, version=generated(resolver).get(request.subset, ""))


class TapEndpoint:
    """The leader's taps. It is also a leader routine, so that each term starts empty."""

    def __init__(self, state: Callable[[], State], clock: Clock, history: HistoryRoutine) -> None:
        self._state = state
        self._clock = clock
        self._history = history
        self._clear()

    def _clear(self) -> None:
        state = self._state
        self._table = TapTable(lambda spec: find_targets(state(), spec))
        self._complete_at = inf

    def lead(self) -> None:
        """Give the readers of the previous leader's taps time to open them again."""
        self._complete_at = self._clock.now() + LEASE

    async def step_down(self) -> None:
        """Free the taps."""
        self._clear()

    def is_tapped(self, report: ProxyReport) -> bool:
        """Whether the proxy that sent ``report`` should feed a tap."""
        proxy = ProxyName(report.node, report.proxy_id, report.service)
        return bool(self._table.taps_of(proxy, now=self._clock.now()))

    @operation(acl=_may_tap, at="leader", filters=_visible_page)
    async def read_tap(self, request: ReadTap, sender: Sender) -> TapPage:
        """Take a tap's records. A tap that this leader does not have is first audited."""
        spec, accessor = request.spec, sender.accessor or ""
        if error := spec.error():
            raise InvalidRequest(error)
        if not self._table.is_open(spec, accessor, now=self._clock.now()):
            self._table.require_room(spec, accessor)
            objects = (f"agents/{request.node}", spec.service)
            event = AuditedRequest(
                sender.secret or "", request.address, f"GET {TAP_ROUTE}", objects, denied=False
            )
            if not await self._history.report([event], left_out=0, sender=accessor):
                raise Overloaded("this token opens taps faster than the audit log records them")
        page, state = self._table.read(spec, accessor, now=self._clock.now()), self._state()
        return replace(page, requests=tuple(_with_version(state, it) for it in page.requests))

    @operation(acl=_may_close, at="leader")
    async def close_tap(self, request: CloseTap, sender: Sender) -> bool:
        """End a tap before its lease does."""
        if self._table.is_open(request.spec, sender.accessor or "", now=self._clock.now()):
            self._table.close(request.spec.id)
        return True

    @operation(acl=_may_feed, at="leader", filters=_visible_taps)
    async def feed_taps(self, request: FeedTaps, _: Sender) -> TapAssignment:
        """Queue a proxy's records."""
        if error := request.report.error():
            raise InvalidRequest(error)
        now = self._clock.now()
        taps = self._table.add(request.report, now=now)
        return TapAssignment(taps=taps, complete=now >= self._complete_at)

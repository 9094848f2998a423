"""Counts the entries of Envoy's access logs as flows and traffic, and feeds taps. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from envoy.config.core.v3.base_pb2 import RequestMethod
from envoy.data.accesslog.v3.accesslog_pb2 import (
    DownstreamPeriodic,
    TcpPeriodic,
    TcpUpstreamConnected,
)

from lictor.connect.intentions.allow_label import DECLARED_PORT
from lictor.connect.intentions.flows import MAX_NAME, OTHER_METHOD, PROTOCOLS, TCP, Flows
from lictor.connect.intentions.path_patterns import pattern_of
from lictor.connect.traffic.paths import grpc_pattern
from lictor.connect.traffic.results import LONG_STREAM, Result, classify
from lictor.connect.traffic.tap import TappedRequest
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE, Direction
from lictor.connect.xds.resources.access_logs import DETAILS_TAG, MAY_BE_LISTED
from lictor.connect.xds.resources.revocation import Table, other_ports_key

from . import fields
from .counters import Key, Target
from .denied_callers import DeniedCallers
from .observer import Observer

ALLOWED: Final = "allowed by Envoy's RBAC filter"
DENIED: Final = "denied by Envoy's RBAC filter"
METHODS: Final = {number: name for name, number in RequestMethod.items() if number}
NO_TARGET: Final[Target] = ("", "", "")
_COMPLETE: Final = "via_upstream"
"""The ``response_code_details`` of a response that was forwarded whole."""


class Traffic:
    """The counts of one access log, which is named ``direction:protocol:service``.

    The service is the destination: the proxy's own if inbound, and an upstream if outbound.
    A gateway's listener has many: its log says ``*``, and each route is named after its service.
    At a terminating gateway, the SNI names the service. The log of a container's other ports has
    the port of their listener in its direction, as in ``inbound@15006``. So has the log of the
    calls to its neighbors' public ports, which are outside the mesh and make no edge.
    """

    def __init__(self, log_name: str) -> None:
        """Raises ValueError if the name is malformed."""
        side, self.protocol, self.service = log_name.split(":", 2)
        direction, _, port = side.partition("@")
        self._redirected_to = int(port or 0)
        self.table = other_ports_key(self.service) if port else self.service
        """The name under which :class:`DeniedCallers` knows the connections of this log."""
        if direction not in {"inbound", "outbound"} or self.protocol not in PROTOCOLS:
            raise ValueError("unknown direction or protocol")
        if not 0 < len(self.service) <= MAX_NAME:
            raise ValueError("invalid service name")
        self.direction: Direction = "inbound" if direction == "inbound" else "outbound"
        self.flows = Flows()
        """Only inbound traffic makes flows: its proxy knows who called, and decided."""
        self.by_sni = log_name == "inbound:tcp:*"
        self._linked: dict[str, str] = {}
        """The service for each name in lower case; empty if its entries do not count."""

    @property
    def services(self) -> Iterable[str]:
        """The names of the tables whose connections the log has."""
        return self._linked.values() if self.by_sni else (self.table,)

    def link(self, tables: Iterable[Table], may_write: Callable[[str], bool]) -> None:
        """Set the services of a terminating gateway, to which entries are assigned by SNI."""
        self._linked = {
            each.service.lower(): ""
            if each.is_http or not may_write(each.service)
            else each.service
            for each in tables
        }

    def _destination(self, common: Any) -> str:
        """The service of a connection; empty if it does not count."""
        if not self.by_sni:
            return self.service
        # [subset.]service.default.datacenter.internal.domain, and a service's name may have dots
        sni = common.tls_properties.tls_sni_hostname[:255].lower()
        name = sni.rpartition(".internal.")[0].rpartition(".default.")[0]
        while name and name not in self._linked:
            name = name.partition(".")[2]
        return self._linked.get(name, "")

    def add(self, message: Any, observer: Observer, *, now: float, wall: int) -> int:
        """Count a ``StreamAccessLogsMessage``, and return the number of its entries."""
        requests = message.http_logs.log_entry if self.protocol != TCP else ()
        if self.direction == "inbound":
            for entry in requests:
                self._inbound_request(entry, observer, wall)
            for entry in message.tcp_logs.log_entry:
                self._inbound_connection(entry.common_properties, observer, wall)
                self._inbound_bytes(entry, observer)
        elif observer.service:
            for entry in requests:
                self._outbound_request(entry, observer, now)
            for entry in message.tcp_logs.log_entry:
                self._outbound_connection(entry, observer, now, wall)
        return len(message.http_logs.log_entry) + len(message.tcp_logs.log_entry)

    def track(self, message: Any, callers: DeniedCallers, *, now: float, wall: float) -> None:
        """Notify ``callers`` of inbound TCP connections and HTTP streams, open or ended."""
        if self.direction != "inbound":
            return
        if entries := message.http_logs.log_entry or message.tcp_logs.log_entry:
            delay = wall - (fields.logged_at(entries) or wall)
            for service in self.services:
                callers.note_entries(service, delay=delay)
        for entry in message.tcp_logs.log_entry:
            common = entry.common_properties
            if not (service := self._destination(common) if self.by_sni else self.table):
                continue
            connection = fields.connection(common, self._redirected_to)
            if common.access_log_type not in {TcpUpstreamConnected, TcpPeriodic}:
                callers.closed(service, connection)
            elif caller := fields.peer(common, fields.MAX_URI):
                callers.opened(service, connection, caller)
        self._track_requests(message.http_logs.log_entry, callers, now)

    def _track_requests(self, entries: Iterable[Any], callers: DeniedCallers, now: float) -> None:
        for entry in entries:
            common = entry.common_properties
            is_open = common.access_log_type == DownstreamPeriodic
            if not is_open and not callers.follows_streams:
                continue
            stream = f"{fields.connection(common)}/{fields.stream(common)}"
            if not is_open:
                callers.closed(self.service, stream)
            elif caller := fields.peer(common, fields.MAX_URI):
                if self.protocol != "http" or entry.response.response_code.value:
                    callers.opened(self.service, stream, caller)
                else:  # an HTTP/1.1 request that waits for its response may finish
                    callers.unanswered(self.service, stream, caller, now=now)

    def _inbound_request(self, entry: Any, observer: Observer, wall: int) -> None:
        common = entry.common_properties
        if common.access_log_type == DownstreamPeriodic or not (source := fields.peer(common)):
            return
        request, response, grpc_status = entry.request, entry.response, None
        status, reason = response.response_code.value, response.response_code_details
        if self.protocol != "http":
            tag = common.custom_tags[DETAILS_TAG] or fields.substitute_tag(entry)
            grpc_status = fields.details(tag[: fields.MAX_DETAILS])[0]
        ending, grpc_status, _, latency = _ending(common, status, reason, grpc_status)
        method, path = METHODS.get(request.request_method, OTHER_METHOD), request.path
        if not observer.is_gateway:  # whose reports are not those of the called service
            is_grpc = self.protocol == "grpc" or grpc_status is not None
            pattern = grpc_pattern(path) if is_grpc else pattern_of(path)
            observer.paths.count((method, pattern), ending, latency, status, grpc_status)
        denied = reason != _COMPLETE and reason.startswith("rbac_access_denied")
        result = "denied" if denied else ending
        key: Key = (source, self.service, "inbound", "http", "", None)
        observer.counters.count(key, result, latency)
        if path and (reason == _COMPLETE or status not in {400, 431}):
            self.flows.note(
                source,
                self.service,
                now=wall,
                allowed=not denied,
                rule=(observer.label_refusal(source, self.service) or DENIED)
                if denied
                else ALLOWED,
                protocol=self.protocol,
                method=method,
                path=path,
            )
        if observer.tap.taps:
            self._tap_request(entry, observer, key, result, grpc_status)

    def _outbound_request(self, entry: Any, observer: Observer, now: float) -> None:
        common, counters = entry.common_properties, observer.counters
        tag = common.custom_tags[DETAILS_TAG] or fields.substitute_tag(entry)
        grpc_status, route, cluster = fields.details(tag[: fields.MAX_DETAILS])
        destination = common.route_name[:MAX_NAME] if self.service == "*" else self.service
        target = None
        if destination or route:
            # the endpoint's cluster, which after a failover is not the route's
            route, target = route or DEFAULT_ROUTE, observer.targets.get(common.upstream_cluster)
            if target is None:
                chosen = cluster if fields.was_routed(common) else ""
                target = observer.targets.get(chosen, NO_TARGET)
        key: Key = (observer.service, destination, "outbound", "http", route, target)
        if common.access_log_type == DownstreamPeriodic:
            key = observer.drainer.listed(entry, key, self.protocol, now=now)
            counters.still_open(fields.stream(common), key, now=now)
            return
        response = entry.response
        status, reason = response.response_code.value, response.response_code_details
        result, grpc_status, duration, latency = _ending(common, status, reason, grpc_status)
        has_left = reason != _COMPLETE and status != 101 and fields.caller_left(common)
        counters.count(
            key, result, latency, common.upstream_request_attempt_count, has_left=has_left
        )
        if result == "failed" and not observer.is_gateway:  # anyone can call a gateway
            is_grpc = grpc_status is not None
            if protocol := fields.other_protocol(entry, self.protocol, is_grpc=is_grpc):
                counters.observe(key, protocol)
        if duration >= MAY_BE_LISTED:
            counters.closed(fields.stream(common))
            observer.drainer.closed(fields.stream(common))
        if observer.tap.taps and (observer.is_gateway or "outbound" in observer.tap.directions):
            self._tap_request(entry, observer, key, result, grpc_status)

    def _inbound_connection(self, common: Any, observer: Observer, wall: int) -> None:
        if common.access_log_type == TcpPeriodic or not (service := self._destination(common)):
            return
        # the listener logs the end of every connection; only the refused and the failed count
        if common.access_log_type == TcpUpstreamConnected:
            source, result = "" if observer.connects_early else fields.peer(common), "ok"
        elif common.response_flags.upstream_connection_failure and not fields.connected(common):
            source, result = fields.peer(common), "failed"
        elif observer.connects_early and not common.downstream_transport_failure_reason:
            source, result = fields.peer(common), "ok"
        else:
            source, result = fields.refused_peer(common), "denied"
        if not source:
            return
        allowed, port = result != "denied", DECLARED_PORT
        if self._redirected_to:
            port = common.downstream_local_address.socket_address.port_value
            observer.ports.note(common, is_connected=result == "ok")
        rule = ALLOWED if allowed else observer.label_refusal(source, service, port) or DENIED
        self.flows.note(source, service, now=wall, allowed=allowed, rule=rule)
        key: Key = (source, service, "inbound", "tcp", "", None)
        observer.counters.count(key, result, None)
        if observer.tap.taps:
            _tap_connection(common, observer, key, result, port)

    def _inbound_bytes(self, entry: Any, observer: Observer) -> None:
        """Count a short connection's bytes, whose end a calling Envoy does not log."""
        common = entry.common_properties
        if common.access_log_type in {TcpUpstreamConnected, TcpPeriodic}:
            return
        if (source := fields.peer(common)) and (service := self._destination(common)):
            key: Key = (source, service, "inbound", "tcp", "", None)
            age = fields.seconds(common.duration)
            observer.counters.relayed(None, key, fields.relayed(entry), age=age)

    def _outbound_connection(self, entry: Any, observer: Observer, now: float, wall: int) -> None:
        common = entry.common_properties
        kind, targets = common.access_log_type, observer.targets
        if observer.ports.containers:
            observer.ports.note(common, is_connected=kind == TcpUpstreamConnected)
        if self._redirected_to:
            return
        tag = common.custom_tags[DETAILS_TAG][: fields.MAX_DETAILS]
        target = targets.get(common.upstream_cluster)
        target = target or targets.get(fields.details(tag)[2], NO_TARGET)
        key: Key = (observer.service, self.service, "outbound", "tcp", "", target)
        if kind == TcpPeriodic:
            observer.counters.still_open(fields.stream(common), key, now=now)
        if kind != TcpUpstreamConnected:
            age = wall - common.start_time.seconds
            observer.counters.relayed(fields.stream(common), key, fields.relayed(entry), age=age)
            if kind == TcpPeriodic:
                return
            observer.counters.closed(fields.stream(common))
            if fields.connected(common):  # it was counted then
                return
        result = "ok" if kind == TcpUpstreamConnected else "failed"
        observer.counters.count(key, result, None)
        if observer.tap.taps and (observer.is_gateway or "outbound" in observer.tap.directions):
            _tap_connection(common, observer, key, result)

    def _tap_request(
        self, entry: Any, observer: Observer, key: Key, result: str, grpc_status: int | None
    ) -> None:
        common, request, intention = entry.common_properties, entry.request, ""
        source, destination, direction, _, route, target = key
        is_outgoing = direction == "outbound" and not observer.is_gateway
        service, subset, _ = target or NO_TARGET
        if direction == "inbound":
            route = fields.received_route(common)
            if result == "denied" or fields.was_routed(common):
                intention = observer.intention(source, destination, allowed=result != "denied")
        record = TappedRequest(
            time=fields.start_time(common),
            source=source if direction == "inbound" or is_outgoing else "",
            destination=destination,
            protocol=self.protocol if grpc_status is None else "grpc",
            method=METHODS.get(request.request_method, "OTHER"),
            path=request.path,
            status=entry.response.response_code.value,
            grpc_status=grpc_status,
            outcome="ok" if result == "client_error" else result,
            duration=fields.seconds(common.duration),
            route=route,
            intention=intention,
            outgoing=is_outgoing,
            target=service,
            subset=subset,
            reason=fields.request_reason(entry),
            trace_id=fields.trace_id(entry),
        )
        observer.tap.offer(record)


def _tap_connection(
    common: Any, observer: Observer, key: Key, result: str, port: int = DECLARED_PORT
) -> None:
    source, destination, direction, _, _, target = key
    is_outgoing = direction == "outbound" and not observer.is_gateway
    service, subset, _ = target or NO_TARGET
    intention = ""
    if direction == "inbound":
        intention = observer.intention(source, destination, port, allowed=result != "denied")
    record = TappedRequest(
        time=fields.start_time(common),
        source=source if direction == "inbound" or is_outgoing else "",
        destination=destination,
        protocol=TCP,
        outcome=result,
        intention=intention,
        outgoing=is_outgoing,
        target=service,
        subset=subset,
        reason=fields.connection_reason(common, result),
    )
    observer.tap.offer(record)


def _ending(
    common: Any, status: int, reason: str, grpc_status: int | None
) -> tuple[Result, int | None, float, float | None]:
    """The result, gRPC status, duration and latency of a request that has ended."""
    took = common.duration
    latency = duration = took.seconds + took.nanos / 1e9
    if status == 101 or (duration >= LONG_STREAM and status):
        head = fields.seconds(common.time_to_first_downstream_tx_byte)
        if status == 101 or duration - head >= LONG_STREAM:
            latency = head
    aborted = False
    if reason != _COMPLETE:
        if fields.caller_left(common):
            grpc_status = None  # Envoy makes one up
        else:
            aborted = fields.is_aborted(common)
    result = classify(status, grpc_status=grpc_status, aborted=aborted)
    if reason != _COMPLETE and not fields.connected(common):
        if common.response_flags.downstream_protocol_error:
            result = "failed"
        if result == "failed":  # it reached no instance
            return result, grpc_status, duration, None
    return result, grpc_status, duration, latency

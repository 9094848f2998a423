"""Counts the entries of Envoy's access logs as flows and as traffic between services. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from envoy.config.core.v3.base_pb2 import RequestMethod
from envoy.data.accesslog.v3.accesslog_pb2 import (
    DownstreamPeriodic,
    TcpPeriodic,
    TcpUpstreamConnected,
)

from lictor.connect.ca.spiffe import NotAnIdentity, ServiceIdentity, parse
from lictor.connect.intentions.flows import MAX_NAME, OTHER_METHOD, PROTOCOLS, TCP, Flows
from lictor.connect.telemetry import Direction, EdgeCounters, Outcome
from lictor.connect.xds.resources.revocation import Table

from .denied_callers import DeniedCallers

ALLOWED: Final = "allowed by Envoy's RBAC filter"
DENIED: Final = "denied by Envoy's RBAC filter"
METHODS: Final = {number: name for name, number in RequestMethod.items() if number}
_REFUSED_PEER: Final = re.compile(r"SAN.matcher.*?(spiffe://[^\]\s]+)")
"""In Envoy's reason for a failed handshake; it checks the SAN after the certificate chain."""


class Traffic:
    """The counts of one access log, which is named ``direction:protocol:service``.

    The service is the destination: the proxy's own if inbound, and an upstream if outbound.
    A gateway's listener has many: its log says ``*``, and each route is named after its service.
    At a terminating gateway, the SNI names the service.
    """

    def __init__(self, log_name: str) -> None:
        """Raises ValueError if the name is malformed."""
        direction, self.protocol, self.service = log_name.split(":", 2)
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

    def add(self, message: Any, own: str, edges: EdgeCounters, *, now: int) -> int:
        """Count a ``StreamAccessLogsMessage`` of the service ``own``; return its entries."""
        for entry in message.http_logs.log_entry if self.protocol != TCP else ():
            if entry.common_properties.access_log_type != DownstreamPeriodic:
                self._request(entry, own, edges, now)
        for entry in message.tcp_logs.log_entry:
            if entry.common_properties.access_log_type != TcpPeriodic:
                self._connection(entry.common_properties, own, edges, now)
        return len(message.http_logs.log_entry) + len(message.tcp_logs.log_entry)

    def track(self, message: Any, callers: DeniedCallers) -> None:
        """Notify ``callers`` of inbound TCP connections and HTTP streams, open or ended."""
        if self.direction != "inbound":
            return
        for entry in message.tcp_logs.log_entry:
            common = entry.common_properties
            if not (service := self._destination(common)):
                continue
            if common.access_log_type not in {TcpUpstreamConnected, TcpPeriodic}:
                callers.closed(service, _remote(common))
            elif caller := _peer(common):
                callers.opened(service, _remote(common), caller)
        for entry in message.http_logs.log_entry if callers.follows_streams else ():
            common = entry.common_properties
            stream = f"{_remote(common)}/{common.stream_id[:64]}"
            # an HTTP/1.1 request that waits for its response is no stream, and may finish
            streams = self.protocol != "http" or entry.response.response_code.value
            if common.access_log_type != DownstreamPeriodic:
                callers.closed(self.service, stream)
            elif streams and (caller := _peer(common)):
                callers.opened(self.service, stream, caller)

    def _request(self, entry: Any, own: str, edges: EdgeCounters, now: int) -> None:
        common, request, response = entry.common_properties, entry.request, entry.response
        inbound = self.direction == "inbound"
        if not (source := _peer(common) if inbound else own):
            return
        destination = self.service
        if not inbound and destination == "*" and not (destination := common.route_name[:MAX_NAME]):
            return
        status, details = response.response_code.value, response.response_code_details
        denied = inbound and details.startswith("rbac_access_denied")
        outcome: Outcome = "denied" if denied else "ok" if 0 < status < 500 else "failed"
        took = common.duration
        edges.count(
            source,
            destination,
            direction=self.direction,
            protocol="http",
            outcome=outcome,
            seconds=max(took.seconds + took.nanos / 1e9, 0.0),
        )
        undecided = status in {400, 431} and details != "via_upstream"
        if inbound and request.path and not undecided:
            self.flows.note(
                source,
                self.service,
                now=now,
                allowed=not denied,
                rule=DENIED if denied else ALLOWED,
                protocol=self.protocol,
                method=METHODS.get(request.request_method, OTHER_METHOD),
                path=request.path,
            )

    def _connection(self, common: Any, own: str, edges: EdgeCounters, now: int) -> None:
        if not (service := self._destination(common)):
            return
        connected = common.access_log_type == TcpUpstreamConnected
        outcome: Outcome = "ok" if connected else "failed"
        source = own
        if self.direction == "inbound":
            # the listener logs the end of every connection; only the refused and the failed count
            admitted = connected or common.response_flags.upstream_connection_failure
            source = _peer(common) if admitted else ""
            if found := _REFUSED_PEER.search(common.downstream_transport_failure_reason[:4096]):
                source, outcome = _service(found[1]), "denied"
            if source:
                rule = ALLOWED if admitted else DENIED
                self.flows.note(source, service, now=now, allowed=admitted, rule=rule)
        if source:
            edges.count(
                source,
                service,
                direction=self.direction,
                protocol="tcp",
                outcome=outcome,
                seconds=None,
            )


def _remote(common: Any) -> str:
    remote = common.downstream_remote_address.socket_address
    local = common.downstream_local_address.socket_address
    return f"{remote.address[:64]}:{remote.port_value}>{local.port_value}"


def _peer(common: Any) -> str:
    names = common.tls_properties.peer_certificate_properties.subject_alt_name
    return _service(names[0].uri[:2048]) if names else ""


@lru_cache(maxsize=4096)
def _service(uri: str) -> str:
    """The service in a SPIFFE ID; empty if there is none that a flow can hold."""
    try:
        identity = parse(uri)
    except NotAnIdentity:
        return ""
    service = identity.service if isinstance(identity, ServiceIdentity) else ""
    return service if len(service) <= MAX_NAME else ""

"""Reads the fields of Envoy's access log entries. Pure; ``common`` is an ``AccessLogCommon``."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from lictor.connect.ca.spiffe import NotAnIdentity, ServiceIdentity, parse
from lictor.connect.discovery.route_header import decoded
from lictor.connect.intentions.flows import MAX_NAME
from lictor.connect.proxy.access_log import timestamp
from lictor.connect.proxy.tracing import TRACEPARENT, trace_id_of
from lictor.connect.traffic.tap import CALLER_LEFT
from lictor.connect.traffic.telemetry import MAX_PROBLEM_LENGTH, MAX_ROUTE_LABEL
from lictor.connect.xds.resources import route_labels
from lictor.connect.xds.resources.access_logs import GRPC_STATUS, LABEL_TAG

DENIED: Final = "intentions deny it"
MAX_DETAILS: Final = 1024
MAX_URI: Final = 2048
_GRPC_UNKNOWN: Final = 2
_LAST_TIME: Final = 2**33
_REFUSED_PEER: Final = re.compile(r"SAN.matcher.*?(spiffe://[^\]\s]+)")
"""In Envoy's reason for a failed handshake; it checks the SAN after the certificate chain."""


@lru_cache(maxsize=4096)
def details(tag: str) -> tuple[int | None, str, str]:
    """The gRPC status, the route's label and the route's cluster in an entry's custom tag."""
    code, label, cluster, *_ = f"{tag}\t\t".split("\t")
    status = None
    if code:
        status = int(code) if code.isdecimal() and len(code) < 10 else _GRPC_UNKNOWN
    is_valid = label.isascii() and label.isprintable()
    return status, label[:MAX_ROUTE_LABEL] if is_valid else "", cluster


def substitute_tag(entry: Any) -> str:
    """That tag for an HTTP entry of an Envoy that cannot format it. It lacks the cluster."""
    response = entry.response
    code = response.response_trailers[GRPC_STATUS] or response.response_headers[GRPC_STATUS]
    return "\t".join((code[:10].replace("\t", " "), entry.common_properties.custom_tags[LABEL_TAG]))


def received_route(common: Any) -> str:
    """The label that the caller's proxy sent."""
    found = common.metadata.filter_metadata.get(route_labels.NAMESPACE)
    return "" if found is None else decoded(found.fields[route_labels.KEY].string_value)


def seconds(value: Any) -> float:
    """A ``Duration``, or a ``Timestamp`` as Unix time."""
    return float(min(max(value.seconds + value.nanos / 1e9, 0), _LAST_TIME))


def start_time(common: Any) -> str:
    """When the request or the connection began, in RFC 3339."""
    return timestamp(seconds(common.start_time))


def logged_at(entries: Any) -> float | None:
    """The Unix time of the last of ``entries`` that has one. Those of open streams have none."""
    for entry in reversed(entries):
        if (common := entry.common_properties).HasField("duration"):
            return seconds(common.start_time) + seconds(common.duration)
    return None


def is_aborted(common: Any) -> bool:
    """Whether the upstream or a timeout ended the request."""
    flags = common.response_flags
    return bool(
        flags.upstream_connection_termination
        or flags.upstream_remote_reset
        or flags.upstream_protocol_error
        or flags.upstream_request_timeout
        or flags.upstream_max_stream_duration_reached
        or flags.stream_idle_timeout
        or flags.duration_timeout
        or flags.local_reset
    )


def caller_left(common: Any) -> bool:
    """Whether the caller closed its connection or reset the stream."""
    flags = common.response_flags
    return bool(flags.downstream_connection_termination or flags.downstream_remote_reset)


def request_reason(entry: Any) -> str:
    """Why Envoy answered or ended a request itself; empty if it forwarded the whole response."""
    text: str = entry.response.response_code_details[:MAX_DETAILS]
    if text == "via_upstream" or entry.response.response_code.value == 101:
        return ""
    if caller_left(entry.common_properties):
        return CALLER_LEFT
    return DENIED if text.startswith("rbac_access_denied") else text.replace("_", " ")


def connection_reason(common: Any, result: str) -> str:
    """Why a TCP connection was not established; empty if it was."""
    if result != "failed":
        return DENIED if result == "denied" else ""
    flags = (field.name for field, _ in common.response_flags.ListFields())
    causes = filter(None, (*flags, common.upstream_transport_failure_reason[:MAX_DETAILS]))
    return ", ".join(causes).replace("_", " ")


def connect_error(common: Any) -> str:
    """Why a TCP proxy's last attempt to connect failed; empty if it made none, or connected."""
    if connected(common) or not common.response_flags.upstream_connection_failure:
        return ""
    reason: str = common.upstream_transport_failure_reason[:MAX_PROBLEM_LENGTH].replace("_", " ")
    return reason.rpartition("connect error: ")[2] or "connecting failed or timed out"


def trace_id(entry: Any) -> str:
    """The ID of a request's trace; empty if it has none."""
    return trace_id_of(((TRACEPARENT, entry.request.request_headers.get(TRACEPARENT, "")),))


def connected(common: Any) -> bool:
    """Whether a TCP proxy got its upstream connection. The flags also show retried attempts."""
    return bool(common.HasField("upstream_local_address"))


def relayed(entry: Any) -> tuple[int, int]:
    """The bytes that a TCP connection's caller has sent and received so far."""
    return entry.connection_properties.received_bytes, entry.connection_properties.sent_bytes


def other_protocol(entry: Any, declared: str, *, is_grpc: bool) -> str:
    """The protocol of a failed request, if it is not the ``declared`` one."""
    common = entry.common_properties
    if common.response_flags.downstream_protocol_error and not entry.request.path:
        return "other"
    if not connected(common) or entry.response.response_code.value not in {200, 502, 503}:
        return ""
    if entry.protocol_version == entry.HTTP2:
        return "grpc" if is_grpc and declared == "http" else ""
    return "http" if declared == "grpc" and not is_grpc else ""


def was_routed(common: Any) -> bool:
    """Whether the request reached the router: no fault, rate limit or other filter answered it."""
    flags = common.response_flags
    return bool(
        common.upstream_request_attempt_count or flags.no_healthy_upstream or flags.no_cluster_found
    )


def connection(common: Any, redirected_to: int = 0) -> str:
    """Identifies the downstream connection, by its socket: ``X-Forwarded-For`` has no effect.

    A redirected connection is logged with the port that was dialed, which is not its socket's.
    """
    remote = common.downstream_direct_remote_address.socket_address
    local = common.downstream_local_address.socket_address
    return f"{remote.address[:64]}:{remote.port_value}>{redirected_to or local.port_value}"


def stream(common: Any) -> int:
    """Identifies a request or a connection. Envoy's ID does not: callers choose and reuse it."""
    start, port = common.start_time, common.downstream_remote_address.socket_address.port_value
    return hash((start.seconds, start.nanos, port, common.stream_id))


def peer(common: Any, max_length: int = MAX_NAME) -> str:
    """The service in the caller's certificate; by default, only one that a flow can hold."""
    names = common.tls_properties.peer_certificate_properties.subject_alt_name
    return _service(names[0].uri[:MAX_URI], max_length) if names else ""


def refused_peer(common: Any) -> str:
    """The service whose handshake intentions refused."""
    found = _REFUSED_PEER.search(common.downstream_transport_failure_reason[:4096])
    return _service(found[1], MAX_NAME) if found else ""


@lru_cache(maxsize=4096)
def _service(uri: str, max_length: int) -> str:
    """The service in a SPIFFE ID; empty if there is none, or its name is too long."""
    try:
        identity = parse(uri)
    except NotAnIdentity:
        return ""
    service = identity.service if isinstance(identity, ServiceIdentity) else ""
    return service if len(service) <= max_length else ""

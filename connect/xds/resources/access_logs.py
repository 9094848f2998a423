"""Access logs: the operator's (``AccessLogs``), and those that go to the agent."""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import AccessLogs
from lictor.connect.discovery.envoy_operators import EXPRESSIONS, format_problems
from lictor.connect.proxy.tracing import TRACEPARENT
from lictor.connect.traffic.telemetry import Direction
from lictor.connect.xds.client import AGENT_CLUSTER, LOG_LAYER, TOKEN_HEADER, Client
from lictor.connect.xds.resource import JSON, RUNTIME, Built, Definition

from .base import HTTP2, HTTP_PROTOCOLS, BadSetting, duration, extension, parse_json
from .route_labels import KEY, NAMESPACE

OPEN_INTERVAL: Final = 5.0
"""Seconds between the entries for an open outbound request or connection."""
MAY_BE_LISTED: Final = OPEN_INTERVAL - 1
"""Seconds from which one may have had such an entry."""
BUFFER_BYTES: Final = 256 << 10
DETAILS_TAG: Final = "lictor"
"""The custom tag with the gRPC status, the route's label and its cluster, separated by tabs."""
LABEL_TAG: Final = "lictor.route"
"""In its place if Envoy cannot format tags: the label alone. The status is then a logged header."""
GRPC_STATUS: Final = "grpc-status"
_HTTP_ENDED: Final[JSON] = {"log_type_filter": {"types": ["DownstreamPeriodic"], "exclude": True}}

_PATH: Final = re.compile(r"%REQ\((?i:(?:x-envoy-original-path\?)?:path)\)")
"""The usual operators for the path. They would log the query, which may hold a token."""

_DEFAULT: Final = AccessLogs(enabled=True, type="stdout")
DEFAULT_FORMAT: Final = {
    "start_time": "%START_TIME%",
    "route_name": "%ROUTE_NAME%",
    "method": "%REQ(:METHOD)%",
    "path": "%PATH(NQ:PATH)%",
    "protocol": "%PROTOCOL%",
    "response_code": "%RESPONSE_CODE%",
    "response_flags": "%RESPONSE_FLAGS%",
    "response_code_details": "%RESPONSE_CODE_DETAILS%",
    "connection_termination_details": "%CONNECTION_TERMINATION_DETAILS%",
    "bytes_received": "%BYTES_RECEIVED%",
    "bytes_sent": "%BYTES_SENT%",
    "duration": "%DURATION%",
    "upstream_service_time": "%COMMON_DURATION(DS_RX_END:US_RX_BEG:ms)%",
    "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
    "user_agent": "%REQ(USER-AGENT)%",
    "request_id": "%REQ(X-REQUEST-ID)%",
    "authority": "%REQ(:AUTHORITY)%",
    "upstream_host": "%UPSTREAM_HOST%",
    "upstream_cluster": "%UPSTREAM_CLUSTER%",
    "upstream_local_address": "%UPSTREAM_LOCAL_ADDRESS%",
    "upstream_transport_failure_reason": "%UPSTREAM_TRANSPORT_FAILURE_REASON%",
    "downstream_local_address": "%DOWNSTREAM_LOCAL_ADDRESS%",
    "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%",
    "downstream_peer_uri_san": "%DOWNSTREAM_PEER_URI_SAN%",
    "requested_server_name": "%REQUESTED_SERVER_NAME%",
}
"""Source: the keys are those of Consul's default format, and the caller's identity."""


class SwitchedLogs(AccessLogs, frozen=True):
    """The default log, which is in the listeners also while it is off.

    A runtime value switches it, so that this changes no filter chain and closes no connection.
    """


def effective(settings: AccessLogs, client: Client) -> AccessLogs:
    """The ``settings`` with which the listeners of ``client`` are built."""
    is_default = replace(settings, type=settings.type or "stdout") == _DEFAULT
    return (
        SwitchedLogs()
        if client.has_lictor_bootstrap and (is_default or not settings.enabled)
        else settings
    )


def switch(enabled: bool, others: JSON) -> Built:  # noqa: FBT001 - a part's argument
    """The runtime layer that turns :class:`SwitchedLogs` on or off, with the values ``others``."""
    layer = {LOG_LAYER: 100 if enabled else 0, **others}
    yield Definition(RUNTIME, {"name": LOG_LAYER, "layer": layer})


def operator_logs(settings: AccessLogs, only: JSON | None = None) -> list[JSON]:
    """The ``access_log`` for the entries that pass the filter ``only``. Raises BadSetting."""
    filters = [only] if only else []
    if isinstance(settings, SwitchedLogs):
        filters.append({"runtime_filter": {"runtime_key": LOG_LAYER}})
    elif not settings.enabled:
        return []
    if len(filters) > 1:
        filters = [{"and_filter": {"filters": filters}}]
    return [_logger(settings) | ({"filter": filters[0]} if filters else {})]


def _logger(settings: AccessLogs) -> JSON:
    log_format: JSON = {"json_format": DEFAULT_FORMAT}
    if settings.json_format:
        given = _without_query(settings.json_format)
        log_format = {"json_format": parse_json("AccessLogs.JSONFormat", given)}
    elif settings.text_format:
        text = _without_query(settings.text_format).removesuffix("\n") + "\n"
        log_format = {"text_format_source": {"inline_string": text}}
    for problem in format_problems(log_format, unchecked=EXPRESSIONS):
        raise BadSetting(f"AccessLogs is off, since its format is invalid: {problem}")
    if settings.type == "file":
        message = "access_loggers.file.v3.FileAccessLog"
        return extension("file", message, path=settings.path, log_format=log_format)
    stream = "Stderr" if settings.type == "stderr" else "Stdout"
    message = f"access_loggers.stream.v3.{stream}AccessLog"
    return extension(stream.lower(), message, log_format=log_format)


def _without_query(log_format: str) -> str:
    return _PATH.sub("%PATH(NQ:PATH)", log_format)


def tcp_logs(
    settings: AccessLogs,
    reported: list[JSON],
    *,
    failures: bool = False,
    probe: str = "",
    lists_open: bool = False,
) -> JSON:
    """The members of a TCP proxy for the operator's logs, and for those of :func:`agent_logs`.

    The agent hears of a connection when it begins, and with ``failures`` also if it cannot.
    While the runtime key ``probe`` is set, it also hears of each open one every second.
    With ``lists_open`` it always does, every :data:`OPEN_INTERVAL`, and then of its end.
    """
    ended = {"log_type_filter": {"types": ["TcpConnectionEnd"]}}
    began: JSON = {"log_type_filter": {"types": ["TcpUpstreamConnected"]}}
    if failures:
        failed = {"response_flag_filter": {"flags": ["UF", "UH", "UO", "URX", "NC"]}}
        began = {"or_filter": {"filters": [began, failed]}}
    options: JSON = {"flush_access_log_on_connected": bool(reported)}
    if probe:
        periodic = {"log_type_filter": {"types": ["TcpPeriodic"]}}
        probed = {"and_filter": {"filters": [periodic, {"runtime_filter": {"runtime_key": probe}}]}}
        began = {"or_filter": {"filters": [began, probed]}}
        options["access_log_flush_interval"] = "1s"
    elif lists_open and reported:
        age = {"default_value": round(MAY_BE_LISTED * 1000), "runtime_key": "lictor.open_after"}
        lasting = {"duration_filter": {"comparison": {"op": "GE", "value": age}}}
        began = {"or_filter": {"filters": [began, lasting]}}
        options["access_log_flush_interval"] = duration(OPEN_INTERVAL)
    return {
        "access_log": [
            *operator_logs(settings, ended),
            *(each | {"filter": began} for each in reported),
        ],
        "access_log_options": options,
    }


def http_logs(settings: AccessLogs, reported: list[JSON], *, probe: str) -> JSON:
    """:func:`tcp_logs` for an HTTP connection manager.

    While the runtime key ``probe`` is set, the agent also hears of each open stream every second.
    """
    if not probe:
        return {"access_log": [*operator_logs(settings), *reported]}
    wanted = {"or_filter": {"filters": [_HTTP_ENDED, {"runtime_filter": {"runtime_key": probe}}]}}
    return {
        "access_log": [
            *operator_logs(settings, _HTTP_ENDED),
            *(each | {"filter": wanted} for each in reported),
        ],
        "access_log_options": {"access_log_flush_interval": "1s"},
    }


def outbound_http_logs(settings: AccessLogs, client: Client, protocol: str, service: str) -> JSON:
    """The members of a caller's HTTP connection manager. The agent also gets its open requests."""
    reported = agent_logs(client, "outbound", protocol, service)
    if not reported:
        return {"access_log": [*operator_logs(settings), *reported]}
    return {
        "access_log": [*operator_logs(settings, _HTTP_ENDED), *reported],
        "access_log_options": {"access_log_flush_interval": duration(OPEN_INTERVAL)},
    }


def listener_logs(settings: AccessLogs) -> list[JSON]:
    """The ``access_log`` of a listener: the connections that match no filter chain."""
    if settings.disable_listener_logs:
        return []
    only_unmatched = {"response_flag_filter": {"flags": ["NR"]}}
    return operator_logs(settings, only_unmatched)


def agent_logs(
    client: Client, direction: Direction, protocol: str, service: str, redirected_to: int = 0
) -> list[JSON]:
    """The logger that reports the traffic to ``service`` to the access log service.

    ``redirected_to`` is the port of the listener, if it logs a container's other or public ports.
    """
    if not client.reports_traffic:
        return []
    is_http = protocol in HTTP_PROTOCOLS
    needs_token = client.token and not client.injects_token
    token = [{"key": TOKEN_HEADER, "value": client.token}] if needs_token else []
    side = f"{direction}@{redirected_to}" if redirected_to else direction
    common: JSON = {
        "log_name": f"{side}:{protocol if is_http else 'tcp'}:{service}",
        "grpc_service": {"envoy_grpc": {"cluster_name": AGENT_CLUSTER}, "initial_metadata": token},
        "transport_api_version": "V3",
        "buffer_size_bytes": BUFFER_BYTES,
    }
    members: JSON = {}
    if is_http:
        members["additional_request_headers_to_log"] = [TRACEPARENT]
    details = _details(direction, protocol)
    if details and client.formats_tags:
        common["custom_tags"] = [{"tag": DETAILS_TAG, "value": details}]
    elif details and is_http:
        label = {"kind": {"route": {}}, "metadata_key": {"key": NAMESPACE, "path": [{"key": KEY}]}}
        common["custom_tags"] = [{"tag": LABEL_TAG, "metadata": label}]
        members["additional_response_headers_to_log"] = [GRPC_STATUS]
        members["additional_response_trailers_to_log"] = [GRPC_STATUS]
    message = f"access_loggers.grpc.v3.{'Http' if is_http else 'Tcp'}GrpcAccessLogConfig"
    return [extension("agent", message, common_config=common, **members)]


def _details(direction: Direction, protocol: str) -> str:
    """The format of :data:`DETAILS_TAG`. One tag costs both Envoy and the agent less than three."""
    if direction == "inbound":
        return "%GRPC_STATUS_NUMBER%" if protocol in HTTP2 else ""
    if protocol not in HTTP_PROTOCOLS:
        return "\t\t%UPSTREAM_CLUSTER_RAW%"
    return f"%GRPC_STATUS_NUMBER%\t%METADATA(ROUTE:{NAMESPACE}:{KEY})%\t%UPSTREAM_CLUSTER_RAW%"

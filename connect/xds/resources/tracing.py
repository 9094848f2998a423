"""Envoy's OpenTelemetry tracer and the cluster of its collector, for ``Tracing``."""

from __future__ import annotations

from typing import Final

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.discovery.tracing import BATCH, EXPORT_TIMEOUT, INTERVAL, UNSAMPLED, Tracing
from lictor.connect.proxycfg.snapshot import Address, Snapshot
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import CLUSTER, JSON, TYPE_PREFIX, Built, Definition

from . import tls
from .base import BadSetting, duration, extension
from .clusters import protocol_options, static_cluster
from .context import Context
from .key_sources import SYSTEM_ROOTS

COLLECTOR: Final = "otlp_collector"
ESCAPE_HATCHES: Final = ("envoy_listener_tracing_json", "envoy_tracing_json")
LIMITS: Final = {"max_connections": 8, "max_pending_requests": 16}
"""Exports beyond these are dropped, so that a slow collector takes a bounded amount of memory."""
MAX_CONNECTION_AGE: Final = 15.0
"""Seconds after which the collector's certificate is verified again, with the current CA file."""

_PATH_END: Final = r"[;?#]|\x253[bB]|[:/]/[^/]*@|/[^/]*:[^/]*@"
"""The start of a query, of parameters or of user information."""
_PATH: Final = (
    "(request.path.matches('^.*$')"  # false unless it is UTF-8
    f" ? re.capture(request.path, r'(.*?)(?:(?:{_PATH_END}).*)?') : '-')"
)
_IS_GRPC: Final = (
    "'content-type' in request.headers"
    " && request.headers['content-type'].startsWith('application/grpc')"
)
_COPIED_HEADERS: Final = {
    "downstream_cluster": "x-envoy-downstream-service-cluster",
    "grpc.content_type": "content-type",
    "grpc.timeout": "grpc-timeout",
    "guid:x-client-trace-id": "x-client-trace-id",
    "guid:x-request-id": "x-request-id",
}
"""Envoy's own tags that have the value of a request's header."""
_TAGS: Final = {
    "http.request.method": "%REQ(:METHOD)%",
    "http.response.status_code": "%RESPONSE_CODE%",
    "url.path": f"%CEL({_PATH}):256%",
    # these replace Envoy's own, which have the query
    "http.url": f"%CEL({_PATH}):256%",
    "grpc.path": f"%CEL({_IS_GRPC} ? {_PATH} : ''):256%",
    # only ASCII: one value that is not UTF-8 makes a strict collector refuse the whole batch
    "user_agent": "%CEL(request.useragent.matches('^[ -~]*$') ? request.useragent : '-'):256%",
    **{
        tag: f"%CEL('{it}' in request.headers && !request.headers['{it}'].matches('^[ -~]*$')"
        " ? '-' : '')%"
        for tag, it in _COPIED_HEADERS.items()
    },
}


def listener_tracing(snapshot: Snapshot, client: Client, *, is_gateway: bool) -> JSON:
    """The ``tracing`` of the HTTP listeners, for a snapshot with the setting. Raises BadSetting."""
    settings = snapshot.tracing
    assert settings is not None
    for key in ESCAPE_HATCHES:
        if snapshot.config.get(key):
            raise BadSetting(f"Tracing has no effect on a proxy with {key}")
    if not client.formats_tags:
        raise BadSetting("Tracing has no effect with an Envoy older than 1.40")
    resource = {"service.instance.id": client.node_id, "lictor.datacenter": snapshot.datacenter}
    name, value = UNSAMPLED
    uri = {"uri": settings.url, "cluster": COLLECTOR, "timeout": duration(EXPORT_TIMEOUT)}
    tracer = {
        "@type": f"{TYPE_PREFIX}envoy.config.trace.v3.OpenTelemetryConfig",
        "service_name": snapshot.service,
        "http_service": {
            "http_uri": uri,
            "request_headers_to_add": [{"header": {"key": name, "value": value}}],
        },
        "resource_detectors": [
            extension(
                "envoy.tracers.opentelemetry.resource_detectors.static_config",
                "tracers.opentelemetry.resource_detectors.v3.StaticConfigResourceDetectorConfig",
                attributes=resource,
            )
        ],
        "sampler": _sampler(settings.percent),
    }
    return {
        "provider": {"name": "envoy.tracers.opentelemetry", "typed_config": tracer},
        "operation": "%REQ(:METHOD)%",
        "upstream_operation": "%REQ(:METHOD)%",
        "spawn_upstream_span": is_gateway,
        "max_path_tag_length": 1,
        "custom_tags": [{"tag": tag, "value": text} for tag, text in _TAGS.items()],
    }


def _sampler(percent: float) -> JSON:
    ratio = extension(
        "envoy.tracers.opentelemetry.samplers.trace_id_ratio_based",
        "tracers.opentelemetry.samplers.v3.TraceIdRatioBasedSamplerConfig",
        sampling_percentage={"numerator": round(percent * 10_000), "denominator": "MILLION"},
    )
    return extension(
        "envoy.tracers.opentelemetry.samplers.parent_based",
        "tracers.opentelemetry.samplers.v3.ParentBasedSamplerConfig",
        wrapped_sampler=ratio,
    )


def runtime_values(context: Context) -> JSON:
    """The tracer's batching. By default it sends every five spans, and logs each failure."""
    if not context.has_sampler:
        return {}
    return {
        "tracing.opentelemetry.min_flush_spans": BATCH,
        "tracing.opentelemetry.flush_interval_ms": round(INTERVAL * 1000),
    }


def collector(settings: Tracing | None) -> Built:
    """The collector's cluster, and the secret with its CA file."""
    if settings is None:
        return
    host, port = settings.address
    cluster = static_cluster(COLLECTOR, Address(host=host, port=port))
    cluster["circuit_breakers"] = {"thresholds": [LIMITS]}
    cluster["wait_for_warm_on_init"] = False  # or a slow DNS server would delay all other clusters
    if settings.uses_tls:
        age = {"max_connection_duration": duration(MAX_CONNECTION_AGE)}
        cluster |= protocol_options("http", common_http_protocol_options=age)
        yield (secret := tls.ca_file_secret(settings.ca_file or SYSTEM_ROOTS))
        cluster["transport_socket"] = extension(
            "tls",
            "transport_sockets.tls.v3.UpstreamTlsContext",
            sni="" if is_ip(host) else host,
            common_tls_context={
                "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
                **tls.verified_by(secret.name, [tls.host_san(host)]),
            },
        )
    yield Definition(CLUSTER, cluster)

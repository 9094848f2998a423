"""OTLP's messages in their JSON encoding, by OpenTelemetry's package. Needs the extra ``tracing``.

The package for the binary encoding cannot be installed beside the extra ``envoy``: xds-protos has
older files at the same paths, and the one that pip installs last overwrites the other.
"""

# mypy does not recognize the package's classes as dataclasses.
# mypy: disable-error-code="call-arg"

from __future__ import annotations

from collections.abc import Iterable, Mapping

from opentelemetry.proto_json.collector.trace.v1 import trace_service
from opentelemetry.proto_json.common.v1.common import AnyValue, InstrumentationScope, KeyValue
from opentelemetry.proto_json.resource.v1.resource import Resource
from opentelemetry.proto_json.trace.v1 import trace

from lictor import __version__
from lictor.connect.proxy.tracing import Span


def encode(resource: Mapping[str, str], spans: Iterable[Span]) -> bytes:
    """The body of a request that exports ``spans``."""
    scope = InstrumentationScope(name="lictor", version=__version__)
    batch = trace.ResourceSpans(
        resource=Resource(attributes=_attributes(resource)),
        scope_spans=[trace.ScopeSpans(scope=scope, spans=[_span(each) for each in spans])],
    )
    return trace_service.ExportTraceServiceRequest(resource_spans=[batch]).to_json().encode()


def rejected_spans(body: bytes) -> int:
    """The number of spans that a successful response reports as rejected."""
    try:
        partial = trace_service.ExportTraceServiceResponse.from_json(body).partial_success
    except RecursionError, TypeError, ValueError:
        return 0  # the status alone acknowledges the spans
    return max(partial.rejected_spans or 0, 0) if partial else 0


def _span(span: Span) -> trace.Span:
    context, kinds = span.context, trace.Span.SpanKind
    start = int(span.start * 1e9)
    error = trace.Status.StatusCode.STATUS_CODE_ERROR
    return trace.Span(
        trace_id=bytes.fromhex(context.trace_id),
        span_id=bytes.fromhex(context.span_id),
        parent_span_id=bytes.fromhex(context.parent_id),
        trace_state=context.state,
        flags=context.flags,
        name=span.name,
        kind=kinds.SPAN_KIND_SERVER if span.is_server else kinds.SPAN_KIND_CLIENT,
        start_time_unix_nano=start,
        end_time_unix_nano=start + int(span.duration * 1e9),
        attributes=_attributes(span.attributes),
        status=trace.Status(code=error) if span.is_error else None,
    )


def _attributes(values: Mapping[str, str | int]) -> list[KeyValue]:
    return [KeyValue(key=key, value=_value(value)) for key, value in values.items()]


def _value(value: str | int) -> AnyValue:
    return AnyValue(int_value=value) if isinstance(value, int) else AnyValue(string_value=value)

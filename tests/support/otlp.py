"""An OTLP/HTTP collector that decodes both encodings with OpenTelemetry's generated messages."""

import threading
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from opentelemetry.proto.collector.trace.v1 import trace_service_pb2
from opentelemetry.proto_json.collector.trace.v1 import trace_service

from support.polling import wait_for


@dataclass
class ReceivedSpan:
    service: str
    kind: str
    name: str
    trace_id: str
    span_id: str
    parent_id: str
    state: str
    is_error: bool
    attributes: dict[str, str]
    """Those of the resource too."""


def decode(body, *, is_json=True):
    """The spans in the body of an export."""
    if is_json:
        request = trace_service.ExportTraceServiceRequest.from_json(body)
    else:
        request = trace_service_pb2.ExportTraceServiceRequest.FromString(body)
    for batch in request.resource_spans:
        resource = _attributes(batch.resource)
        # xds-protos has the field under its former name
        for scope in getattr(batch, "scope_spans", None) or batch.instrumentation_library_spans:
            for span in scope.spans:
                yield ReceivedSpan(
                    resource["service.name"],
                    {2: "server", 3: "client"}[span.kind],
                    span.name,
                    span.trace_id.hex(),
                    span.span_id.hex(),
                    span.parent_span_id.hex(),
                    span.trace_state,
                    bool(span.status and span.status.code == 2),
                    resource | _attributes(span),
                )


def _attributes(message):
    return {it.key: it.value.string_value or str(it.value.int_value) for it in message.attributes}


class Collector(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self.server_port}"
        self.spans = []

    def trace(self, trace_id, length):
        """The spans of a trace without branches, from its first to its last."""

        def complete():
            found = [each for each in self.spans if each.trace_id == trace_id]
            return len(found) >= length and found

        spans = wait_for(f"{length} spans", complete, seconds=60)
        children = {each.parent_id: each for each in spans}
        (parent,) = children.keys() - {each.span_id for each in spans}
        ordered = []
        for _ in spans:
            ordered.append(children[parent])
            parent = ordered[-1].span_id
        return ordered


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        length = self.headers["Content-Length"]
        body = self.rfile.read(int(length)) if length else b"".join(iter(self._chunk, b""))
        if self.path == "/v1/traces":
            self.server.spans += list(decode(body, is_json="json" in self.headers["Content-Type"]))
        self.send_response(200 if self.path == "/v1/traces" else 404)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def _chunk(self):
        return self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]

    def log_message(self, *_):
        pass


@contextmanager
def collecting(tls=None):
    """A running collector on a free port."""
    with Collector(tls) as collector:
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        try:
            yield collector
        finally:
            collector.shutdown()

"""The ``Tracing`` setting of ``proxy-defaults``, and its validation. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

from lictor.connect.records import Record

from .hosts import canonical_host, is_ip

TRACES_PATH: Final = "/v1/traces"
"""Source: the OTLP specification, OTLP/HTTP."""
GRPC_PORT: Final = 4317
"""The usual port of OTLP/gRPC, which the proxies do not use."""
BATCH: Final = 256
"""Spans in one export."""
INTERVAL: Final = 1.0
"""Seconds for which a span waits for others."""
EXPORT_TIMEOUT: Final = 5.0
"""Seconds for one request to the collector."""
UNSAMPLED: Final = ("traceparent", f"00-{1:032x}-{1:016x}-00")
"""A header of each export. If the collector is behind a proxy, exports then cause no spans."""
MIN_PERCENT: Final = 0.0001
"""Envoy counts in millionths."""
MAX_LENGTH: Final = 1024

_URL: Final = re.compile(r"https?://([\w.-]+|\[[\da-fA-F:.]+\])(:\d+)?(/[\w./~-]*)?", re.ASCII)


class Tracing(Record, frozen=True, kw_only=True):
    """Where proxies send the spans of HTTP and gRPC requests. Consul lacks this."""

    endpoint: str = ""
    """Required. The ``http`` or ``https`` URL of an OTLP/HTTP collector, such as
    ``http://127.0.0.1:4318``. A URL without a path gets ``/v1/traces``.
    """
    sample_percent: float | None = None
    """The percentage of new traces that are recorded. A request with a ``traceparent`` header
    follows the decision in that header. Default: 1.
    """
    ca_file: str = ""
    """The absolute path, on each proxy's host, of the CA certificates for an ``https`` collector.
    Default: those of the system.
    """

    @property
    def percent(self) -> float:
        """``sample_percent``, or its default."""
        return 1.0 if self.sample_percent is None else self.sample_percent

    @property
    def url(self) -> str:
        """Where spans are posted."""
        has_path = urlsplit(self.endpoint).path.strip("/")
        return self.endpoint if has_path else self.endpoint.rstrip("/") + TRACES_PATH

    @property
    def uses_tls(self) -> bool:
        """Whether the endpoint is an ``https`` URL."""
        return self.endpoint.startswith("https:")

    @property
    def address(self) -> tuple[str, int]:
        """The collector's host and port. Raises ValueError, unless the setting was validated."""
        url, default = urlsplit(self.endpoint), 443 if self.uses_tls else 80
        return url.hostname or "", default if url.port is None else url.port


def tracing_problems(tracing: Tracing | None) -> Iterator[str]:
    """The validation errors of ``tracing``. None repeats the URL, which may have a password."""
    if tracing is None:
        return
    if not _has_valid_endpoint(tracing):
        yield (
            "Tracing.Endpoint must be the URL of an OTLP/HTTP collector, such as"
            " http://127.0.0.1:4318, without credentials, a query or percent escapes"
        )
    if tracing.percent != 0 and not MIN_PERCENT <= tracing.percent <= 100:
        yield f"Tracing.SamplePercent must be 0, or from {MIN_PERCENT} to 100"
    if path := tracing.ca_file:
        if not tracing.uses_tls:
            yield "Tracing.CAFile needs an https Endpoint"
        if not (path.startswith("/") and path.isprintable() and len(path) <= MAX_LENGTH):
            yield "Tracing.CAFile must be an absolute path"


def tracing_warnings(tracing: Tracing | None) -> Iterator[str]:
    """The warnings for a write of the valid setting ``tracing``."""
    if tracing is not None and tracing.address[1] == GRPC_PORT:
        yield f"port {GRPC_PORT} usually serves OTLP/gRPC; Tracing needs OTLP/HTTP, usually on 4318"


def _has_valid_endpoint(tracing: Tracing) -> bool:
    if len(tracing.endpoint) > MAX_LENGTH or not _URL.fullmatch(tracing.endpoint):
        return False
    try:
        host, port = tracing.address
    except ValueError:
        return False
    is_partial_ip = not is_ip(host) and host.rpartition(".")[2].isdigit()  # such as 127.1
    return bool(port and canonical_host(host)) and not is_partial_ip

"""The metrics of the xDS server."""

from __future__ import annotations

from prometheus_client import CollectorRegistry, Counter, Gauge


class XDSMetrics:
    """One agent's xDS metrics."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.streams = Gauge("lictor_xds_streams", "Open ADS streams.", registry=registry)
        self.rejecting = Gauge(
            "lictor_xds_rejecting_streams",
            "Open ADS streams whose proxy has rejected a resource that is still current.",
            registry=registry,
        )
        self.closed = Counter(
            "lictor_xds_closed_streams",
            "Streams that the agent ended or refused, by gRPC status code.",
            ["code"],
            registry=registry,
        )
        self.requests = Counter(
            "lictor_xds_requests",
            "Discovery requests, by outcome: subscription, ack, nack, stale_nonce or unknown_type.",
            ["outcome"],
            registry=registry,
        )
        self.sent = Counter(
            "lictor_xds_sent_resources",
            "Resources sent, by discovery service.",
            ["type"],
            registry=registry,
        )
        self.access_logs = Counter(
            "lictor_xds_access_log_entries",
            "Entries received by the access log service.",
            registry=registry,
        )
        self.late_access_logs = Counter(
            "lictor_xds_access_log_late_messages",
            "Access log messages that were read so late that Envoy may have dropped entries.",
            registry=registry,
        )

"""The proxy-wide settings that every builder of listeners and clusters is given."""

from __future__ import annotations

from dataclasses import dataclass, field

from lictor.connect.discovery.config_entries import AccessLogs, MeshSettings
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import JSON


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """It holds nothing that changes often: every part that gets it is rebuilt when it changes."""

    client: Client
    trust_domains: tuple[str, ...]
    """Those whose services are accepted: one, except while the datacenter changes it."""
    first_trust_domain: str = ""
    """The datacenter's original one, if it has another now."""
    connection_epoch: int = 0
    mesh: MeshSettings = field(default_factory=MeshSettings)
    access_logs: AccessLogs = field(default_factory=AccessLogs)
    max_request_headers_kb: int = 0
    tracing: JSON | None = None
    """From ``envoy_listener_tracing_json`` or ``Tracing``."""
    has_sampler: bool = False
    """Whether ``tracing`` is from ``Tracing``, and so has an OpenTelemetry sampler."""
    shares_ports: bool = False
    """Whether the Envoy's successor must listen beside it, as when a node's proxy is replaced."""

    @property
    def connection_domains(self) -> list[str]:
        """The trust domains in which an open connection may have begun.

        A gateway has a filter chain for the SNI in each: removing one would end its connections.
        """
        return sorted({*self.trust_domains, self.first_trust_domain} - {""})

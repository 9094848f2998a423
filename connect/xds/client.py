"""The identity of an xDS client, and the interface to the source of its configuration."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeAlias

from .resource import Part

AGENT_CLUSTER: Final = "local_agent"
"""The bootstrap's cluster for the agent's gRPC port. Source: Consul."""
TOKEN_HEADER: Final = "x-consul-token"  # noqa: S105 - its name
CERTIFICATE_PROVIDER: Final = "lictor"
"""The name of the mesh's certificate files in a proxyless client's bootstrap."""
RUNTIME_LAYER: Final = "lictor"
"""The bootstrap's runtime layer that the agent fills."""
LOG_LAYER: Final = "lictor.access_logs"
"""Another, whose one key has the same name."""

# keys of the node metadata in our bootstraps
ACCESS_LOG_KEY: Final = "lictor_access_log_service"
RUNTIME_KEY: Final = "lictor-runtime"
IPV6_KEY: Final = "lictor_ipv6"
PROXYLESS_KEY: Final = "lictor_proxyless"
IDENTITY_KEY: Final = "lictor_service"
TOKEN_KEY: Final = "lictor_token"  # noqa: S105 - its name

Publish: TypeAlias = Callable[[Iterable[Part]], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """Who is at the other end of a stream. Equal clients get the same resources."""

    node_id: str
    """For Envoy, the ID of the proxy's registration."""
    token: str = field(default="", repr=False)
    reports_traffic: bool = False
    """Whether its bootstrap has :data:`AGENT_CLUSTER`, for the access log service."""
    has_runtime: bool = False
    """Whether its bootstrap has :data:`RUNTIME_LAYER` and :data:`LOG_LAYER`."""
    has_ipv6: bool = False
    """Whether it can listen on IPv6 addresses."""
    proxyless: bool = False
    identity: str = ""
    """The service that a proxyless client has a certificate of; empty for plaintext."""


class Source(Protocol):
    """Watches the configuration of one client, and publishes its parts on every change."""

    async def run(self) -> None:
        """Watch until cancelled. The first publication must be complete: it replaces everything."""

    def subscribe(self, listeners: Set[str]) -> None:
        """Take note of the listeners that the client asks for by name."""

    def errors(self) -> list[str]:
        """The watches that fail at present, with their errors."""

    def unsupported(self) -> list[str]:
        """The settings that are known to be unsupported before any part is built."""

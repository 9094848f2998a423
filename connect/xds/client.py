"""The identity of an xDS client, and the interface to the source of its configuration."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set
from dataclasses import dataclass, field
from typing import Final, Protocol, TypeAlias

from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE

from .resource import Part
from .versions import Feature, Version

AGENT_CLUSTER: Final = "local_agent"
"""The bootstrap's cluster for the agent's gRPC port. Source: Consul."""
TOKEN_HEADER: Final = "x-consul-token"  # noqa: S105 - its name
CERTIFICATE_PROVIDER: Final = "lictor"
"""The name of the mesh's certificate files in a proxyless client's bootstrap."""
RUNTIME_LAYER: Final = "lictor"
"""The bootstrap's runtime layer that the agent fills."""
LOG_LAYER: Final = "lictor.access_logs"
"""Another, with a key of the same name and the tracer's batching."""
STATUS_LAYER: Final = "lictor.status"
LEASE_LAYER: Final = "lictor.lease"
"""Two more; see :mod:`.lease`."""
MIN_LEASE: Final = 5.0
"""Seconds. An Envoy can need 3 to reconnect."""

# keys of the node metadata in our bootstraps
ACCESS_LOG_KEY: Final = "lictor_access_log_service"
RUNTIME_KEY: Final = "lictor-runtime"
TRACE_KEY: Final = "lictor-trace-ids"
LEASE_KEY: Final = "lictor-fail-closed-after"
BOOTSTRAP_KEYS: Final = frozenset({ACCESS_LOG_KEY, RUNTIME_KEY, TRACE_KEY, LEASE_KEY})
"""Every bootstrap of ours has these four."""
GRACE_KEY: Final = "lictor-credential-grace"
INJECTOR_KEY: Final = "lictor-injects-token"
STANDALONE_KEY: Final = "lictor-standalone"
SCHEDULED_KEY: Final = "lictor-scheduled"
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
    version: Version = Feature.ALL
    """The version that an Envoy reports."""
    has_lictor_bootstrap: bool = False
    """Whether its bootstrap has :data:`AGENT_CLUSTER` and the four runtime layers.

    A bootstrap from Consul's ``connect envoy``, or a hand-written one, does not.
    """
    is_outdated: bool = False
    """Whether its bootstrap has only some of :data:`BOOTSTRAP_KEYS`, so that it is refused."""
    reports_traffic: bool = False
    """Whether its listeners log to the agent, which needs Lictor's bootstrap."""
    fail_closed_after: float = 0.0
    """The length of its lease in seconds; 0 if that never ends."""
    credential_grace: float = CREDENTIAL_GRACE
    """Seconds for which it serves on after the agent has rejected it."""
    injects_token: bool = False
    """Whether :data:`AGENT_CLUSTER` adds the token to each call, so that no listener has it."""
    is_scheduled: bool = False
    """Whether a scheduler runs it, which deregisters a proxy before it drains it."""
    is_standalone: bool = False
    """Whether it runs from a printed bootstrap.

    No parent closes its connections then, and a drain may take Envoy's default of ten minutes.
    """
    holds_upgrades: bool = False
    """Whether it forwards nothing after an upgrade request until it has seen the 101.

    An application that declines would otherwise read those bytes as requests, unauthorized.
    """
    formats_tags: bool = False
    """Whether a custom tag of a span or of an access log entry can be a format string."""
    has_lua_stats: bool = False
    """Whether it runs Lua as an upstream filter, with access to statistics."""
    has_ipv6: bool = False
    """Whether it can listen on IPv6 addresses."""
    proxyless: bool = False
    identity: str = ""
    """The service that a proxyless client has a certificate of; empty for plaintext."""


class Source(Protocol):
    """Watches the configuration of one client, and publishes its parts on every change."""

    is_partial: bool
    """Whether its last publication to an Envoy lacked the response to a watch."""

    async def run(self) -> None:
        """Watch until cancelled. The first publication must be complete: it replaces everything."""

    def subscribe(self, listeners: Set[str]) -> None:
        """Take note of the listeners that the client asks for by name."""

    def errors(self) -> list[str]:
        """The watches that fail at present, with their errors."""

    def denials(self) -> dict[str, str]:
        """The errors of the watches that lack a permission, by path."""

    def unsupported(self) -> list[str]:
        """The settings that are known to be unsupported before any part is built."""

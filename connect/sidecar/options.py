"""The options of a proxy process, as parsed from the command line."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.client.http.settings import ConnectionSettings
from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ProxySpec

LINGER_TIMEOUT: Final = 3600.0
"""Seconds for which a replaced proxy keeps its connections."""


class AgentAddress(msgspec.Struct, frozen=True, kw_only=True):
    """How the proxy reaches its agent."""

    host: str
    port: int
    path: str
    """Of a Unix socket, if it is one."""
    target_prefix: str
    """The agent's URL, where an HTTP proxy needs absolute request targets."""
    headers: dict[str, str]
    """Without the token."""
    query: dict[str, str]
    stale: bool
    http_proxy: tuple[str, int, str] | None
    """Its host, port and ``Proxy-Authorization``."""
    server_name: str | None
    """The name in the agent's certificate; ``None`` without HTTPS."""
    settings: ConnectionSettings
    """They have the token, and name the files of the credentials."""


class Registration(msgspec.Struct, frozen=True, kw_only=True):
    """The service registration that ``-register`` creates."""

    id: str
    name: str
    service: str
    address: Address


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed command line of a proxy."""

    proxy: str | ProxySpec
    """The ID of a proxy registration, or a proxy configured by flags."""
    registration: Registration | None = None
    workers: int
    admin: Address | None
    fail_closed_after: float | None
    credential_grace: float
    drain_timeout: float
    access_log: str
    """A path, ``-`` for standard output, or empty."""
    log_level: str
    log_json: bool
    replace: bool = False
    """Whether to take over from a running process of this proxy."""
    detach: bool = False
    linger_timeout: float = LINGER_TIMEOUT

    @classmethod
    def embedded(cls, proxy_id: str, *, workers: int, drain_timeout: float) -> Plan:
        """The plan of a container's or a pod's proxy, which has no command line."""
        return cls(
            proxy=proxy_id,
            workers=workers,
            admin=None,
            fail_closed_after=None,
            credential_grace=CREDENTIAL_GRACE,
            drain_timeout=drain_timeout,
            access_log="",
            log_level="info",
            log_json=False,
        )


class NodePlan(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed command line of a node proxy."""

    each: Plan
    """For each service, except for its ``proxy``."""
    filter: str
    token_dir: str
    agent_connections: int

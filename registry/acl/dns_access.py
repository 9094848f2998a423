"""The two tokens behind an explanation of a DNS answer: the caller's, and the agent's for DNS."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from .authorizer import Authorizer

ResolveToken: TypeAlias = Callable[[str], Awaitable[Authorizer]]
"""Returns a token's permissions in a datacenter. Raises NoToken, or another RegistryError."""


@dataclass(frozen=True, slots=True)
class DNSAccess:
    """What the HTTP API passes to the DNS server in a cluster with ACLs."""

    caller: ResolveToken
    caller_secret: str = field(repr=False)
    dns: ResolveToken
    has_dns_token: bool
    """Whether ``dns`` or ``default`` is set. Without either, DNS reads as the anonymous token."""

"""The HTTP requests that are forwarded to Consul during a migration, and their responses."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias, override

import msgspec

Copy: TypeAlias = Literal["acl", "mesh", "queries", "ca", "catalog"]

SESSION_CREATE: Final = "/v1/session/create"
SESSION_RENEW: Final = "/v1/session/renew/{session}"
TRANSACTION: Final = "/v1/txn"
KEY: Final = "/v1/kv/{key}"
EXACT_INTENTION: Final = "/v1/connect/intentions/exact"

NOT_COPIED: Final = "not-copied"
"""Among the headers of a write that Consul has applied, but Lictor does not enforce yet."""


class Forwarding(NamedTuple):
    """How one route is forwarded."""

    parameters: tuple[str, ...] = ()
    """The query parameters that Consul gets, besides those of blocking queries."""
    copy: Copy | None = None
    """Lictor's copy of what it writes, which must catch up before the response."""


_READ: Final = Forwarding(("consistent",))
_ACL: Final = Forwarding(copy="acl")
_MESH: Final = Forwarding(copy="mesh")
_QUERIES: Final = Forwarding(copy="queries")

FORWARDED: Final[dict[tuple[str, str], Forwarding]] = {
    ("GET", KEY): Forwarding(("consistent", "recurse", "keys", "separator", "seperator", "raw")),
    ("PUT", KEY): Forwarding(("flags", "cas", "acquire", "release")),
    ("DELETE", KEY): Forwarding(("recurse", "cas")),
    ("PUT", TRANSACTION): _READ,
    ("PUT", SESSION_CREATE): Forwarding(),
    ("PUT", SESSION_RENEW): Forwarding(),
    ("PUT", "/v1/session/destroy/{session}"): Forwarding(),
    ("GET", "/v1/session/info/{session}"): _READ,
    ("GET", "/v1/session/node/{node}"): _READ,
    ("GET", "/v1/session/list"): _READ,
    ("POST", "/v1/acl/login"): _ACL,
    ("POST", "/v1/acl/logout"): _ACL,
    ("PUT", "/v1/acl/token"): _ACL,
    ("PUT", "/v1/acl/token/{accessor}"): _ACL,
    ("PUT", "/v1/acl/token/{accessor}/clone"): _ACL,
    ("DELETE", "/v1/acl/token/{accessor}"): _ACL,
    ("PUT", "/v1/acl/policy"): _ACL,
    ("PUT", "/v1/acl/policy/{id}"): _ACL,
    ("DELETE", "/v1/acl/policy/{id}"): _ACL,
    ("PUT", "/v1/acl/role"): _ACL,
    ("PUT", "/v1/acl/role/{id}"): _ACL,
    ("DELETE", "/v1/acl/role/{id}"): _ACL,
    ("PUT", "/v1/acl/auth-method"): _ACL,
    ("PUT", "/v1/acl/auth-method/{name}"): _ACL,
    ("DELETE", "/v1/acl/auth-method/{name}"): _ACL,
    ("PUT", "/v1/acl/binding-rule"): _ACL,
    ("PUT", "/v1/acl/binding-rule/{id}"): _ACL,
    ("DELETE", "/v1/acl/binding-rule/{id}"): _ACL,
    # Only an agent of 0.6.0 has these four routes, and forwards them during a rolling upgrade.
    ("PUT", "/v1/acl/create"): _ACL,
    ("PUT", "/v1/acl/update"): _ACL,
    ("PUT", "/v1/acl/clone/{id}"): _ACL,
    ("PUT", "/v1/acl/destroy/{id}"): _ACL,
    ("POST", "/v1/connect/intentions"): _MESH,
    ("PUT", "/v1/connect/intentions/{id}"): _MESH,
    ("DELETE", "/v1/connect/intentions/{id}"): _MESH,
    ("PUT", EXACT_INTENTION): Forwarding(("source", "destination"), "mesh"),
    ("DELETE", EXACT_INTENTION): Forwarding(("source", "destination"), "mesh"),
    ("PUT", "/v1/config"): Forwarding(("cas",), "mesh"),
    ("DELETE", "/v1/config/{entry}"): Forwarding(("cas",), "mesh"),
    ("POST", "/v1/query"): _QUERIES,
    ("PUT", "/v1/query/{query}"): _QUERIES,
    ("DELETE", "/v1/query/{query}"): _QUERIES,
    ("PUT", "/v1/connect/ca/configuration"): Forwarding(copy="ca"),
    ("PUT", "/v1/catalog/register"): Forwarding(copy="catalog"),
    ("PUT", "/v1/catalog/deregister"): Forwarding(copy="catalog"),
}
"""By the method and path of the route. A server forwards nothing else."""


class ForwardedRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """The parts from which a server builds the request to Consul."""

    method: str
    route: str
    rest: str = ""
    """The text for the route's ``{name}``, unescaped."""
    parameters: dict[str, str] = {}
    body: bytes = b""
    index: int = 0
    wait: float = 0.0
    """Seconds for which a read blocks on ``index``."""
    stale: bool = False
    """Whether a read may be stale if one of the clusters has no leader."""
    entry: str = ""
    """``kind/name`` of a config entry, if ``?cas`` may be the index of Lictor's copy."""

    @property
    def is_write(self) -> bool:
        """Whether it can change what a migration takes over. A renewal cannot."""
        return self.method != "GET" and self.route != SESSION_RENEW

    @override
    def __repr__(self) -> str:
        return f"ForwardedRequest({self.method} {self.route})"  # the rest may have secrets


class ForwardedResponse(msgspec.Struct, frozen=True):
    """Consul's response."""

    status: int
    headers: dict[str, str]
    """By lower-case name."""
    body: bytes


class ForwardedSession(msgspec.Struct, frozen=True, omit_defaults=True, rename="pascal"):
    """The body of a request that creates a session, with the defaults of the caller's agent."""

    name: str
    node: str
    lock_delay: str
    behavior: str
    ttl: str = msgspec.field(name="TTL")
    node_checks: tuple[str, ...]
    service_checks: tuple[dict[str, str], ...] | None = None
    checks: tuple[str, ...] | None = None
    """Omitted if unused: Consul takes ``null`` for an empty list, which clears ``NodeChecks``."""

"""What a connection beyond its address's limit may request, and how the rest is refused. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from lictor.error_codes import HEADER, ErrorCode
from lictor.registry.http.routing.outcomes import TEXT
from lictor.registry.http.routing.response import Wire

ESSENTIAL_PATHS: Final = frozenset(
    {
        "/v1/agent/leave",
        "/v1/agent/maintenance",
        "/v1/agent/members",
        "/v1/agent/metrics",
        "/v1/agent/reload",
        "/v1/agent/self",
        "/v1/lictor/doctor",
    }
)
ESSENTIAL_PREFIXES: Final = (
    "/v1/agent/check/pass/",
    "/v1/agent/check/update/",
    "/v1/operator/",
    "/v1/session/renew/",
    "/v1/status/",
)


def is_essential(target: str) -> bool:
    """Whether an operator needs this request, or a lock or an instance would be lost without it."""
    path = target.partition("?")[0]
    return path in ESSENTIAL_PATHS or path.startswith(ESSENTIAL_PREFIXES)


class Limit(NamedTuple):
    """The most connections of one address, 0 for any number, and what an operator can raise."""

    maximum: int
    name: str

    def refusal(self, address: str) -> Wire:
        """The response to a request of ``address`` beyond this limit."""
        body = (
            f"Too many connections: the agent accepts {self.maximum} from {address}. "
            f"Close some, or raise {self.name}."
        ).encode()
        head = (
            f"HTTP/1.1 429 Too Many Requests\r\nContent-Type: {TEXT}\r\nRetry-After: 1\r\n"
            f"{HEADER}: {ErrorCode.OVERLOADED}\r\n"
        ).encode()
        return Wire(head, b"Content-Length: %d\r\n" % len(body), body, 429, ErrorCode.OVERLOADED)


def remote_limit(per_client: int) -> Limit:
    """The limit of another host."""
    return Limit(per_client, "limits.http_max_conns_per_client")


def local_limit(per_client: int, per_local_client: int, *, open_files: int) -> Limit:
    """The limit of the agent's own host. Its bonus leaves half of the descriptors to others."""
    if per_client > 0 and (affordable := max(per_client, open_files // 2)) < per_local_client:
        return Limit(affordable, "the agent's limit of open files")
    return Limit(per_local_client, "limits.http_max_conns_per_local_client")


def is_local(peer: str, own: str) -> bool:
    """Whether a connection from the address ``peer`` to ``own`` comes from this host."""
    return peer in {own, "::1"} or peer.startswith(("127.", "::ffff:127."))

"""Refuses the writes and reads that another site makes a browser send. Pure.

A browser adds ``Origin`` to every request but ``GET`` and ``HEAD``, and for HTTPS and loopback also
``Sec-Fetch-Site``. A page can neither remove nor change them. Other programs send neither, so their
writes are not affected.

A page reads the answers of its own origin only. In DNS rebinding, its site points the page's name
at the agent, so such a read has a public name in ``Host``.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from lictor.error_codes import ErrorCode

from .interfaces import HTTPConfig
from .message import Message
from .outcomes import Reply

PRIVATE_SUFFIXES: Final = (
    ".localhost", ".localdomain", ".local", ".internal", ".home.arpa", ".consul", ".svc",
)  # fmt: skip
"""Domains in which nobody can register a public name."""

_ADVICE: Final = b"To allow it, add the page's origin to http_config.trusted_origins."
CROSS_ORIGIN: Final = Reply(403, b"Refused a write from a web page of another origin. " + _ADVICE)
UNKNOWN_HOST: Final = Reply(
    403,
    b"Refused a write from a web page that reaches this agent over plain HTTP by a public DNS "
    b"name, as a DNS rebinding attack does. " + _ADVICE,
)
_REBOUND_READ: Final = (
    b"Refused a read without a token that reaches this agent over plain HTTP by a public DNS name, "
    b"as a DNS rebinding attack does. To allow the name, add http://NAME to "
    b"http_config.trusted_origins."
)
_LOOPBACK: Final = ("127.", "::1", "::ffff:127.")


def refusal(headers: Mapping[str, str], token: str, config: HTTPConfig) -> Reply | None:
    """The 403 for a write that a foreign page may have caused; else ``None``.

    ``headers`` must be case-insensitive. ``token`` is the one that counts for the request.
    """
    origin, site = headers.get("Origin"), headers.get("Sec-Fetch-Site")
    if site == "none":  # the user, or an extension that the user installed
        return None
    if origin is None:
        return None if site in {None, "same-origin"} else CROSS_ORIGIN
    origin = origin.lower()
    if _is_trusted(origin, token, config):
        return None
    scheme, _, authority = origin.partition("://")
    same = site == "same-origin" if site else authority == headers.get("Host", "").lower()
    if not same or not authority:
        return CROSS_ORIGIN
    # A name that was rebound to this agent has no certificate for it, and its page has no token.
    host = public_host(authority)
    if scheme == "https" or _has_token(token, config) or not host or _is_own_name(host, config):
        return None
    return UNKNOWN_HOST


def _is_trusted(origin: str, token: str, config: HTTPConfig) -> bool:
    """Whether the operator has named ``origin``, or has let every origin write through CORS."""
    cors = _cors(config)
    allowed = cors.get("access-control-allow-origin")
    methods = {each.strip() for each in cors.get("access-control-allow-methods", "").split(",")}
    # "*" alone is how pages are allowed to read
    may_write = bool(methods & {"*", "put", "post", "delete"}) or _has_token(token, config)
    if allowed == origin or (allowed == "*" and may_write):
        return True
    return any(origin == trusted.lower() for trusted in config.trusted_origins)


def is_rebound_read(sent: Message, token: str, config: HTTPConfig) -> bool:
    """Whether a page may have sent the read by DNS rebinding. ``token`` is the one that counts."""
    headers, host = sent.head.headers, sent.head.public_host
    if not host or not sent.plain_address or _is_own_name(host, config):
        return False
    if _has_token(token, config) or _is_trusted_host(host, config):
        return False
    # A page can forge the second header, but browsers send the first to such names only by HTTPS.
    if "Sec-Fetch-Site" in headers and headers.get("X-Forwarded-Proto") == "https":
        return False
    # Programs on other hosts use public names, such as consul.example.com.
    return sent.plain_address.startswith(_LOOPBACK) or _is_browser(headers)


def rebound_read(config: HTTPConfig) -> Reply:
    """The 403 for such a read. With ACLs, its code makes the UI offer a login."""
    code = ErrorCode.TOKEN_REQUIRED if config.acl_enabled else ErrorCode.ENDPOINT_BLOCKED
    return Reply(403, _REBOUND_READ, code=code)


def public_host(authority: str) -> str:
    """The name in ``host[:port]``; empty for an address, or a name that nobody can register."""
    host = _host_of(f"//{authority}")
    if host is None:
        return authority
    if "." not in host or host.endswith(PRIVATE_SUFFIXES):
        return ""
    try:
        ip_address(host)
    except ValueError:
        return host
    return ""


def _host_of(url: str) -> str | None:
    """The host of ``url`` in lower case; ``None`` if it is malformed."""
    try:
        return (urlsplit(url).hostname or "").removesuffix(".")
    except ValueError:
        return None


def _is_own_name(host: str, config: HTTPConfig) -> bool:
    """Whether ``host`` is the node's name, or in a domain that the cluster answers."""
    zones = [zone.strip(".").lower() for zone in (config.domain, config.alt_domain) if zone]
    return host == config.node_name.lower() or any(host.endswith(f".{zone}") for zone in zones)


def _is_trusted_host(host: str, config: HTTPConfig) -> bool:
    """Whether the operator has named ``host``, or lets every page read through CORS.

    Only the name counts, because a reverse proxy may change the scheme and drop the port.
    """
    allowed = _cors(config).get("access-control-allow-origin", "")
    return allowed == "*" or host in map(_host_of, (allowed, *config.trusted_origins))


def _is_browser(headers: Mapping[str, str]) -> bool:
    """Some browsers let a page replace ``User-Agent``, but they all add ``Accept-Language``."""
    agent = headers.get("User-Agent", "")
    if agent.startswith("Mozilla/") and "PowerShell/" not in agent:
        return True
    # Node's fetch sends both. A browser omits Sec-Fetch-Mode over plain HTTP, and no page adds it.
    return "Accept-Language" in headers and "Sec-Fetch-Mode" not in headers


def _cors(config: HTTPConfig) -> dict[str, str]:
    return {name.lower(): value.strip().lower() for name, value in config.response_headers.items()}


def _has_token(token: str, config: HTTPConfig) -> bool:
    """Whether the request's permissions come from a token, and not from reaching the agent."""
    return config.acl_enabled and token not in {"", "anonymous"}

"""``/v1/lictor/dns/explain``: how the DNS server resolves a name, and why."""

from __future__ import annotations

from functools import partial
from typing import Final

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.dns_access import DNSAccess
from lictor.registry.acl.permissions import require_any
from lictor.registry.compat.url import BadNumber, parse_uint
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.dns_explanation import DNSExplanation

MAX_SIZE: Final = 65535
"""The largest EDNS buffer size, in bytes. Source: RFC 6891."""

route = RouteTable(
    "lictor",
    {
        "name": ("string", "A domain name."),
        "type": ("string", "The DNS record type; `A` by default."),
        "transport": ("string", "`udp` or `tcp`."),
        "bufsize": ("integer", "The EDNS buffer size; 0 without EDNS."),
        "diagnose": ("boolean", "`false` skips the search for the cause of a missing answer."),
    },
)


@route(
    "GET",
    "/v1/lictor/dns/explain",
    acl="service:read",
    local_acl=True,
    namespaced=False,
    since="lictor",
    query=("name", "type", "transport", "bufsize", "diagnose"),
)
async def explain_name(request: Request) -> Reply[DNSExplanation]:
    """Explain the DNS answer for ``name`` and ``type``: the lookup, exclusions and reasons."""
    names = request.context.names
    if names is None:
        raise StatusError(404, "DNS is not enabled on this agent")
    require_any(request.authorizer, "read", "service", "node", "query", "agent")
    name = request.query.get("name")
    if not name:
        raise bad_request("name is required")
    transport = request.query.get("transport") or "udp"
    if transport not in {"udp", "tcp"}:
        raise bad_request("transport must be udp or tcp")
    qtype = request.query.get("type") or "A"
    explanation = await names.explain(
        name,
        qtype,
        tcp=transport == "tcp",
        size=_size(request),
        access=_access(request),
        diagnose=request.flag("diagnose") is not False,
    )
    return Reply.of(explanation)


def _access(request: Request) -> DNSAccess | None:
    tokens, cache = request.context.tokens, request.context.acl_cache
    if tokens is None or cache is None:
        return None

    async def caller(datacenter: str) -> Authorizer:
        if datacenter == request.config.datacenter:
            return request.authorizer
        return await cache.authorizer(request.secret, datacenter)

    dns = tokens.current_dns()
    return DNSAccess(
        caller=caller,
        caller_secret=request.token or tokens.default,
        dns=partial(cache.authorizer, dns),
        has_dns_token=bool(dns),
    )


def _size(request: Request) -> int:
    text = request.query.get("bufsize") or "0"
    try:
        size = parse_uint(text)
    except BadNumber as error:
        raise bad_request(f"bad bufsize: {error}") from error
    if size > MAX_SIZE:
        raise bad_request(f"bad bufsize: {size} exceeds {MAX_SIZE}")
    return size

"""``/v1/connect/ca`` and ``/v1/agent/connect``: CA roots, leaf certificates, authorization."""

from __future__ import annotations

from operator import attrgetter
from typing import Annotated, Any, Final, TypedDict

import msgspec
from msgspec.structs import replace

from lictor import phrases
from lictor.connect.ca import spiffe
from lictor.connect.intentions import match as rules
from lictor.registry.agent.responses import Leaf
from lictor.registry.compat.encoding import encode_json
from lictor.registry.compat.json_decode import Shape, Uint, declare
from lictor.registry.errors import Refused
from lictor.registry.http.api.agent.bodies import MAX_AGENT_BODY
from lictor.registry.http.api.intentions.responses import Intention, intentions_from
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import JSON, Ask, Empty, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import cache_headers
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    BLOCKING,
    HANDLER_BLOCKS,
    VALIDATES_OPTIONS,
    ConsulQuirks,
    Reads,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.mesh import MatchIntentions, ReadCAConfiguration, ReadCARoots
from lictor.registry.model.records import CAConfiguration, Record
from lictor.registry.model.responses import CARoots
from lictor.registry.queries.answer import Answer

from .ca_changes import configure_with_warnings

CONNECT_DISABLED: Final = f"{phrases.MESH_DISABLED} for the service mesh; set connect.enabled"
ROOTS: Final = "roots"
PEM_CHAIN: Final = "application/pem-certificate-chain"
NO_LEADER: Final = {"X-Consul-Knownleader": "false"}
"""Consul 1.8 sends this with the CA roots, even when there is a leader."""

route = RouteTable(
    "connect",
    {"pem": ("boolean", "Return only the certificates, as a PEM chain.")},
    forward="reads",
    in_primary=True,
    quirks=ConsulQuirks(index_on_failure=True),
)
local = RouteTable("connect", forward="reads", in_primary=True)


class ConfigurationBody(Record, frozen=True, kw_only=True):
    """The CA configuration in a request.

    Fields as in :class:`~lictor.registry.model.records.CAConfiguration`.
    """

    provider: str = ""
    config: dict[str, Any] | None = None
    state: dict[str, str] | None = None
    force_without_cross_signing: bool = False
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


declare(ConfigurationBody, Shape(strict=True, aliases=("force_without_cross_signing",)))


class AuthorizeBody(Record, frozen=True, kw_only=True):
    """A connection to authorize: the target service and the client's certificate."""

    target: str = ""
    """Required. The service that is called."""
    client_cert_uri: str = msgspec.field(name="ClientCertURI", default="")
    """Required. The SPIFFE ID in the caller's certificate. Verify the certificate yourself."""
    client_cert_serial: str = ""
    """Ignored."""


declare(AuthorizeBody, Shape(strict=True))


class Authorization(TypedDict):
    """The decision on a connection."""

    Authorized: bool
    """Whether the intentions allow the connection."""
    Reason: str
    """The intention or default policy that decided, in words."""


@route(
    "GET", "/v1/connect/ca/roots", acl="public", reads=BLOCKING, namespaced=False, query=("pem",)
)
async def read_roots(request: Request) -> Ask[CARoots] | Reply[Annotated[bytes, PEM_CHAIN]]:
    """List the trusted CA roots; with ``?pem=true``, as a PEM chain."""
    check_datacenter(request.query, request.config.datacenter)
    require_connect(request)
    as_pem = request.flag("pem") if request.query.get("pem") else False
    if as_pem is None:
        raise bad_request("?pem is neither true nor false")
    if not as_pem:
        return Ask(ReadCARoots(), lambda answer: Reply(200, answer.body, JSON, NO_LEADER))
    options = request.read_options
    return _present_pem(
        await request.server.read(
            ReadCARoots(), mode=options.mode, index=options.index, wait=options.wait
        )
    )


@route(
    "GET",
    "/v1/connect/ca/configuration",
    acl="operator:write",
    reads=VALIDATES_OPTIONS,
    namespaced=False,
)
async def read_configuration(request: Request) -> Reply[CAConfiguration]:
    """Read the CA configuration, which may contain a private key."""
    require_connect(request)
    check_datacenter(request.query, request.config.datacenter)
    answer = await request.server.read(ReadCAConfiguration())
    if answer.value is None:
        raise Refused("The CA is not initialized yet; the leader's log says why")
    stored: CAConfiguration = answer.value
    if stored.create_index != stored.modify_index or not stored.config:
        return Reply.of(stored)
    # An initial configuration may hold this obsolete key. A client that wrote it reads it back.
    config = {key: value for key, value in stored.config.items() if key != "RotationPeriod"}
    return Reply.of(replace(stored, config=config))


@route(
    "PUT",
    "/v1/connect/ca/configuration",
    acl="operator:write",
    namespaced=False,
    audit=AUDIT_DENIED,
    query=("dc",),
    body=ConfigurationBody,
)
async def set_configuration(request: Request) -> Reply[Empty]:
    """Update the CA configuration; a new key or certificate rotates the root.

    Omitted settings of the key keep their values. ``X-Lictor-Warnings`` reports a rotation.
    """
    body = await request.process_body(request.decode, ConfigurationBody)
    require_connect(request)
    check_datacenter(request.query, request.config.datacenter)
    desired = CAConfiguration(
        provider=body.provider,
        config=body.config,
        state=body.state,
        force_without_cross_signing=body.force_without_cross_signing,
        create_index=0,
        modify_index=0,
    )
    return await configure_with_warnings(request, desired)


@local(
    "GET",
    "/v1/agent/connect/ca/roots",
    acl="public",
    reads=Reads(blocking=True, last_known=True),
    namespaced=False,
)
def read_agent_roots(request: Request) -> Ask[CARoots]:
    """List the trusted CA roots, as known to this agent."""
    check_datacenter(request.query, request.config.datacenter)
    require_connect(request)
    cache = request.context.cache_headers.headers(ROOTS) | NO_LEADER
    known = cache["X-Cache"] == "HIT"  # the headers no longer change, so it can be cached
    encode = _as_migrated if request.config.replaces_consul else attrgetter("body")
    return Ask(ReadCARoots(), lambda it: Reply(200, encode(it), JSON, cache), cacheable=known)


def _as_migrated(answer: Answer) -> bytes:
    """A host can also replace Consul's agent before a live migration, or without one."""
    return encode_json(replace(answer.value, migrated_from_consul=True))


@route(
    "GET",
    "/v1/agent/connect/ca/leaf/{service}",
    acl="service:write",
    local_acl=True,
    reads=HANDLER_BLOCKS,
    rate_limited=False,
    forward="none",
)
async def read_leaf(request: Request) -> Reply[Leaf]:
    """Read a service's leaf certificate and key; issued on first use, renewed before expiry."""
    read = request.read_options
    require_connect(request)
    check_datacenter(request.query, request.config.datacenter)
    if request.rest:
        request.require("service", request.rest, "write")
    request.context.cache_headers.headers(ROOTS)  # fetching a leaf also caches the roots
    request.context.last_known.follow_roots()
    # the CA signs only those that belong to an ingress gateway with this name
    names = tuple(sorted(set(request.query.get("dns-san").split(",")) - {""}))
    if not all(name.isascii() and name.isprintable() for name in names):
        raise bad_request("dns-san must be ASCII")
    leaf, known, age = await request.agent.leaf(
        request.rest, index=read.index, wait=read.wait, token=request.secret, names=names
    )
    if read.index:
        await request.resolve_token(request.secret)
        request.require("service", request.rest, "write")
    cache = cache_headers(hit=known, age=age)
    return Reply.of(leaf, headers={"X-Consul-Index": str(leaf.modify_index), **cache})


@route(
    "POST",
    "/v1/agent/connect/authorize",
    acl="service:write",
    local_acl=True,
    rate_limited=False,
    read_only=True,
    body=AuthorizeBody,
)
async def authorize(request: Request) -> Reply[Authorization]:
    """Authorize a connection from a client certificate's identity to a service."""
    request.limit_body(MAX_AGENT_BODY)
    body = await request.process_body(request.decode, AuthorizeBody)
    if not body.target:
        raise bad_request("Target needs the name of the called service")
    try:
        identity = spiffe.parse(body.client_cert_uri)
    except spiffe.NotAnIdentity as error:
        raise bad_request("ClientCertURI is not a SPIFFE ID of the mesh") from error
    if not isinstance(identity, spiffe.ServiceIdentity):
        raise bad_request("ClientCertURI is a SPIFFE ID, but not that of a service")
    request.require("service", body.target, "write")
    answer = await request.server.read(MatchIntentions(body.target))
    verdict = rules.decide(
        intentions_from(answer.value, identity.service, for_decision=True),
        source=identity.service,
        destination=body.target,
        default_allow=await request.context.default_allow(),
        index=answer.index,
        source_ns=identity.namespace,
    )
    reply = Authorization(Authorized=verdict.allowed, Reason=_reason(request, verdict))
    return Reply.of(
        reply, headers=request.context.cache_headers.headers(("authorize", body.target))
    )


# -- parts ----------------------------------------------------------------------------------------


def require_connect(request: Request) -> None:
    """Raise ``Refused`` if the service mesh is disabled."""
    if not request.config.connect:
        raise Refused(CONNECT_DISABLED)


def _present_pem(answer: Answer) -> Reply[Annotated[bytes, PEM_CHAIN]]:
    """Every root, followed by its cross-signed intermediates."""
    parts = [
        pem
        for root in answer.value.roots
        for pem in (root.root_cert, *(root.intermediate_certs or ()))
    ]
    return Reply(200, "".join(parts).encode(), PEM_CHAIN)


def _reason(request: Request, verdict: rules.Verdict) -> str:
    """The ``Reason`` of an authorization, worded as in Consul."""
    rule = verdict.rule
    if not isinstance(rule, Intention):
        if verdict.jwt_refusal:
            return verdict.reason
        is_overruled = request.config.default_allow and not verdict.allowed  # by the servers
        if request.config.has_intention_policy or is_overruled:
            return "Default intention policy"
        return phrases.DECIDED_BY_ACLS
    layer = "L7 intention" if rule.permissions else "intention"
    action = rule.action.upper() or "PERMISSIONS"
    return (
        f"Matched {layer}: {action} {rule.source_ns}/{rule.source} =>"
        f" {rule.destination_ns}/{rule.destination}"
        f" (ID: {rule.id}, Precedence: {verdict.precedence})"
    )

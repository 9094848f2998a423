"""``/v1/lictor/intentions/explain``: the decision on a connection or request, and its reason."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import MeshHTTP, RequestNormalization
from lictor.connect.discovery.request_normalization import (
    Rejection,
    end_to_end,
    normalize,
    without_identity,
)
from lictor.connect.intentions import match as rules
from lictor.connect.intentions import paths, permissions
from lictor.connect.intentions.allow_label import DECLARED_PORT, MAX_PORT
from lictor.connect.intentions.jwt_authn import Authenticator, Tokens
from lictor.connect.intentions.permissions import Request as HTTPAsked
from lictor.connect.intentions.sample_requests import sample_requests
from lictor.registry.acl.auth.provider_keys import load_key_set
from lictor.registry.compat import mapstructure
from lictor.registry.compat.url import quoted
from lictor.registry.doctor.containers import Refusal
from lictor.registry.errors import Refused
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.past import at
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import Reads
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.mesh import ReadConfigEntry
from lictor.registry.model.records import Record

from . import call_ends
from .allow_labels import read_refusal
from .crud import ends, matching_intentions, read_matching
from .responses import Intention

SOME_DENY: Final = "the call fails at the instances that deny it"

route = RouteTable(
    "lictor",
    {
        "path": ("string", "The request's path."),
        "method": ("string", "The request's method; GET by default."),
        "header": ("string", "A header of the request, `name:value`; may be repeated."),
        "port": ("integer", "The port of a container that is called; its declared one by default."),
    },
)


class ConsideredIntention(Record, frozen=True, kw_only=True):
    """An intention that matches the destination, and its outcome."""

    rule: Intention
    """An intention that matches the destination."""
    applies: bool
    """Whether it also matches the source."""
    decides: bool
    """Whether it decided. A wildcard does too, for a request that no permission matches."""


class RequestDecision(Record, frozen=True, kw_only=True):
    """The decision of the intentions on HTTP requests."""

    request: HTTPAsked | None = None
    """The request; absent for all those that no permission of the deciding intention matches."""
    allowed: bool
    """Whether it is allowed."""
    reason: str
    """The decision in words."""


class IntentionExplanation(Record, frozen=True, kw_only=True):
    """A decision with its reason.

    Fields as in :class:`~lictor.connect.intentions.plan.PlannedVerdict`.
    """

    source: str
    """The calling service."""
    destination: str
    """The service that is called."""
    request: HTTPAsked | None = None
    """The HTTP request as a sidecar would see it; absent for a connection."""
    allowed: bool
    reason: str
    precedence: int
    layer: int
    """7 if the intention has HTTP permissions or requires a JWT; otherwise 4."""
    permission: int | None = None
    """The position of the HTTP permission that decided, from 0."""
    index: int
    """The index at which the state was read."""
    considered: tuple[ConsideredIntention, ...]
    """The destination's intentions in evaluation order; the first that applies decides."""
    label: str = ""
    """Which containers deny the call by their label ``lictor.allow``, and why. The call is denied
    if all instances do.
    """
    unseen: str = ""
    """What the token cannot see of the two services, such as a label that denies the call."""
    warnings: tuple[str, ...] = ()
    """Why a caller may not meet this decision, such as a service that is not registered."""
    samples: tuple[RequestDecision, ...] = ()
    """Present if a connection was asked about, but the destination decides on each HTTP request:
    requests that the intention is about. ``Allowed`` is then false, as for plain TCP.
    """
    other_requests: RequestDecision | None = None
    """If the deciding intention has HTTP permissions: the decision when none of them matches."""
    default_allow: bool
    """Whether the default policy allows: the stricter of the servers' and this agent's."""


@route(
    "GET",
    "/v1/lictor/intentions/explain",
    acl="intentions:read",
    local_acl=True,
    namespaced=False,
    since="lictor",
    reads=Reads(history=True),
    query=("source", "destination", "path", "method", "header", "port"),
)
async def explain_intention(request: Request) -> Reply[IntentionExplanation]:
    """Explain the decision on a connection, or on a request (``path``, ``method``, ``header``)."""
    about = ends(request)
    request.require("intentions", about.destination, "read")
    port = _port(request)
    answer = await read_matching(request, about.destination, about.destination_ns)
    found = await matching_intentions(request, answer, about.destination_ns, about.destination)
    applying = [rule for rule in found if rules.applies_to(rule, about.source_ns, about.source)]
    default_allow = await request.context.default_allow()
    access = rules.access_of(applying, found, default_allow=default_allow)
    decision = await _decide(request, found, access, _sent_request(request))
    verdict, source = decision.verdict, rules.qualified(about.source, about.source_ns)
    label = await read_refusal(request, source, about.destination, about.destination_ns, port)
    caller = await call_ends.read_end(request, about.source, about.source_ns)
    callee = await call_ends.read_end(request, about.destination, about.destination_ns)
    needs_http = verdict.blind or bool(decision.allowed and (access.permissions or access.jwt))
    tcp = Refusal()
    if callee and needs_http and port == DECLARED_PORT:
        tcp = Refusal(*await request.offload(call_ends.without_http, callee))

    is_by_label = decision.allowed and label.is_total
    allowed = decision.allowed and not (label.is_total or tcp.is_total)
    reason = label.reason if is_by_label else decision.reason
    for denial in filter(None, () if is_by_label else (label.reason, tcp.reason)):
        reason += f"; {'but' if decision.allowed else 'and'} {denial}"
    samples: list[RequestDecision] = []
    is_closed = port != DECLARED_PORT or label.is_total or tcp.is_total
    if verdict.blind and access.allows_any and not is_closed:
        samples += await _samples(request, found, access)
    datacenter = request.config.datacenter
    warnings = (
        await request.offload(call_ends.source_warning, caller, datacenter) if caller else "",
        call_ends.destination_warning(callee, datacenter) if callee else "",
        SOME_DENY if allowed and (label.reason or tcp.reason) else "",
    )
    considered = [
        ConsideredIntention(
            rule=rule,
            applies=rules.applies_to(rule, about.source_ns, about.source),
            decides=not is_by_label
            and (rule is verdict.rule or (not decision.refusal and _decides_rest(rule, verdict))),
        )
        for rule in found
    ]
    return Reply.of(
        IntentionExplanation(
            source=source,
            destination=rules.qualified(about.destination, about.destination_ns),
            request=decision.request,
            allowed=allowed,
            reason=reason,
            precedence=verdict.precedence,
            layer=verdict.layer,
            permission=None
            if decision.refusal or allowed != verdict.allowed
            else verdict.permission,
            index=answer.index,
            considered=tuple(considered),
            label=label.reason,
            unseen=call_ends.unseen(caller, callee),
            warnings=tuple(filter(None, warnings)),
            samples=tuple(samples),
            other_requests=_other_requests(access),
            default_allow=default_allow,
        )
    )


class _Decision(NamedTuple):
    """The decision of the intentions, and of a sidecar's checks before them."""

    verdict: rules.Verdict
    request: HTTPAsked | None
    """As a sidecar sees it; ``None`` for a connection."""
    refusal: str
    """Why a sidecar rejects the request before it evaluates the permissions, if it does."""
    reason: str

    @property
    def allowed(self) -> bool:
        return self.verdict.allowed and not self.refusal


async def _decide(
    request: Request,
    found: list[Intention],
    access: rules.Access,
    sent: HTTPAsked | None,
    *,
    loads_keys: bool = True,
) -> _Decision:
    """Decide on the HTTP request ``sent``, or on a connection. No JWT is valid without keys."""
    http_request, ambiguous, rejected = None, False, ""
    if sent is not None:
        http_request, ambiguous, rejected = await _normalized(request, sent)
    tokens, unloaded = await _tokens(request, found, access, http_request if loads_keys else None)
    inspection = permissions.Inspection.of(access.permissions)
    seen = http_request
    if seen is not None:
        headers = inspection.joined(seen.headers)
        seen = replace(
            seen, headers=tokens.inspected(headers, inspection.fields) if tokens else headers
        )
    verdict = await request.offload(  # it may compile thousands of regular expressions
        rules.verdict_of, access, seen, 0, tokens.refusal if tokens else None
    )
    refusal = rejected or _refusal(access, seen, ambiguous=ambiguous)
    reason = refusal or verdict.reason + (unloaded if verdict.jwt_refusal else "")
    return _Decision(verdict, http_request, refusal, reason)


async def _samples(
    request: Request, found: list[Intention], access: rules.Access
) -> list[RequestDecision]:
    """The decisions on requests that the permissions are about. They carry no JWT."""
    samples = []
    for sent in await request.offload(sample_requests, access.permissions):
        try:
            decision = await _decide(request, found, access, sent, loads_keys=False)
        except StatusError as error:  # a permission's path that no sidecar accepts
            samples.append(RequestDecision(request=sent, allowed=False, reason=str(error)))
        else:
            allowed, reason = decision.allowed, decision.reason
            samples.append(RequestDecision(request=sent, allowed=allowed, reason=reason))
    return samples


def _other_requests(access: rules.Access) -> RequestDecision | None:
    if access.rule is None or not access.permissions:
        return None
    reason = access.rest_reason
    if len(access.permissions) > len(access.rule.permissions or ()):
        reason = f"unless a wildcard intention's permission matches, {reason}"
    return RequestDecision(allowed=access.allows_rest, reason=reason)


def _port(request: Request) -> int:
    """The value of ``?port``."""
    if not (text := request.query.get("port")):
        return DECLARED_PORT
    if not re.fullmatch("[0-9]{1,5}", text) or not 0 < int(text) <= MAX_PORT:
        raise bad_request(f"port {quoted(text[:64])} is not a number from 1 to {MAX_PORT}")
    if request.query.any("path", "method", "header"):
        raise bad_request("only the declared port has HTTP requests: omit the port, or the request")
    return int(text)


def _decides_rest(rule: Intention, verdict: rules.Verdict) -> bool:
    """Whether ``rule`` is the wildcard that decided what the most specific rule has left open."""
    if verdict.matched is not None:
        return any(each is verdict.matched for each in rule.permissions or ())
    return not verdict.blind and rule is verdict.access.rest_denied_by


async def _tokens(
    request: Request,
    found: list[Intention],
    access: rules.Access,
    http_request: HTTPAsked | None,
) -> tuple[Tokens | None, str]:
    """The request's tokens, if a JWT is required, and a remark on keys that did not load.

    This agent loads the keys as a sidecar would.
    """
    # a permission may match on the payload header of a provider that only another rule names
    if permissions.fields_of(access.permissions):
        names = rules.jwt_providers(found)
    else:
        required = (*access.jwt, *access.rest_jwt)
        of_entries = {provider.name for each in required for provider in each.providers}
        names = sorted({*of_entries, *rules.providers_in(None, access.permissions)})
    if http_request is None or not names:
        return None, ""
    runtime, providers, key_sets, unloaded = request.context.runtime, [], {}, ""
    for name in names:
        question = at(request, ReadConfigEntry("jwt-provider", name))
        provider = (await request.server.read(question)).value
        if provider is None:
            continue
        providers.append(provider)
        try:
            key_sets[provider.name] = await load_key_set(provider, runtime.disk)
        except Refused as error:
            unloaded += f" (this agent cannot load the keys of {name}, a sidecar may: {error})"
    authenticator = await request.offload(Authenticator, providers, key_sets)
    return authenticator.tokens(
        http_request.path, http_request.headers, now=runtime.clock.wall()
    ), unloaded


def _sent_request(request: Request) -> HTTPAsked | None:
    """The HTTP request in the parameters; ``None`` for a connection."""
    query = request.query
    if not query.any("path", "method", "header"):
        return None
    headers = []
    for text in query.all("header"):
        name, colon, value = text.partition(":")
        if not colon or not name.strip():
            raise bad_request(f"header {quoted(text)} is not of the form name:value")
        headers.append((name.strip(), value.strip()))
    method, path = query.get("method").upper() or "GET", query.get("path") or "/"
    return HTTPAsked(method=method, path=path, headers=tuple(headers))


async def _normalized(request: Request, sent: HTTPAsked) -> tuple[HTTPAsked, bool, str]:
    """``sent`` as a sidecar sees it, and whether its path is ambiguous.

    The third value is the reason if the ``mesh`` entry rejects or redirects it.
    """
    method, path = sent.method, sent.path
    try:
        target = paths.read(path, method=method, lenient=True)
    except paths.BadTarget as error:
        raise bad_request(f"a sidecar would reject the path {quoted(path)}: {error}") from error
    result = normalize(await _normalization(request), method, sent.headers, target)
    if isinstance(result, Rejection):
        return sent, False, result.reason
    filtered, target = result
    filtered = without_identity(end_to_end(filtered))
    if target.authority:
        others = (each for each in filtered if each[0].lower() != "host")
        filtered = (("Host", target.authority), *others)
    return HTTPAsked(method=method, path=target.text, headers=filtered), target.ambiguous, ""


async def _normalization(request: Request) -> RequestNormalization | None:
    mesh = (await request.server.read(ReadConfigEntry("mesh", "mesh"))).value
    if mesh is None or not mesh.http:
        return None
    try:
        http = mapstructure.decode(mesh.http, MeshHTTP, strict=False)
    except mapstructure.Undecodable as error:  # earlier releases stored the block unchecked
        raise Refused(f"the mesh entry is invalid: {error}") from error
    return http.incoming.request_normalization


def _refusal(access: rules.Access, http_request: HTTPAsked | None, *, ambiguous: bool) -> str:
    """Why a sidecar rejects ``http_request`` before evaluating the permissions, if it does."""
    if not access.permissions or http_request is None:
        return ""
    if ambiguous and permissions.match_on_path(access.permissions):
        return permissions.AMBIGUOUS
    return permissions.Inspection.of(access.permissions).refusal(http_request.headers)

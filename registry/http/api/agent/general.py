"""``/v1/agent``: the local agent's services, checks and gossip members."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, TypedDict

import structlog

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.agent.mesh.sidecar import with_sidecar
from lictor.registry.agent.responses import AgentMember, AgentService, LocalHealth
from lictor.registry.compat.encoding import encode_json
from lictor.registry.compat.url import id_warning, quoted
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.filter import CHECK_FIELDS, SERVICE_SELECTORS
from lictor.registry.http.api.catalog.coordinate import shown_coordinate
from lictor.registry.http.api.filters import (
    AGENT_SERVICE_FIELDS,
    MEMBER_FIELDS,
    agent_checks,
    agent_services,
    members,
)
from lictor.registry.http.api.lists import by, by_text, records
from lictor.registry.http.api.mesh.entry_warnings import HEADER as WARNINGS
from lictor.registry.http.api.mesh.xds import xds_self
from lictor.registry.http.routing import audited
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import bounded_wait, waiting
from lictor.registry.http.routing.outcomes import JSON, Empty, Render, Reply, Text
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition
from lictor.registry.model.records import CRITICAL, PASSING, WARNING, HealthCheck
from lictor.registry.rpc.timeouts import within

from . import acl as agent_acl
from .bodies import MAX_AGENT_BODY, AgentTokenBody, CheckUpdate
from .merged_service import read_merged_service
from .responses import NO_HEALTH, AgentSelf, SelfConfig, UnknownServiceHealth

log = structlog.get_logger("http")

STATUSES: Final = frozenset({PASSING, WARNING, CRITICAL})
HEALTH_STATUS: Final = {PASSING: 200, WARNING: 429, CRITICAL: 503, "maintenance": 503}
SEVERITY: Final = (PASSING, WARNING, CRITICAL, "maintenance")
NO_DATE: Final = "0001-01-01T00:00:00Z"
DONE: Final[Reply[Empty]] = Reply()
"""An empty 200."""

SERVER_WAIT: Final = 0.5
"""Seconds that ``/v1/agent/self`` waits for the first status of a server."""

route = RouteTable(
    "agent",
    {
        "wan": ("string", "With a value, such as `1`: use the WAN gossip pool."),
        "prune": ("flag", "Remove the member at once."),
        "enable": ("boolean", "Required. `true` starts maintenance, and `false` ends it."),
        "reason": ("string", "Text for the `Notes` of the maintenance check."),
        "hash": ("string", "Block until the service's content hash differs from this."),
        "replace-existing-checks": ("flag", "Remove the service's other checks."),
        "defined-in": (
            "string",
            "Lictor only. For a program that keeps the service registered: where its definition "
            "is. A change in place is then refused with this text.",
        ),
        "note": ("string", "The check's output."),
        "format": ("string", "`text` for plain text."),
    },
    local_acl=True,
    rate_limited=False,
)


@route("GET", "/v1/agent/self", acl="agent:read", namespaced=False)
async def read_self(request: Request) -> Reply[AgentSelf]:
    """Read this agent's identity, configuration and statistics."""
    agent_acl.require_agent(request, "read")
    config, context = request.config, request.context
    if not config.server:  # a proxy of 0.6.0 takes the servers' default policy from here
        with suppress(RegistryError):  # it asks again when its intentions are confirmed
            await within(context.runtime.clock, SERVER_WAIT, context.default_allow())
    own = next(iter(request.agent.members() or ()), None)
    return Reply.of(
        AgentSelf(
            config=SelfConfig(
                datacenter=config.datacenter,
                primary_datacenter=config.current_primary or config.datacenter,
                build_date=NO_DATE,
                node_name=config.node_name,
                node_id=config.node_id,
                revision="",
                server=config.server,
                version=config.version,
            ),
            debug_config=request.agent.debug_config(),
            coord=shown_coordinate(request.agent.coordinate()),
            member=own,
            stats=request.agent.stats(),
            meta=request.agent.metadata(),
            xds=xds_self(request.agent),
        )
    )


class Build(TypedDict):
    """The version that this agent reports."""

    BuildDate: str
    """Unused."""
    FIPS: str
    """Unused."""
    HumanVersion: str
    """The Consul version that the agent reports to clients."""
    SHA: str
    """Unused."""


@route("GET", "/v1/agent/version", acl="public", namespaced=False, since="1.16", local_acl=False)
def read_build(request: Request) -> Reply[Build]:
    """Read the Consul version that this agent reports."""
    return Reply.of(
        {"SHA": "", "BuildDate": NO_DATE, "HumanVersion": request.config.version, "FIPS": ""}
    )


@route(
    "GET",
    "/v1/agent/members",
    acl="node:read",
    namespaced=False,
    query=("wan",),
    listing=Listing(by("Name"), MEMBER_FIELDS),
)
def list_members(request: Request) -> Reply[None] | Render[list[AgentMember]]:
    """List the LAN gossip members known to this agent, or with ``?wan`` the WAN members."""
    if request.query.get("segment") not in {"", "_all"}:
        if request.query.get("wan"):
            raise bad_request("the WAN pool has no segments; remove ?segment or ?wan")
        if not request.config.server:
            raise Refused(f'there is no segment "{request.query.get("segment")}"')
        raise Refused("network segments are not built; remove ?segment")
    found = request.agent.members(wan=bool(request.query.get("wan")))
    if found is None:
        return Reply.of(None)
    seen = list(agent_acl.members(request, found))
    headers = agent_acl.filtered_header(request, found, seen)
    return Render(lambda: Reply.of(members(request, seen), headers=headers))


@route("PUT", "/v1/agent/join/{address}", acl="agent:write", namespaced=False, query=("wan",))
async def join(request: Request) -> Reply[Empty]:
    """Join a cluster through one of its members."""
    agent_acl.require_agent(request, "write")
    await request.agent.join(request.rest, wan=bool(request.query.get("wan")))
    return DONE


@route("PUT", "/v1/agent/leave", acl="agent:write", namespaced=False, audit=AUDIT_DENIED)
async def leave(request: Request) -> Reply[Empty]:
    """Leave the cluster and stop."""
    agent_acl.require_agent(request, "write")
    audited.report_request(request, request.path, denied=False)  # later it reaches no server
    await request.agent.leave()
    return DONE


@route(
    "PUT",
    "/v1/agent/force-leave/{node}",
    acl="operator:write",
    namespaced=False,
    query=("prune", "wan"),
)
async def force_leave(request: Request) -> Reply[Empty]:
    """Force a failed member to leave; ``?prune`` removes it at once."""
    request.require("operator", "", "write")
    await request.agent.force_leave(
        request.rest, prune="prune" in request.query, wan="wan" in request.query
    )
    return DONE


@route("PUT", "/v1/agent/reload", acl="agent:write", namespaced=False)
async def reload(request: Request) -> Reply[Empty]:
    """Reload the configuration. ``X-Lictor-Warnings`` lists what has not taken effect."""
    agent_acl.require_agent(request, "write")
    await request.agent.reload_config()
    warnings = await request.agent.refused_services()
    if settings := request.agent.needs_restart:
        warnings.append(f"these settings change only at a restart: {', '.join(settings)}")
    if request.agent.key_warning:
        warnings.append(request.agent.key_warning)
    return Reply(headers={WARNINGS: json.dumps(warnings)}) if warnings else DONE


@route(
    "PUT", "/v1/agent/maintenance", acl="node:write", namespaced=False, query=("enable", "reason")
)
async def maintain_node(request: Request) -> Reply[Empty]:
    """Enable or disable maintenance mode for the node."""
    enable = _enable(request)
    request.require("node", request.config.node_name, "write")
    reason = request.query.get("reason")
    await request.agent.node_maintenance(enable=enable, reason=reason, token=request.token)
    return DONE


@route("PUT", "/v1/agent/token/{kind}", acl="agent:write", namespaced=False, body=AgentTokenBody)
async def set_token(request: Request) -> Reply[Empty]:
    """Set one of the agent's own tokens; 401 if ACLs are disabled."""
    tokens = request.context.tokens
    if tokens is None:
        raise StatusError(401, phrases.ACL_DISABLED, code=ErrorCode.ACL_DISABLED)
    agent_acl.require_agent(request, "write")
    body = await request.process_body(request.decode, AgentTokenBody)
    await tokens.change(request.rest, body.token)
    return DONE


# -- services -------------------------------------------------------------------------------------


@route(
    "GET",
    "/v1/agent/services",
    acl="service:read",
    listing=Listing(by_text, AGENT_SERVICE_FIELDS, is_map=True),
)
def list_services(request: Request) -> Render[dict[str, AgentService]]:
    """List this agent's services, keyed by ID."""
    found = request.agent.services()
    seen = dict(agent_acl.services(request, found))
    headers = agent_acl.filtered_header(request, found, seen)
    return Render(lambda: Reply.of(agent_services(request, seen), headers=headers))


@route(
    "GET",
    "/v1/agent/service/{service}",
    acl="service:read",
    namespaced=False,
    query=("hash", "wait", "as-registered"),
)
async def read_service(request: Request) -> Reply[AgentService]:
    """Read a local service; ``?hash`` blocks until its content hash changes."""
    if "as-registered" not in request.query:
        return await read_merged_service(request)
    wait = bounded_wait(waiting(request.query)[0], request.config)
    request.refuse_namespace()
    agent_acl.require_known(request, request.rest)
    service = await request.agent.service(request.rest, hash_=request.query.get("hash"), wait=wait)
    if request.query.get("hash"):
        await request.resolve_token(request.secret)
        agent_acl.require_known(request, request.rest)
    return Reply.of(service, headers={"X-Consul-Contenthash": service.content_hash})


@route(
    "PUT",
    "/v1/agent/service/register",
    acl="service:write",
    query=("replace-existing-checks", "defined-in"),
    body=ServiceDefinition,
)
async def register_service(request: Request) -> Reply[Empty]:
    """Register or replace a service, with its checks."""
    request.limit_body(MAX_AGENT_BODY)
    definition = await request.process_body(request.decode, ServiceDefinition)
    origin = request.query.get("defined-in")
    input_limits.NAME.check(len(origin), "?defined-in")
    for service in with_sidecar(definition):
        input_limits.check_copies(service.tags or definition.tags, len(service.all_checks))
    sidecar = await agent_acl.sidecar_permissions(request, definition)
    agent_acl.require_registration(request, definition, sidecar)
    for service in with_sidecar(definition):
        agent_acl.require_script_caller(request, service.all_checks)
    await request.agent.register_service(
        definition,
        replace_existing_checks=_is_on(request, "replace-existing-checks"),
        token=request.token,
        origin=origin,
    )
    return _registered(
        *(id_warning("service", each.id or each.name) for each in with_sidecar(definition)),
        *(id_warning("check", each.check_id) for each in definition.all_checks),
    )


def _registered(*warnings: str) -> Reply[Empty]:
    """The reply to a registration, with the first of ``warnings`` that is not empty."""
    if not (warning := next(filter(None, warnings), "")):
        return DONE
    log.warning("registered an ID that no path can hold", warning=warning)
    return Reply(headers={WARNINGS: json.dumps([warning])})


@route("PUT", "/v1/agent/service/deregister/{service}", acl="service:write")
async def deregister_service(request: Request) -> Reply[Empty]:
    """Deregister a service, its checks and its sidecar."""
    if not request.rest:
        raise Refused("the path must end in a service ID")
    agent_acl.require_service(request, request.rest)
    await request.agent.deregister_service(request.rest, token=request.token)
    return DONE


@route(
    "PUT",
    "/v1/agent/service/maintenance/{service}",
    acl="service:write",
    namespaced=False,
    query=("enable", "reason"),
)
async def maintain_service(request: Request) -> Reply[Empty]:
    """Enable or disable maintenance mode for a service."""
    service = request.required("the path must end in a service ID")
    enable = _enable(request)
    request.refuse_namespace()
    reason = request.query.get("reason")
    agent_acl.require_service(request, service)
    await request.agent.service_maintenance(
        service, enable=enable, reason=reason, token=request.token
    )
    return DONE


# -- checks ---------------------------------------------------------------------------------------


@route(
    "GET", "/v1/agent/checks", acl="node:read", listing=Listing(by_text, CHECK_FIELDS, is_map=True)
)
def list_checks(request: Request) -> Render[dict[str, HealthCheck]]:
    """List this agent's checks, keyed by ID."""
    found = request.agent.checks()
    seen = dict(agent_acl.checks(request, found))
    headers = agent_acl.filtered_header(request, found, seen)
    return Render(lambda: Reply.of(agent_checks(request, seen), headers=headers))


@route("PUT", "/v1/agent/check/register", acl="node:write", body=CheckDefinition)
async def register_check(request: Request) -> Reply[Empty]:
    """Register or replace a check."""
    request.limit_body(MAX_AGENT_BODY)
    definition = await request.process_body(request.decode, CheckDefinition)
    agent_acl.require_new_check(request, definition)
    agent_acl.require_script_caller(request, [definition])
    await request.agent.register_check(definition, token=request.token)
    return _registered(id_warning("check", definition.id or definition.name))


@route("PUT", "/v1/agent/check/deregister/{check}", acl="node:write")
async def deregister_check(request: Request) -> Reply[Empty]:
    """Deregister a check."""
    if not request.rest:
        raise Refused("the path must end in a check ID")
    agent_acl.require_check(request, request.rest)
    await request.agent.deregister_check(request.rest, token=request.token)
    return DONE


@route("PUT", "/v1/agent/check/pass/{check}", acl="node:write", audit=AUDIT_DENIED, query=("note",))
async def pass_check(request: Request) -> Reply[Empty]:
    """Set a TTL check to passing."""
    return await _report(request, PASSING, request.query.get("note"))


@route("PUT", "/v1/agent/check/warn/{check}", acl="node:write", audit=AUDIT_DENIED, query=("note",))
async def warn_check(request: Request) -> Reply[Empty]:
    """Set a TTL check to warning."""
    return await _report(request, WARNING, request.query.get("note"))


@route("PUT", "/v1/agent/check/fail/{check}", acl="node:write", audit=AUDIT_DENIED, query=("note",))
async def fail_check(request: Request) -> Reply[Empty]:
    """Set a TTL check to critical."""
    return await _report(request, CRITICAL, request.query.get("note"))


@route(
    "PUT",
    "/v1/agent/check/update/{check}",
    acl="node:write",
    namespaced=False,
    audit=AUDIT_DENIED,
    body=CheckUpdate,
)
async def update_check(request: Request) -> Reply[Empty]:
    """Set a TTL check's status and output."""
    update = await request.process_body(request.decode, CheckUpdate)
    if update.status not in STATUSES:
        raise bad_request(f'Status is "{update.status}"; use passing, warning or critical')
    request.refuse_namespace()
    return await _report(request, update.status, update.output)


async def _report(request: Request, status: str, output: str) -> Reply[Empty]:
    agent_acl.require_check(request, request.rest)
    await request.agent.update_ttl(request.rest, status, output, token=request.token)
    return DONE


# -- local health ---------------------------------------------------------------------------------


@route(
    "GET",
    "/v1/agent/health/service/id/{service}",
    acl="service:read",
    errors={404: UnknownServiceHealth | str} | dict.fromkeys((429, 503), LocalHealth),
    namespaced=False,
    query=("format",),
)
def read_health(request: Request) -> Reply[LocalHealth | Text]:
    """Read the local health of a service instance."""
    if not request.rest:
        # a quirk of Consul 1.8: this bad request is a 500
        raise Refused("the path must end in a service ID")
    request.refuse_namespace()
    agent_acl.require_known(request, request.rest)
    health = request.agent.local_health(request.rest)
    if health is None:
        reason = phrases.NO_HEALTH_BY_ID.format(id=request.rest)
        headers = {"X-Consul-Reason": reason}
        return Reply(404, encode_json(reason if _wants_text(request) else NO_HEALTH), JSON, headers)
    return _health(request, health.aggregated_status, health)


_HEALTH: Final = records(
    by("Service.ID"),
    LocalHealth,
    "AggregatedStatus",
    *(f"Service.{selector}" for selector in SERVICE_SELECTORS),
)


@route(
    "GET",
    "/v1/agent/health/service/name/{service}",
    acl="service:read",
    errors=dict.fromkeys((404, 429, 503), list[LocalHealth]),
    namespaced=False,
    query=("format",),
    listing=_HEALTH,
)
def list_health(request: Request) -> Reply[Sequence[LocalHealth] | Text]:
    """List the local health of a service's instances; the worst sets the status code."""
    if not request.rest:
        raise Refused("the path must end in a service name")
    request.refuse_namespace()
    request.require("service", request.rest, "read")
    found = request.agent.local_health_by_name(request.rest)
    if not found:
        reason = phrases.NO_HEALTH_BY_NAME.format(name=request.rest)
        headers = {"X-Consul-Reason": reason}
        if _wants_text(request):
            return Reply(404, reason.encode(), "text/plain", headers)
        return Reply.of([], status=404, headers=headers)
    worst = max((health.aggregated_status for health in found), key=SEVERITY.index)
    return _health(request, worst, found)


def _health[T](request: Request, status: str, value: T) -> Reply[T]:
    headers = {"X-Consul-Reason": status}
    http_status = HEALTH_STATUS[status]
    if _wants_text(request):
        return Reply(http_status, status.encode(), "text/plain", headers, code=ErrorCode.UNHEALTHY)
    return Reply.of(value, status=http_status, headers=headers, code=ErrorCode.UNHEALTHY)


def _wants_text(request: Request) -> bool:
    accepts = request.headers.get("Accept", "").startswith("text/plain")
    return accepts or request.query.get("format") == "text"


# -- parameters -----------------------------------------------------------------------------------


def _enable(request: Request) -> bool:
    if "enable" not in request.query:
        raise bad_request("add ?enable=true or ?enable=false")
    enable = request.flag("enable")
    if enable is None:
        raise bad_request(f"?enable is {quoted(request.query.get('enable'))}; use true or false")
    return enable


def _is_on(request: Request, name: str) -> bool:
    """Whether a parameter is present, alone or as ``true``."""
    return name in request.query and request.query.get(name) in {"", "true"}

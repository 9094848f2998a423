"""Agent-local ACL enforcement and filtering for services, checks, members and events.

The ``require_*`` functions raise ``PermissionDenied`` if the caller lacks a permission.
Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Sized
from ipaddress import ip_address
from typing import Any

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.authorizer import MANAGEMENT, Access, Authorizer, Resource
from lictor.registry.acl.permissions import is_allowed, require_any, require_stored
from lictor.registry.acl.proxy_settings import require_settings
from lictor.registry.agent.definitions import node_service, service_checks
from lictor.registry.agent.mesh.sidecar import with_sidecar
from lictor.registry.agent.responses import AgentMember
from lictor.registry.agent.validation import is_script
from lictor.registry.compat.url import quoted
from lictor.registry.errors import NotFound, PermissionDenied
from lictor.registry.http.routing.request import Request
from lictor.registry.model.acl import ANONYMOUS_ID
from lictor.registry.model.definitions import CheckDefinition, CheckRules, ServiceDefinition


def _require_write(request: Request, resource: Resource, name: str) -> None:
    request.require(resource, name, "write")


def require_agent(request: Request, access: Access) -> None:
    """Require ``agent:<access>`` on this node."""
    request.require("agent", request.config.node_name, access)


def filtered_header(request: Request, found: Sized, seen: Sized) -> dict[str, str]:
    """The header that tells a caller with a token that ACLs have shortened a list."""
    if len(seen) == len(found) or request.authorizer.accessor in {"", ANONYMOUS_ID}:
        return {}
    return {"X-Consul-Results-Filtered-By-Acls": "true"}


def members(request: Request, found: Sequence[AgentMember]) -> Sequence[AgentMember]:
    """Filter the members by ``node:read``."""
    allows = request.authorizer.allows
    if request.authorizer is MANAGEMENT:
        return found
    return [each for each in found if allows("node", each.name, "read")]


def services(request: Request, found: Mapping[str, Any]) -> Mapping[str, Any]:
    """Filter the local services by ``service:read``."""
    authorizer = request.authorizer
    if authorizer is MANAGEMENT:
        return found
    return {
        id_: one for id_, one in found.items() if authorizer.allows("service", one.service, "read")
    }


def checks(request: Request, found: Mapping[str, Any]) -> Mapping[str, Any]:
    """Filter the local checks by ``service:read``, or ``node:read`` for node checks."""
    authorizer = request.authorizer
    if authorizer is MANAGEMENT:
        return found
    return {id_: check for id_, check in found.items() if _may_see(request, check)}


def _may_see(request: Request, check: Any) -> bool:
    if check.service_name:
        return request.authorizer.allows("service", check.service_name, "read")
    return request.authorizer.allows("node", request.config.node_name, "read")


def require_registration(
    request: Request, definition: ServiceDefinition, sidecar_permissions: Authorizer | None = None
) -> None:
    """Require the permissions to register ``definition`` and its sidecar.

    That is ``service:write`` on each, on the service that each is a proxy of, and on whatever has
    their service or check ids now, and ``mesh:write`` for new code or paths in a proxy's settings.
    ``sidecar_permissions`` are those of the sidecar's own token.
    """
    if request.authorizer is MANAGEMENT:
        return
    for each in with_sidecar(definition):
        name = each.name or f"{definition.name}-sidecar-proxy"
        own = None if each is definition else sidecar_permissions
        if own is None or not is_allowed(own, "service", name, "write"):
            _require_write(request, "service", name)
        known = request.agent.name_of(each.instance_id)
        if known is not None and known != name:
            _require_owner(request, known)
        destination = each.proxy.destination_service_name if each.proxy else ""
        if destination:
            _require_write(request, "service", destination)
        for check_id, _ in service_checks(each):
            owner = request.agent.owner_of(check_id)
            if owner is not None and owner != name:
                _require_owner(request, owner)
        if own is None or not own.allows("mesh", "", "write"):
            replaced = request.agent.record_of(each.instance_id)
            require_settings(request.authorizer, node_service(each), [replaced])


async def sidecar_permissions(request: Request, definition: ServiceDefinition) -> Authorizer | None:
    """The permissions of the token that ``definition`` gives its sidecar; ``None`` without one.

    Raises:
        PermissionDenied: the caller may not register the service, or the token does not exist.
    """
    sidecar = definition.connect.sidecar_service if definition.connect else None
    acl_cache = request.context.acl_cache
    if sidecar is None or not sidecar.token or acl_cache is None:
        return None
    _require_write(request, "service", definition.name)
    return await acl_cache.authorizer(sidecar.token, request.config.datacenter)


def require_known(request: Request, service_id: str) -> None:
    """Require ``service:read`` on an instance of this agent; on any service if there is none."""
    if request.authorizer is not MANAGEMENT:
        require_any(request.authorizer, "read", "service")
        name = request.agent.name_of(service_id)
        if name is not None:
            require_stored(request.authorizer, "service", name, "read")


def require_service(request: Request, service_id: str) -> None:
    """Require ``service:write`` on an instance; an unknown one is ``NotFound``."""
    require_any(request.authorizer, "write", "service")
    known = request.agent.name_of(service_id)
    if known is None:
        raise _unknown_id("service", service_id, ErrorCode.UNKNOWN_SERVICE)
    _require_owner(request, known)


def require_instance(request: Request, service_id: str) -> None:
    """Like :func:`require_service`; a proxy also needs it on the service that it stands for."""
    require_service(request, service_id)
    record = request.agent.record_of(service_id)
    if record is not None and record.proxy.destination_service_name:
        _require_owner(request, record.proxy.destination_service_name)


def _unknown_id(what: str, id_: str, code: ErrorCode) -> NotFound:
    return NotFound(
        f"{phrases.UNKNOWN_ID.format(what=what)} {quoted(id_)}. "
        f"GET /v1/agent/{what}s lists the IDs at this agent.",
        code=code,
    )


def require_new_check(request: Request, definition: CheckDefinition) -> None:
    """Require the permissions to register a check, and to replace the one that has its ID."""
    if request.authorizer is MANAGEMENT:
        return
    if definition.service_id:
        _require_some_check(request)
    _require_owner(request, request.agent.name_of(definition.service_id) or "")
    known = request.agent.owner_of(definition.id or definition.name)
    if known is not None:
        _require_owner(request, known)


def require_script_caller(request: Request, checks: Iterable[CheckRules]) -> None:
    """Deny a script check from another host, unless a token or a listed address identifies it.

    Call it after the registration is authorized, which denies an unknown token.
    """
    config = request.config
    has_token = config.acl_enabled and request.sent_token not in {"", "anonymous"}
    if has_token or config.allow_write_from or not any(map(is_script, checks)):
        return
    if request.remote and not _is_loopback(request.remote):
        raise PermissionDenied(
            f"{phrases.PERMISSION_DENIED}: to register a script check from another host, send an "
            "ACL token, or list that host in the agent's http_config.allow_write_http_from. The "
            "agent also needs enable_script_checks"
        )


def _is_loopback(peer: str) -> bool:
    address = ip_address(peer)
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def require_check(request: Request, check_id: str) -> None:
    """Require write access to a check's owner; an unknown check is ``NotFound``."""
    _require_some_check(request)
    known = request.agent.owner_of(check_id)
    if known is None:
        raise _unknown_id("check", check_id, ErrorCode.UNKNOWN_CHECK)
    _require_owner(request, known)


def _require_some_check(request: Request) -> None:
    """Deny a caller who may change no check of this agent, before any is looked up."""
    if not request.authorizer.allows("node", request.config.node_name, "write"):
        require_any(request.authorizer, "write", "service")


def _require_owner(request: Request, service: str) -> None:
    """Require write access to ``service``, or to the node if that is empty."""
    if service:
        require_stored(request.authorizer, "service", service, "write")
    else:
        _require_write(request, "node", request.config.node_name)


def events(request: Request, found: Iterable[Any]) -> list[Any]:
    """Filter the events by ``event:read``."""
    allows = request.authorizer.allows
    return [event for event in found if allows("event", event.name, "read")]

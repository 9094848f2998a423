"""Converts catalog registrations to commands: validation and defaults.

Pure. An invalid body raises ``Refused``. Rules that depend on the state (node names, a check's
service) are checked when the command is applied.
"""

from __future__ import annotations

from typing import Final

from lictor.connect.records import recast
from lictor.registry.agent.definitions import proxy_record
from lictor.registry.agent.validation import MAX_WEIGHT, kind_problems, meta_problem
from lictor.registry.compat import durations
from lictor.registry.compat.error_text import problem_list
from lictor.registry.errors import Refused
from lictor.registry.limits import input_limits
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.definitions import ConnectDefinition, ServiceDefinition
from lictor.registry.model.records import (
    CRITICAL,
    DEFAULT_WEIGHTS,
    NO_PROXY,
    SESSION_CHECK,
    UUID_TEXT,
    CheckDefinition,
    HealthCheck,
    Node,
    NodeService,
    Weights,
)

from .bodies import CheckBody, DefinitionBody, DeregisterBody, RegisterBody, ServiceBody

_WILDCARDS: Final = frozenset({"0.0.0.0", "::", "[::]"})  # noqa: S104 - refused, not bound


def registration(body: RegisterBody, datacenter: str) -> RegisterEntity:
    """Validate ``body`` and build its register command."""
    if not body.node:
        raise Refused("Node needs the name of a node")
    if not body.address and not body.skip_node_update:
        raise Refused("the node needs an Address; to leave it as it is, set SkipNodeUpdate")
    if body.id:
        check_uuid(body.id)
    service = service_of(body.service, body.node) if body.service is not None else None
    checks = (*body.checks, body.check) if body.check is not None else body.checks
    input_limits.check_copies(service.tags if service else None, len(checks))
    return RegisterEntity(
        node=Node(
            id=body.id,
            name=body.node,
            address=body.address,
            datacenter=datacenter,
            tagged_addresses=body.tagged_addresses,
            meta=body.node_meta,
            locality=body.locality or None,
            create_index=0,
            modify_index=0,
        ),
        service=service,
        checks=tuple(check_of(check, body.node) for check in checks),
        skip_node_update=body.skip_node_update,
    )


def deregistration(body: DeregisterBody) -> DeregisterEntity:
    """Build the deregister command; ``body`` needs a node."""
    if not body.node:
        raise Refused("Node needs the name of a node")
    return DeregisterEntity(node=body.node, service_id=body.service_id, check_id=body.check_id)


def check_uuid(text: str) -> None:
    """Reject a node ID that is not a UUID."""
    if not UUID_TEXT.fullmatch(text):
        raise Refused(f'the node ID "{text}" is not a UUID')


def service_of(body: ServiceBody, node: str) -> NodeService:
    """Validate ``body`` and build the service instance on ``node``."""
    if body.kind or body.ports or body.proxy is not None:  # a plain service has no such rules
        _check_kind(body)
    if not body.service:
        raise Refused("the service needs its name in Service.Service")
    if body.address in _WILDCARDS:
        raise Refused(
            f'Service.Address is "{body.address}", which callers cannot connect to; omit it to '
            "use the node's"
        )
    if problem := meta_refusal(body, node):
        raise Refused(problem)
    return recast(
        body,
        NodeService,
        id=body.id or body.service,
        name=body.service,
        tagged_addresses=body.tagged_addresses or None,
        port=body.default_port,
        ports=body.ports or (),
        weights=_weights(body.weights),
        # unlike an agent, the catalog adds no defaults
        proxy=proxy_record(body.proxy, upstream_type="") if body.proxy else NO_PROXY,
        locality=body.locality or None,
        create_index=0,
        modify_index=0,
    )


def meta_refusal(body: ServiceBody, node: str) -> str:
    """The validation error for the metadata of an instance on ``node``; empty if it is valid."""
    problem = meta_problem(body.meta or {})
    if not problem:
        return ""
    service_id = body.id or body.service
    return f'Meta of the service "{service_id}" on the node "{node}": {problem}'


def _weights(given: Weights | None) -> Weights:
    """The given weights, or the defaults if DNS could not use them. Source: Consul 1.8."""
    if given is None or not (0 < given.passing <= MAX_WEIGHT and 0 <= given.warning <= MAX_WEIGHT):
        return DEFAULT_WEIGHTS
    return given


def _check_kind(body: ServiceBody) -> None:
    connect = ConnectDefinition(native=body.connect.native)
    given = recast(body, ServiceDefinition, connect=connect, tagged_addresses=None, weights=None)
    if problems := kind_problems(given):
        raise Refused(problem_list(problems))


def check_of(body: CheckBody, node: str) -> HealthCheck:
    """Validate ``body`` and build the check on ``node``."""
    if body.node and body.node != node:
        raise Refused(f'a check\'s Node is "{body.node}", but the registration is for "{node}"')
    check_id = body.check_id or body.name
    if not check_id:
        message = f'a check on the node "{node}" needs a CheckID or a Name'
        raise Refused(message)
    return recast(
        body,
        HealthCheck,
        node=node,
        check_id=check_id,
        status=body.status or CRITICAL,
        type=body.type or _type_of(body.definition),
        definition=_definition(body.definition),
        create_index=0,
        modify_index=0,
    )


def _type_of(given: DefinitionBody) -> str:
    """The check type of a definition: the first that matches, or empty."""
    repeated = given.interval > 0
    kinds = {
        "grpc": given.grpc and repeated,
        "http": given.http and repeated,
        "ttl": given.ttl > 0,
        "tcp": given.tcp and repeated,
        "udp": given.udp and repeated,
        "alias": given.alias_node or given.alias_service,
        "docker": given.docker_container_id and given.script_args and repeated,
        "script": given.script_args,
        "h2ping": given.h2ping and repeated,
        "os_service": given.os_service and repeated,
        SESSION_CHECK: given.session_name,
    }
    return next((kind for kind, is_so in kinds.items() if is_so), "")


def _definition(body: DefinitionBody) -> CheckDefinition:
    return recast(
        body,
        CheckDefinition,
        interval=_text(body.interval),
        timeout=_text(body.timeout),
        deregister_critical_service_after=_text(body.deregister_critical_service_after),
        header=body.header or None,
    )


def _text(nanoseconds: int) -> str:
    return durations.format_ns(nanoseconds) if nanoseconds else ""

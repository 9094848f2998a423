"""Expands ``connect.sidecar_service`` into a full service definition. Pure.

Source: defaults of Consul 1.8, as observed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from lictor import phrases
from lictor.connect.records import OUTBOUND_ONLY
from lictor.registry.agent.local_state import LocalState
from lictor.registry.agent.validation import BAD_STATUS, STATUSES, check_problem, meta_problem
from lictor.registry.compat.durations import Duration
from lictor.registry.errors import Refused
from lictor.registry.model.definitions import (
    CONNECT_PROXY,
    ConnectDefinition,
    ProxyDefinition,
    ServiceCheckDefinition,
    ServiceDefinition,
)

FIRST_PORT: Final = 21000
LAST_PORT: Final = 21255
LISTENING_INTERVAL: Final = Duration(10_000_000_000)


def sidecar_id(service_id: str) -> str:
    """The id of the sidecar that the agent makes for an instance."""
    return f"{service_id}-sidecar-proxy"


def sidecars_without_port(definitions: Iterable[ServiceDefinition]) -> list[str]:
    """The ids of the sidecars in ``definitions`` whose port the agent chooses."""
    sidecars = (each for definition in definitions for each in with_sidecar(definition)[1:])
    return [each.id for each in sidecars if not each.default_port]


def sidecar_of(
    definition: ServiceDefinition,
    *,
    taken: Collection[int],
    current: int = 0,
    ports: range = range(FIRST_PORT, LAST_PORT + 1),
) -> ServiceDefinition | None:
    """The full definition of the sidecar that ``definition`` requests, if any.

    ``taken`` has the ports of the agent's other instances; ``current`` is the sidecar's present
    port (0 for none), which it retains.

    Raises:
        Refused: no port is left, or the sidecar's checks or metadata are invalid.
    """
    spec = definition.connect.sidecar_service if definition.connect else None
    if spec is None:
        return None
    problem = meta_problem(spec.meta or {})
    if problem:
        raise Refused(f"SidecarService: {problem}")
    port = spec.default_port or _free_port(ports, taken, current)
    expanded = msgspec.structs.replace(
        spec,
        kind=spec.kind or CONNECT_PROXY,
        id=sidecar_id(definition.instance_id),
        name=spec.name or f"{definition.name}-sidecar-proxy",
        tags=spec.tags or definition.tags or None,
        meta=spec.meta or definition.meta or None,
        address=spec.address or definition.address,
        port=port,
        token=spec.token or definition.token,
        weights=spec.weights or definition.weights,
        locality=spec.locality or definition.locality,
        proxy=_proxy(spec.proxy or ProxyDefinition(), definition),
        connect=ConnectDefinition(native=bool(spec.connect and spec.connect.native)),
    )
    for rules in expanded.all_checks:
        problem = check_problem(rules)
        if problem:
            raise Refused(f"a check of SidecarService: {problem}")
        if rules.status not in STATUSES:
            raise Refused(BAD_STATUS)
    return _with_checks(expanded, definition)


def with_sidecar(definition: ServiceDefinition) -> list[ServiceDefinition]:
    """``definition`` and its sidecar, if any; only the sidecar's ids, kind and proxy are final."""
    spec = definition.connect.sidecar_service if definition.connect else None
    if spec is None:
        return [definition]
    named = msgspec.structs.replace(
        spec,
        kind=spec.kind or CONNECT_PROXY,
        id=sidecar_id(definition.instance_id),
        proxy=_proxy(spec.proxy or ProxyDefinition(), definition),
    )
    return [definition, _with_checks(named, definition)]


def registered_target(local: LocalState, check_id: str) -> str:
    """For a sidecar's default check, its registered ``host:port`` if that differs; else empty.

    A sidecar in another container or on another host cannot be reached on the agent's loopback.
    """
    check = local.checks.get(check_id)
    if check is None or check.rules is None or check.rules.name != phrases.SIDECAR_CHECK:
        return ""
    service = local.services.get(check.record.service_id)
    if service is None or not service.sidecar:
        return ""
    host, port = service.record.address, service.record.port
    if host in {"", "127.0.0.1"} or check.rules.tcp != f"127.0.0.1:{port}":
        return ""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _with_checks(sidecar: ServiceDefinition, parent: ServiceDefinition) -> ServiceDefinition:
    """``sidecar`` with its own checks, or the default checks if it has none."""
    if sidecar.all_checks:
        return sidecar
    listening, alias = _default_checks(parent, sidecar.port)
    is_outbound_only = OUTBOUND_ONLY in (sidecar.meta or parent.meta or ())
    checks = (alias,) if is_outbound_only else (listening, alias)
    return msgspec.structs.replace(sidecar, checks=checks)


def _proxy(spec: ProxyDefinition, parent: ServiceDefinition) -> ProxyDefinition:
    named = msgspec.structs.replace(
        spec,
        destination_service_name=spec.destination_service_name or parent.name,
        destination_service_id=spec.destination_service_id or parent.instance_id,
    )
    if spec.local_service_socket_path:
        return named
    if parent.socket_path and not (parent.default_port or spec.local_service_port):
        return msgspec.structs.replace(named, local_service_socket_path=parent.socket_path)
    return msgspec.structs.replace(
        named,
        local_service_address=spec.local_service_address or "127.0.0.1",
        local_service_port=spec.local_service_port or parent.default_port,
    )


def _free_port(ports: range, taken: Collection[int], current: int) -> int:
    if current in ports:
        return current
    free = next((port for port in ports if port not in taken), 0)
    if not free:
        raise Refused(
            f"SidecarService needs a Port: those from ports.sidecar_min_port ({ports.start}) to "
            f"ports.sidecar_max_port ({ports.stop - 1}) are all taken"
        )
    return free


def _default_checks(
    parent: ServiceDefinition, port: int
) -> tuple[ServiceCheckDefinition, ServiceCheckDefinition]:
    return (
        ServiceCheckDefinition(
            name=phrases.SIDECAR_CHECK,
            tcp=f"127.0.0.1:{port}",
            interval=LISTENING_INTERVAL,
        ),
        ServiceCheckDefinition(
            name=f"{phrases.SIDECAR_ALIAS} {parent.instance_id}",
            alias_service=parent.instance_id,
        ),
    )

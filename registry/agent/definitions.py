"""Converts service and check definitions to catalog records. Pure.

``validation.py`` validates a definition first, and ``sidecar.py`` expands it.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any, Final

import msgspec

from lictor.connect.records import UpstreamDefinition, recast
from lictor.registry.compat import durations
from lictor.registry.errors import InvalidConfig
from lictor.registry.model.definitions import (
    CheckDefinition,
    CheckRules,
    ProxyDefinition,
    ServiceDefinition,
    WeightsDefinition,
)
from lictor.registry.model.records import (
    CRITICAL,
    DEFAULT_WEIGHTS,
    NO_DEFINITION,
    NO_PROXY,
    AccessLogs,
    Connect,
    HealthCheck,
    NodeService,
    Proxy,
    ServiceAddress,
    TransparentProxy,
    Upstream,
    Weights,
)
from lictor.runtime.decoding import compiled

_DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")


def from_file[DefinitionT: (ServiceDefinition, CheckDefinition)](
    spec: dict[str, Any], shape: type[DefinitionT]
) -> DefinitionT:
    """Decode a definition from a configuration file, where durations are Go strings.

    Raises:
        InvalidConfig: a field has the wrong type, or a duration is malformed.
    """
    try:
        return msgspec.convert(_in_nanoseconds(spec), compiled(shape))
    except (msgspec.ValidationError, durations.InvalidDuration) as error:
        raise InvalidConfig(f"invalid definition {spec.get('Name', '')!r}: {error}") from error


def _in_nanoseconds(spec: Any) -> Any:
    if isinstance(spec, list):
        return [_in_nanoseconds(each) for each in spec]
    if not isinstance(spec, dict):
        return spec
    return {
        name: durations.parse_ns(value)
        if name in _DURATIONS and isinstance(value, str)
        else _in_nanoseconds(value)
        if name in {"Check", "Checks", "Connect", "SidecarService"}
        else value
        for name, value in spec.items()
    }


def node_service(definition: ServiceDefinition) -> NodeService:
    """The catalog record for ``definition``; indexes are 0."""
    return recast(
        definition,
        NodeService,
        id=definition.instance_id,
        tagged_addresses=_tagged_addresses(definition),
        port=definition.default_port,
        ports=definition.ports or (),
        weights=_weights(definition.weights),
        proxy=proxy_record(definition.proxy) if definition.proxy else NO_PROXY,
        connect=Connect(native=bool(definition.connect and definition.connect.native)),
        locality=definition.locality or None,
        create_index=0,
        modify_index=0,
    )


def _weights(spec: WeightsDefinition | None) -> Weights:
    if spec is None:
        return DEFAULT_WEIGHTS
    return Weights(passing=spec.passing or 1, warning=spec.warning)


def _tagged_addresses(definition: ServiceDefinition) -> dict[str, ServiceAddress] | None:
    """The tagged addresses; unset tags of the instance's IP family default to its address."""
    spec = definition.tagged_addresses or {}
    tagged = {k: ServiceAddress(address=v.address, port=v.port) for k, v in spec.items()}
    try:
        version = ip_address(definition.address).version
    except ValueError:
        return tagged or None
    own = ServiceAddress(address=definition.address, port=definition.default_port)
    for scope in ("lan", "wan"):
        tagged.setdefault(f"{scope}_ipv{version}", own)
    return tagged


def proxy_record(spec: ProxyDefinition, *, upstream_type: str = "service") -> Proxy:
    """The catalog record of a ``proxy`` block; upstreams without a type get ``upstream_type``."""
    transparent = spec.transparent_proxy
    return recast(
        spec,
        Proxy,
        transparent_proxy=None if transparent == TransparentProxy() else transparent,
        config=spec.config or None,
        upstreams=tuple(_upstream(each, upstream_type) for each in spec.upstreams or ()),
        envoy_extensions=spec.envoy_extensions or (),
        access_logs=None if spec.access_logs == AccessLogs() else spec.access_logs,
    )


def _upstream(spec: UpstreamDefinition, default_type: str) -> Upstream:
    kind = spec.destination_type or default_type
    return recast(spec, Upstream, destination_type=kind, config=spec.config or None)


def service_checks(definition: ServiceDefinition) -> list[tuple[str, CheckRules]]:
    """The checks in ``definition`` with their ids, in order; of equal ids the last one counts."""
    checks = definition.all_checks
    named: dict[str, CheckRules] = {}
    for position, rules in enumerate(checks, start=1):
        generated = f"service:{definition.instance_id}"
        if len(checks) > 1:
            generated += f":{position}"
        named[rules.check_id or generated] = rules
    return list(named.items())


def health_check(
    check_id: str, rules: CheckRules, kind: str, *, node: str, service: NodeService | None
) -> HealthCheck:
    """The record of a check that has not run yet; ``kind`` is its type's name."""
    return HealthCheck(
        node=node,
        check_id=check_id,
        name=rules.name or (f"Service '{service.name}' check" if service else check_id),
        status=rules.status or CRITICAL,
        notes=rules.notes,
        output="",
        service_id=service.id if service else "",
        service_name=service.name if service else "",
        service_tags=service.tags if service else None,
        type=kind,
        interval=durations.format_ns(rules.interval) if rules.interval else "",
        timeout=durations.format_ns(rules.timeout) if rules.timeout else "",
        definition=NO_DEFINITION,
        create_index=0,
        modify_index=0,
    )

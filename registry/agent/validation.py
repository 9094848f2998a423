"""Validation of service and check definitions. Pure.

The order of the checks is that observed on Consul 1.8. Functions raise
:class:`InvalidRequest` for what the caller can fix, and :class:`Refused` for what only the agent's
operator can.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv6Address, ip_address
from typing import Final

from lictor.connect.records import UpstreamDefinition
from lictor.registry.compat.error_text import problem_list
from lictor.registry.config_entries.defaults import MODES, log_problems
from lictor.registry.config_entries.problems import MAX_PORT
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model.definitions import (
    CONNECT_PROXY,
    GATEWAYS,
    CheckDefinition,
    CheckRules,
    ConnectDefinition,
    ProxyDefinition,
    ServiceDefinition,
)
from lictor.registry.model.records import CRITICAL, PASSING, WARNING, Expose

MAX_META_PAIRS: Final = 64
MAX_META_KEY: Final = 128
MAX_META_VALUE: Final = 512
MAX_WEIGHT: Final = 65535
_META_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_WILDCARDS: Final = frozenset({"0.0.0.0", "::", "[::]"})  # noqa: S104 - these are refused
STATUSES: Final = frozenset({"", PASSING, WARNING, CRITICAL})
"""Valid initial statuses of a check."""

_TAGGED: Final = (("lan_ipv4", 4), ("wan_ipv4", 4), ("lan_ipv6", 6))
"""Consul does not look at ``wan_ipv6``."""

_ZEROS: Final = re.compile(r"(?<![0-9])0+(?=[0-9])")
"""Leading zeros of a number in an address."""

RESERVED_KEY: Final = 'begins with "consul-", which is reserved'
BAD_STATUS: Final = "a check's Status is unknown; use passing, warning or critical"

CHECK_TYPES: Final[tuple[tuple[str, Callable[[CheckRules], object]], ...]] = (
    ("grpc", lambda rules: rules.grpc),
    ("http", lambda rules: rules.http),
    ("tcp", lambda rules: rules.tcp),
    ("udp", lambda rules: rules.udp),
    ("alias", lambda rules: rules.alias_node or rules.alias_service),
    ("docker", lambda rules: rules.docker_container_id and rules.command),
    ("script", lambda rules: rules.command),
    ("h2ping", lambda rules: rules.h2ping),
    ("os_service", lambda rules: rules.os_service),
)
"""Every type but TTL, with the predicate that selects it; the first match wins."""

SOCKET_MODE: Final = re.compile("0?[0-7]{3}")
MAX_SOCKET_PATH: Final = 107
"""Bytes. Source: unix(7)."""


def check_type(rules: CheckRules) -> str:
    """The catalog's name for the type of a check; TTL if no other type matches."""
    return next((kind for kind, applies in CHECK_TYPES if applies(rules)), "ttl")


def is_script(rules: CheckRules) -> bool:
    """Whether the check runs a command, on the host or in a container."""
    return check_type(rules) in {"script", "docker"}


def check_problem(rules: CheckRules) -> str:
    """What is wrong with how a check is to be run; empty when nothing is."""
    alias = bool(rules.alias_node or rules.alias_service)
    run = any(applies(rules) for kind, applies in CHECK_TYPES if kind != "alias")
    if rules.interval > 0 and rules.ttl > 0:
        return "it has both Interval and TTL; remove one"
    if run and not alias and rules.interval <= 0:
        return 'a check that the agent runs needs a positive Interval, such as "10s"'
    if run and alias and rules.interval > 0:
        return "an alias check follows its target; remove Interval"
    if not run and not alias and rules.ttl <= 0:
        return "it needs a positive TTL, or something to run such as HTTP, TCP or Args"
    if not run and alias and rules.ttl > 0:
        return "an alias check follows its target; remove TTL"
    # a Docker check is a script check in a container
    kinds = [kind for kind, applies in CHECK_TYPES if kind != "docker" and applies(rules)]
    if len(kinds) > 1:
        return f"it has the types {' and '.join(kinds)}; define one check for each"
    return _limit_problem(rules)


def _limit_problem(rules: CheckRules) -> str:
    if rules.output_max_size < 0:
        return "OutputMaxSize is negative"
    if rules.failures_before_warning > max(rules.failures_before_critical, 0) > 0:
        return "FailuresBeforeWarning exceeds FailuresBeforeCritical; lower it"
    return ""


def validate_check(definition: CheckDefinition) -> None:
    """Validate a standalone check; script permission and its service are checked elsewhere."""
    if not definition.name:
        raise InvalidRequest("the check needs a Name")
    if definition.status not in STATUSES:
        raise InvalidRequest(f'Status is "{definition.status}"; use passing, warning or critical')
    _check_rules(definition, definition.name)


def _check_rules(rules: CheckRules, name: str) -> None:
    problem = check_problem(rules)
    if problem:
        raise InvalidRequest(f'invalid check in "{name}": {problem}')


def validate_service(definition: ServiceDefinition) -> None:
    """Validate a service registration, without its sidecar."""
    if not definition.name:
        raise InvalidRequest("the service needs a Name")
    if definition.address in _WILDCARDS:
        raise InvalidRequest(
            f'Address is "{definition.address}", which callers cannot connect to; omit it to use '
            "the node's"
        )
    _validate_weights(definition)
    problem = meta_problem(definition.meta or {})
    if problem:
        raise InvalidRequest(f"Meta: {problem}")
    problems = kind_problems(definition)
    if problems:
        raise InvalidRequest(problem_list(problems))
    for rules in definition.all_checks:
        _check_rules(rules, definition.name)
    for rules in definition.all_checks:
        if rules.status not in STATUSES:
            raise InvalidRequest(BAD_STATUS)


def validate_addresses(definition: ServiceDefinition) -> None:
    """Raise Refused for a tagged address that is not of the IP family that its tag names."""
    for tag, version in _TAGGED:
        spec = (definition.tagged_addresses or {}).get(tag)
        if spec is not None and _ip_version(spec.address) != version:
            message = (
                f'TaggedAddresses.{tag} is "{spec.address}", which is not an IPv{version} address'
            )
            raise Refused(message)


def _ip_version(text: str) -> int:
    """4 or 6 by the rules of Go's ``net``; 0 if ``text`` is not an address."""
    try:
        address = ip_address(_ZEROS.sub("", text) if ":" not in text else text)
    except ValueError:
        return 0
    return 4 if isinstance(address, IPv6Address) and address.ipv4_mapped else address.version


def validate_scripts(
    checks: Iterable[CheckRules], *, local: bool, local_allowed: bool, remote_allowed: bool
) -> None:
    """Raise Refused for disabled script checks; ``local`` means from configuration files."""
    if remote_allowed or (local and local_allowed):
        return
    if not any(map(is_script, checks)):
        return
    if local:
        raise Refused(
            "script checks are off; allow those in the agent's files with "
            "enable_local_script_checks, which takes effect at a restart, not at a reload"
        )
    raise Refused(
        "script checks cannot be registered over HTTP without enable_script_checks; it is safer "
        "to define them in the agent's files, with enable_local_script_checks"
    )


def _validate_weights(definition: ServiceDefinition) -> None:
    weights = definition.weights
    if weights is None:
        return
    if weights.passing < 1:
        raise InvalidRequest(f"Weights.Passing is {weights.passing}; the minimum is 1")
    if weights.warning < 0:
        raise InvalidRequest(f"Weights.Warning is {weights.warning}; the minimum is 0")
    if max(weights.passing, weights.warning) > MAX_WEIGHT:
        raise InvalidRequest(f"Weights has a value above the maximum of {MAX_WEIGHT}")


def meta_problem(meta: Mapping[str, str], *, reserved: bool = False) -> str:
    """What is wrong with service or node metadata; empty when nothing is.

    ``reserved`` allows keys with the ``consul-`` prefix.
    """
    if len(meta) > MAX_META_PAIRS:
        return f"{len(meta)} keys are more than the {MAX_META_PAIRS} allowed"
    for key, value in meta.items():
        problem = _pair_problem(key, value)
        if problem and not (reserved and problem == RESERVED_KEY):
            return f'the key "{key}" {problem}'
    return ""


def _pair_problem(key: str, value: str) -> str:
    if not key:
        return "is empty"
    if not _META_KEY.fullmatch(key):
        return "may have only letters, digits, '-' and '_'"
    if len(key) > MAX_META_KEY:
        return f"has more than {MAX_META_KEY} characters"
    if key.startswith("consul-"):
        return RESERVED_KEY
    if len(value.encode()) > MAX_META_VALUE:
        return f"has a value of more than {MAX_META_VALUE} bytes"
    return ""


def kind_problems(definition: ServiceDefinition) -> list[str]:
    """Violations of the rules for the service's kind, and for its sidecar."""
    proxy = definition.proxy or ProxyDefinition()
    connect = definition.connect or ConnectDefinition()
    problems = _port_problems(definition) + _mode_problems(proxy)
    if definition.kind == CONNECT_PROXY:
        problems += _proxy_problems(definition, proxy, connect)
    elif definition.kind in GATEWAYS:
        problems += _gateway_problems(definition, proxy, connect)
    sidecar = connect.sidecar_service
    if sidecar is not None:
        if sidecar.id:
            problems.append("remove SidecarService.ID; the agent derives it from the service's ID")
        if sidecar.connect is not None and sidecar.connect.sidecar_service is not None:
            problems.append("SidecarService has a SidecarService of its own; remove the inner one")
        problems += _port_problems(sidecar)
        if sidecar.proxy is not None:
            problems += _mode_problems(sidecar.proxy)
    return problems


def _port_problems(definition: ServiceDefinition) -> list[str]:
    """Named ports need distinct names and numbers, and one default; ``Port`` may repeat it."""
    ports = definition.ports
    if not ports:
        return []
    problems = [
        f'Ports: "{each.name}" must be from 1 to {MAX_PORT}, not {each.port}'
        for each in ports
        if not 0 < each.port <= MAX_PORT
    ]
    names = {each.name.lower() for each in ports}
    if not all(name.strip() for name in names):
        problems.append("Ports: every port must have a name")
    elif len(names) < len(ports):
        problems.append("Ports: port names must be unique")
    defaults = [each.port for each in ports if each.default]
    if len(defaults) != 1:
        problems.append("Ports: exactly one port must be the default")
    elif definition.port not in {0, *defaults}:
        problems.append("Port and Ports cannot both be set, unless Port is the default port")
    return problems


def _mode_problems(proxy: ProxyDefinition) -> list[str]:
    problems = (
        [] if proxy.mode in MODES else [f'Proxy.Mode is "{proxy.mode}"; use direct or transparent']
    )
    spec = proxy.transparent_proxy
    if spec is not None and not 0 <= spec.outbound_listener_port <= MAX_PORT:
        problems.append(
            f"OutboundListenerPort is {spec.outbound_listener_port}; a port is from 1 to {MAX_PORT}"
        )
    if proxy.access_logs is not None:
        problems += log_problems(proxy.access_logs)
    if not all(each.name for each in proxy.envoy_extensions or ()):
        problems.append("every one of Proxy.EnvoyExtensions must have a Name")
    return problems


def _proxy_problems(
    definition: ServiceDefinition, proxy: ProxyDefinition, connect: ConnectDefinition
) -> list[str]:
    problems: list[str] = []
    if not proxy.destination_service_name.strip():
        problems.append("a connect-proxy needs Proxy.DestinationServiceName")
    if not definition.default_port and not definition.socket_path:
        problems.append("a connect-proxy needs a Port or a SocketPath")
    if proxy.local_service_socket_path and proxy.local_service_port:
        problems.append("Proxy.LocalServiceSocketPath excludes Proxy.LocalServicePort")
    if problem := _path_problem("Proxy.LocalServiceSocketPath", proxy.local_service_socket_path):
        problems.append(problem)
    if connect.native:
        problems.append("Connect.Native is for services without a proxy; remove it")
    return problems + _upstream_problems(proxy.upstreams or ()) + _expose_problems(proxy.expose)


def _upstream_problems(upstreams: Iterable[UpstreamDefinition]) -> list[str]:
    problems: list[str] = []
    destinations: set[tuple[str, str, str, str]] = set()
    binds: set[str] = set()
    for spec in upstreams:
        problem = _upstream_problem(spec)
        if problem:
            problems.append(problem)
            continue
        kind, name = spec.destination_type or "service", spec.destination_name
        destination = (kind, name, spec.destination_namespace, spec.datacenter)
        bind = spec.local_bind_socket_path or (
            f"{spec.local_bind_address or '127.0.0.1'}:{spec.local_bind_port}"
        )
        if destination in destinations:
            problems.append(f'Upstreams has the {kind} "{name}" twice for one datacenter')
        elif bind in binds:
            problems.append(f'two Upstreams listen on "{bind}"; give each its own')
        destinations.add(destination)
        binds.add(bind)
    return problems


def _upstream_problem(spec: UpstreamDefinition) -> str:
    if spec.destination_type not in {"", "service", "prepared_query"}:
        return (
            f'an upstream\'s DestinationType is "{spec.destination_type}"; use service or '
            "prepared_query"
        )
    if not spec.destination_name:
        return "an upstream needs a DestinationName"
    if not spec.local_bind_port and not spec.local_bind_socket_path:
        return (
            f'the upstream "{spec.destination_name}" needs a LocalBindPort or a LocalBindSocketPath'
        )
    return _socket_problem(spec)


def _socket_problem(spec: UpstreamDefinition) -> str:
    path, mode = spec.local_bind_socket_path, spec.local_bind_socket_mode
    if path and (spec.local_bind_port or spec.local_bind_address):
        return "upstream LocalBindSocketPath excludes LocalBindAddress and LocalBindPort"
    if mode and not (path and SOCKET_MODE.fullmatch(mode)):
        return "upstream LocalBindSocketMode needs LocalBindSocketPath, and is octal such as 0600"
    return _path_problem("upstream LocalBindSocketPath", path)


def _path_problem(field: str, path: str) -> str:
    if "\0" in path or len(path.encode(errors="replace")) > MAX_SOCKET_PATH:
        return f"{field} must have at most {MAX_SOCKET_PATH} bytes, and no NUL"
    return ""


def _expose_problems(expose: Expose) -> list[str]:
    problems: list[str] = []
    paths: set[str] = set()
    ports: set[int] = set()
    for spec in expose.paths:
        if not spec.path:
            problems.append("Expose.Paths: each needs a Path")
        if spec.path in paths:
            problems.append(f'Expose.Paths has the Path "{spec.path}" twice')
        if spec.listener_port in ports:
            problems.append(f"Expose.Paths has the ListenerPort {spec.listener_port} twice")
        paths.add(spec.path)
        ports.add(spec.listener_port)
        if not 0 < spec.listener_port <= 65535:
            problems.append(
                f"Expose.Paths: ListenerPort is {spec.listener_port}; a port is from 1 to "
                f"{MAX_PORT}"
            )
        if spec.protocol not in {"", "http", "http2"}:
            problems.append(
                f'Expose.Paths: the Protocol of "{spec.path}" is "{spec.protocol}"; use http or '
                "http2"
            )
    return problems


def _gateway_problems(
    definition: ServiceDefinition, proxy: ProxyDefinition, connect: ConnectDefinition
) -> list[str]:
    kind = definition.kind
    problems: list[str] = []
    if not definition.default_port and kind in {"mesh-gateway", "terminating-gateway"}:
        problems.append(f"a {kind} needs a Port")
    if connect.sidecar_service is not None:
        problems.append(f"SidecarService does not apply to the kind {kind}; remove it")
    spec = {
        "DestinationServiceName": proxy.destination_service_name,
        "DestinationServiceID": proxy.destination_service_id,
        "LocalServiceAddress": proxy.local_service_address,
        "LocalServicePort": proxy.local_service_port,
        "Upstreams": proxy.upstreams,
    }
    return problems + [
        f"Proxy.{member} does not apply to the kind {kind}; remove it"
        for member, value in spec.items()
        if value
    ]

"""The services that registrator's ``SERVICE_*`` labels and variables ask for."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from lictor.connect.units.labels import Port, Request, Unusable, parse_port

from .containers import Config, Container

VARIABLE: Final = re.compile(r"SERVICE_([0-9]+_)?(NAME|TAGS|ID|IGNORE|CHECK_[A-Z_]+)=")
"""The variables that are read. Another one may hold a secret, even if it has this prefix."""
NO_EFFECT: Final = re.compile(r"SERVICE_([0-9]+_)?(ID|CHECK_(INITIAL_STATUS|DEREGISTER_AFTER))")
_SETTING: Final = re.compile(r"SERVICE_(?:([0-9]+)_)?(.+)")
_LABELS: Final = {
    "name": "service",
    "tags": "tags",
    "check_interval": "check.interval",
    "check_timeout": "check.timeout",
    "check_tls_skip_verify": "check.tls-skip-verify",
}
_CHECKS: Final = {
    "check_http": "{}",
    "check_https": "https:{}",
    "check_tcp": "tcp",
    "check_grpc": "grpc",
}


def settings_of(container: Container, config: Config) -> dict[str, str]:
    """Its ``SERVICE_*`` variables and labels."""
    variables = dict(each.split("=", 1) for each in config.env or () if VARIABLE.match(each))
    labels = container.labels or {}
    return variables | {key: value for key, value in labels.items() if _SETTING.fullmatch(key)}


def without_effect(settings: Iterable[str], config: Config, ports: Sequence[Port]) -> Iterator[str]:
    """The ``settings`` that are ignored. One for a port must name the port inside the container."""
    numbers = {str(port.number) for port in ports}
    numbers.update(port_text.partition("/")[0] for port_text in config.exposed_ports or ())
    for key in settings:
        match = _SETTING.fullmatch(key)
        if NO_EFFECT.fullmatch(key) or (match and match[1] and match[1] not in numbers):
            yield key


def requests(container: Container, config: Config, ports: Sequence[Port]) -> list[Request]:
    """One for each port that is not ignored. Raises Unusable."""
    groups: dict[str, dict[str, str]] = {}
    for key, value in settings_of(container, config).items():
        if value and not NO_EFFECT.fullmatch(key) and (match := _SETTING.fullmatch(key)):
            groups.setdefault(match[1] or "", {})[match[2].lower()] = value
    general = groups.pop("", {})
    if "ignore" in general:
        return []
    if container.host_config.network_mode == "host":
        ports = sorted(map(parse_port, config.exposed_ports or ()))
    if not ports:
        raise Unusable(
            "it has no port to register: publish one, or expose one with -network or in the"
            " host's network"
        )
    name = general.get("name") or _default_name(container, config.image)
    has_tcp = any(port.protocol == "tcp" for port in ports)
    found = []
    for port in ports:
        for_port = groups.get(str(port.number), {})
        if "ignore" in for_port:
            continue
        default = {"service": f"{name}-{port.number}" if len(ports) > 1 else name}
        values = _as_labels(general) | default | _as_labels(for_port)
        if port.protocol == "udp":
            values["tags"] = f"{values.get('tags', '')},udp"
            if has_tcp:  # the check is meant for that port
                values.pop("check", None)
        found.append(Request(port, values))
    return found


def _default_name(container: Container, image: str) -> str:
    if re.fullmatch(r"(sha256:)?[0-9a-f]{12,64}", image):  # an ID, and not a name
        return container.default_name
    return re.split(r"[:@]", image.rpartition("/")[2])[0]


def _as_labels(settings: Mapping[str, str]) -> dict[str, str]:
    if len(settings.keys() & _CHECKS.keys()) > 1:
        raise Unusable("a port can have only one kind of SERVICE_CHECK")
    values = {}
    for key, value in settings.items():
        if key in _CHECKS:
            values["check"] = _CHECKS[key].format(value)
        elif key.startswith("check_") and key not in _LABELS:
            raise Unusable(f"{f'SERVICE_{key[:80].upper()}'!r} is not supported: use a HEALTHCHECK")
        else:
            values[_LABELS.get(key, f"meta.{key}")] = value
    return values

"""The services that ``lictor.*`` labels ask for. Labels are untrusted: an image can set them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from lictor.connect.errors import ConnectError
from lictor.connect.intentions import allow_label
from lictor.registry.compat import durations
from lictor.registry.compat.durations import InvalidDuration
from lictor.runtime.os_text import FALSE, TRUE

MESH: Final = "lictor.mesh"
PUBLIC: Final = "lictor.public"
CLOSED: Final = "lictor.closed"
BALANCE: Final = "lictor.balance"
ALLOW: Final = allow_label.LABEL
BOOLEANS: Final = dict.fromkeys(TRUE, True) | dict.fromkeys(FALSE, False)
META_KEY: Final = re.compile(r"(?!consul-)[A-Za-z0-9_-]{1,128}")
MAX_NUMBER: Final = 65535
"""The highest port, and the highest weight."""
_LABEL: Final = re.compile(
    r"lictor\.(?:([0-9]+)\.)?"
    r"(service|port|tags|meta\..+|check(?:\.(?:interval|timeout|tls-skip-verify))?)"
)
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
_OWN_META: Final = ("external-source", "external-docker-", "external-k8s-", "lictor-")


class Unusable(ConnectError):
    """A container cannot be registered, for the reason in the message."""


class Port(NamedTuple):
    """A port inside a container."""

    number: int
    protocol: str = "tcp"


class Request:
    """One service of a container. ``values`` are labels without their prefix. Raises Unusable."""

    def __init__(self, port: Port, values: Mapping[str, str]) -> None:
        self._values = values
        self.port = port
        self.name = values["service"]
        if not _NAME.fullmatch(self.name):
            raise Unusable(
                f"the name {self.name[:80]!r} must be 1 to 63 letters, digits, dashes or"
                " underscores: choose another with the label lictor.service"
            )
        if self.name.lower() == "consul":
            raise Unusable("the name consul is reserved for the servers")
        if re.fullmatch(r"""(["']).*\1""", tags := values.get("tags", "")):
            tags = tags[1:-1] if tags.count(tags[0]) == 2 else tags  # as in `- lictor.tags="a,b"`
        self.tags = tuple(dict.fromkeys(split_tags(tags)))
        self.meta = {
            key.removeprefix("meta."): text
            for key, text in values.items()
            if key.startswith("meta.")
        }
        for key in self.meta:
            if not META_KEY.fullmatch(key) or key.startswith(_OWN_META):
                raise Unusable(f"the metadata key {key[:80]!r} is invalid or reserved")

    def check(self, target: str) -> dict[str, Any] | None:
        """The definition of its check, which can reach only ``target``. Raises Unusable."""
        values = self._values
        if (text := values.get("check")) is None:
            return None
        if self.port.protocol != "tcp":
            raise Unusable("only a TCP port can have a check")
        check: dict[str, Any]
        if text.lower() in {"tcp", "grpc"}:
            check = {text.upper(): target}
        elif match := re.fullmatch(r"(https:)?(/(?!/)[!-~]{0,1024})", text):
            check = {
                "HTTP": f"{match[1] or 'http:'}//{target}{match[2]}",
                "DisableRedirects": True,
                "TLSSkipVerify": boolean(values, "check.tls-skip-verify"),
            }
        else:
            raise Unusable("the check must be /PATH, https:/PATH, tcp or grpc, without a host")
        if "check.interval" in values:
            check["Interval"] = _duration("interval", values["check.interval"], minimum=1)
        if "check.timeout" in values:
            check["Timeout"] = _duration("timeout", values["check.timeout"], minimum=0.001)
        return check


def requests(labels: Mapping[str, str], ports: Sequence[Port]) -> list[Request]:
    """What the ``lictor.*`` ``labels`` of a container with ``ports`` ask for. Raises Unusable."""
    groups: dict[str, dict[str, str]] = {}
    for key, value in sorted(labels.items()):
        if not (match := _LABEL.fullmatch(key)):
            raise Unusable(f"the label {key[:80]!r} is unknown")
        groups.setdefault(match[1] or "", {})[match[2]] = value
    found = []
    for number, values in groups.items():
        prefix = f"lictor.{number}." if number else "lictor."
        if "service" not in values:
            raise Unusable(f"the label {prefix}service is missing")
        if "check" not in values and any(key.startswith("check.") for key in values):
            raise Unusable(f"the label {prefix}check is missing")
        text = values.get("port", number)
        found.append(Request(parse_port(text) if text else _only(ports), values))
    return found


def lacks_name(labels: Mapping[str, str]) -> bool:
    """Whether ``lictor.service`` is missing. Labels that all name their port do not need it."""
    are_numbered = labels and all(re.match(r"lictor\.[0-9]", key) for key in labels)
    return "lictor.service" not in labels and not are_numbered


def qualified(name: str, scope: str) -> str:
    """``NAME--SCOPE``, unless ``name`` has a scope already, or there is no ``scope``."""
    return f"{name}--{scope}" if name and scope and "--" not in name else name


def allowed_callers(text: str, scope: str) -> str:
    """The label ``lictor.allow``, with the names that the mesh uses. Raises Unusable."""
    try:
        entries = [
            allow_label.Entry(qualified(caller, scope).removesuffix(allow_label.UNSCOPED), port)
            for caller, port in allow_label.parse(text, has_scope=bool(scope))
        ]
        allow_label.parse(normalized := allow_label.as_text(entries))  # a name may now be too long
    except allow_label.InvalidLabel as error:
        raise Unusable(f"the label {ALLOW} is invalid: {error}") from error
    return normalized


def parse_port(text: str) -> Port:
    """Raises Unusable."""
    match = re.fullmatch(r"([0-9]{1,5})(?:/(tcp|udp|sctp))?", text)
    if not match or not 0 < int(match[1]) <= MAX_NUMBER:
        raise Unusable(f"{text[:80]!r} is not a port, such as 80 or 53/udp")
    return Port(int(match[1]), match[2] or "tcp")


def boolean(values: Mapping[str, str], key: str) -> bool:
    """False if ``key`` is absent. Raises Unusable."""
    if (value := BOOLEANS.get(values.get(key, "false"))) is None:
        raise Unusable(f"{key} must be true or false")
    return value


def split_tags(text: str) -> list[str]:
    """The tags between the commas of ``text``. A backslash escapes a comma."""
    parts = (part.replace("\\,", ",").strip() for part in re.split(r"(?<!\\),", text))
    return list(filter(None, parts))


def _only(ports: Sequence[Port]) -> Port:
    if not ports:
        raise Unusable("it has no port to register: publish one, or set the label lictor.port")
    if len(ports) > 1:
        raise Unusable(f"it has {len(ports)} ports: choose one with the label lictor.port")
    return ports[0]


def _duration(name: str, text: str, *, minimum: float) -> str:
    message = f"the check's {name} must be a duration of at least {durations.format(minimum)}"
    try:
        seconds = durations.parse(text)
    except (InvalidDuration, ValueError) as error:
        raise Unusable(message) from error
    if seconds < minimum:
        raise Unusable(message)
    return text

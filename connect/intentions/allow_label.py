"""The label ``lictor.allow``: the callers that one container admits, and at which ports.

Pure. The label only narrows, so a call that it admits still needs the consent of the intentions.
Both data planes, ``explain`` and the doctor call :meth:`AllowList.refusal`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from lictor.connect.errors import ConnectError
from lictor.connect.records import PUBLIC_PORTS

LABEL: Final = "lictor.allow"
CONFIG_KEY: Final = "lictor_allow"
"""The key in the ``Config`` of a container's proxy that holds the label, with qualified names."""
UNSCOPED: Final = "--"
"""In a label, the ending of a name that belongs to no Compose project."""
WILDCARD: Final = "*"
"""``*--SCOPE`` lists every service of a Compose project or a Kubernetes namespace."""

DECLARED_PORT: Final = 0
UNNAMED_PORT: Final = -1
"""Stands for every port that the label does not name."""
MAX_PORT: Final = 65535
MAX_ENTRIES: Final = 256
MAX_NAMED_PORTS: Final = 32
"""Envoy needs a filter chain for each."""

NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,255}")
_ENTRY: Final = re.compile(rf"(\*|(?:\*--)?{NAME.pattern})(?::([0-9]{{1,5}}))?")


class InvalidLabel(ValueError, ConnectError):
    """The label is malformed. The owner of the container can correct it."""


class Entry(NamedTuple):
    """One item of the label."""

    caller: str
    port: int | None = None
    """``None`` for all ports."""


def parse(text: str, *, has_scope: bool = False) -> list[Entry]:
    """The entries of a label such as ``web, prometheus:9187``. Raises InvalidLabel.

    A bare ``*`` is valid only with ``has_scope``, and the caller must then add that scope.
    """
    items = [item for part in text.split(",") if (item := part.strip())]
    if len(items) > MAX_ENTRIES:
        raise InvalidLabel(f"it has more than {MAX_ENTRIES} entries")
    entries = []
    for item in items:
        match = _ENTRY.fullmatch(item)
        if not match or (match[2] and not 0 < int(match[2]) <= MAX_PORT):
            raise InvalidLabel(
                f"{item[:80]!r} is not SERVICE or *--SCOPE, with an optional :PORT, "
                "as in 'web, prometheus:9187, *--monitoring'"
            )
        if match[1] == WILDCARD and not has_scope:
            raise InvalidLabel(
                "'*' means the own project or namespace, and this service has none: name one, as "
                "in '*--shop', or remove the label to admit all that the intentions allow"
            )
        entries.append(Entry(match[1], int(match[2]) if match[2] else None))
    if len({entry.port for entry in entries} - {None}) > MAX_NAMED_PORTS:
        raise InvalidLabel(f"it names more than {MAX_NAMED_PORTS} ports")
    return entries


def as_text(entries: Iterable[Entry]) -> str:
    """The label that has ``entries``, sorted and without repetitions."""
    items = {caller if port is None else f"{caller}:{port}" for caller, port in entries}
    return ", ".join(sorted(items))


def is_in_scope(source: str, endings: tuple[str, ...]) -> bool:
    """Whether ``source`` is a name followed by one of ``endings``, each a ``--SCOPE``."""
    return source[1:].endswith(endings)


class AllowList(msgspec.Struct, frozen=True, kw_only=True):
    """The label of one container, with the ports that a decision must know."""

    ports_by_caller: dict[str, tuple[int, ...]] = msgspec.field(default_factory=dict)
    """The listed services and ``*--SCOPE`` entries. An empty tuple stands for all ports."""
    declared_port: int = 0
    """The port to which the proxy's public listener leads; 0 if there is none."""
    public_ports: tuple[int, ...] = ()
    """The label does not apply to these."""
    error: str = ""
    """Why the label is invalid. It then admits no caller."""

    @classmethod
    def of_proxy(
        cls, config: Mapping[str, Any], meta: Mapping[str, str], declared_port: int
    ) -> AllowList | None:
        """The list in a proxy's registration; ``None`` if its container lacks the label."""
        if CONFIG_KEY not in config:
            return None
        if not isinstance(text := config[CONFIG_KEY], str):
            return cls(error="it is not text")
        try:
            entries = parse(text)
        except InvalidLabel as error:
            return cls(error=str(error))
        ports: dict[str, set[int | None]] = {}
        for caller, port in entries:
            ports.setdefault(caller, set()).add(port)
        public = meta.get(PUBLIC_PORTS, "").split(",")
        return cls(
            ports_by_caller={
                caller: () if None in named else tuple(sorted(filter(None, named)))
                for caller, named in sorted(ports.items())
            },
            declared_port=declared_port,
            public_ports=tuple(int(port) for port in public if re.fullmatch("[0-9]{1,5}", port)),
        )

    @property
    def named_ports(self) -> list[int]:
        """The ports at which it admits other callers than at :data:`UNNAMED_PORT`, ascending."""
        named = {port for ports in self.ports_by_caller.values() for port in ports}
        return sorted(named.difference(self.public_ports))

    def is_public(self, port: int) -> bool:
        """Whether the label leaves ``port`` to the intentions alone."""
        return (port or self.declared_port) in self.public_ports

    def ports_of(self, source: str) -> tuple[int, ...] | None:
        """The ports of all entries that cover ``source``: empty for all, ``None`` if unlisted."""
        found = self.ports_by_caller.get(source)
        at = source.find(UNSCOPED, 1)
        while at > 0 and found != ():
            if (ports := self.ports_by_caller.get(WILDCARD + source[at:])) is not None:
                found = tuple(sorted({*found, *ports})) if found and ports else ports
            at = source.find(UNSCOPED, at + 1)
        return found

    def refusal(self, source: str, port: int = DECLARED_PORT) -> str:
        """Why the label denies a call from ``source`` to ``port``; empty if it admits the call."""
        if self.error:
            return f"the label {LABEL} is invalid: {self.error}"
        if self.is_public(port):
            return ""
        ports = self.ports_of(source)
        if ports is None:
            return f"the label {LABEL} does not list {source}"
        if not ports or (port or self.declared_port) in ports:
            return ""
        noun = "port" if len(ports) == 1 else "ports"
        return f"the label {LABEL} admits {source} only at {noun} {', '.join(map(str, ports))}"

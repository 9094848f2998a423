"""Finds the checks of a definition that a closed port would refuse to the agent. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from lictor.run.definition import Definition

SCHEME_PORTS: Final = {"http": 80, "https": 443}


def refused_checks(definition: Definition) -> list[dict[str, Any]]:
    """The checks of ``definition`` that may call the program's port directly."""
    assert definition.program is not None
    port = definition.program.port
    is_exposed = (definition.sidecar["Proxy"].get("Expose") or {}).get("Checks")
    direct = ("TCP", "H2PING") if is_exposed else ("TCP", "H2PING", "HTTP", "GRPC")

    def is_refused(check: Mapping[str, Any]) -> bool:
        if check.get("Args") or check.get("ScriptArgs"):  # a script does not say what it calls
            return not check.get("DockerContainerID")
        return any(_port_of(check[kind]) == port for kind in direct if check.get(kind))

    return list(filter(is_refused, definition.checks))


def _port_of(target: str) -> int | None:
    found = re.match(r"(\w+://)?[^/?]*:([0-9]{1,5})([/?]|$)", target)
    return int(found[2]) if found else SCHEME_PORTS.get(target.partition("://")[0].lower())

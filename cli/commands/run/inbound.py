"""The flags ``-protocol`` and ``-close-port`` of ``lictor run``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from lictor.cli.console.flags import BOOL, Flag, Kind
from lictor.process.errors import Failure
from lictor.run.definition import program_address, proxy_of

NEED_ENVOY: Final = ("http2", "grpc")
PROTOCOLS: Final = ("tcp", "http", *NEED_ENVOY)
SCHEME_PORTS: Final = {"http": 80, "https": 443}


def check_inbound(service: Mapping[str, Any], values: Mapping[str, Any], *, is_auto: bool) -> None:
    """Raise Failure if these flags cannot work for ``service``."""
    own, protocol = program_address(service), values["protocol"]
    if (protocol or values["close_port"]) and not (own or is_auto):
        raise Failure("Error: nothing calls a job, so -protocol and -close-port need -port")
    defined = (proxy_of(service).get("Config") or {}).get("protocol")
    if protocol and defined and str(defined).lower() != protocol:
        raise Failure(f"Error: -protocol={protocol} differs from {defined} in the definition")
    if not (values["close_port"] and own):
        return
    if own.path:
        raise Failure("Error: -close-port needs a port; file permissions protect a Unix socket")
    is_exposed = (proxy_of(service).get("Expose") or {}).get("Checks")
    direct = ("TCP", "H2PING") if is_exposed else ("TCP", "H2PING", "HTTP", "GRPC")
    for check in filter(None, (service.get("Check"), *service.get("Checks", ()))):
        for target in filter(None, map(check.get, direct)):
            if _port_of(target) == own.port:
                raise Failure(
                    f"Error: -close-port would keep the agent's check of {target} out; remove it"
                    " from the definition, and use -check or -check-command"
                )


def _port_of(target: str) -> int | None:
    found = re.match(r"(\w+://)?[^/?]*:([0-9]{1,5})([/?]|$)", target)
    return int(found[2]) if found else SCHEME_PORTS.get(target.partition("://")[0])


def _protocol(text: str) -> str:
    if text.lower() not in PROTOCOLS:
        raise ValueError(f"expected one of {', '.join(PROTOCOLS)}")
    return text.lower()


def inbound_flags() -> list[Flag]:
    """The flags for :func:`check_inbound`."""
    return [
        Flag(
            "-protocol",
            Kind("name", _protocol),
            "Declare what the program speaks: tcp, http, http2 or grpc. Implies -mesh, and the last"
            " two imply -envoy.",
        ),
        Flag(
            "-close-port",
            BOOL,
            "Close the program's port to other hosts and users, so that they must use the sidecar."
            " Needs CAP_NET_ADMIN. Implies -mesh.",
        ),
    ]

"""The flags ``-protocol``, ``-close-port`` and ``-rules-only`` of ``lictor run``."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from lictor.cli.console.flags import BOOL, Flag, Kind
from lictor.connect.firewall.kernel import FirewallError
from lictor.connect.firewall.rules import PortUse
from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.run.definition import program_address, proxy_of
from lictor.run.firewall import lasting_tables
from lictor.run.sockets import is_own_host

NEED_ENVOY: Final = ("http2", "grpc")
PROTOCOLS: Final = ("tcp", "http", *NEED_ENVOY)
SCHEME_PORTS: Final = {"http": 80, "https": 443}
UNIT_VARIABLE: Final = "LICTOR_RUN_UNIT"
"""The instance of ``lictor-run@`` whose options these are."""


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


def settle_firewall(
    service: Mapping[str, Any], args: Sequence[str], values: Mapping[str, Any], *, is_required: bool
) -> None:
    """Bring the rules that outlast a run into line with its flags.

    Raises Failure if that ``is_required`` and impossible. Most runs lack the privilege.
    """
    own = program_address(service)
    port = own.port if own and own.port < 65536 and is_own_host(own.host) else 0
    if not (port or args):
        if is_required:
            raise Failure("Error: -rules-only needs the -port of a program on this host")
        return
    use = PortUse(
        port=port,
        is_closed=values["close_port"],
        has_program=bool(args),
        service=service["Name"],
        unit=os.environ.get(UNIT_VARIABLE, ""),
    )
    try:
        for note in lasting_tables.settle(use):
            echo(note, err=True)
    except FirewallError as error:
        if is_required:
            raise Failure(f"Error: -rules-only failed: {error}; {lasting_tables.NEEDS}") from error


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
        Flag(
            "-rules-only",
            BOOL,
            "Only close the port, or without -close-port open it again, and exit. Needs no agent.",
        ),
    ]

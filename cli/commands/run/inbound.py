"""The flags ``-protocol``, ``-public``, ``-close-port`` and ``-rules-only`` of ``lictor run``."""

from __future__ import annotations

import os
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

AUTO: Final = "auto"
NEED_ENVOY: Final = ("http2", "grpc")
PROTOCOLS: Final = ("tcp", "http", *NEED_ENVOY)
UNIT_VARIABLE: Final = "LICTOR_RUN_UNIT"
"""The instance of ``lictor-run@`` whose options these are."""
CLOSES_VARIABLE: Final = "LICTOR_UNIT_CLOSES_PORTS"
"""Set by the units that always grant CAP_NET_ADMIN, which those of 0.6.0 do not."""
MESH_FLAGS: Final = ("mesh", "upstream", "protocol", "close_port", "envoy", "node_proxy")


def is_in_mesh(service: Mapping[str, Any], values: Mapping[str, Any]) -> bool:
    """Whether the flags or the definition ask for a sidecar."""
    return any(map(values.get, MESH_FLAGS)) or "SidecarService" in service.get("Connect", {})


def has_old_unit() -> bool:
    """Whether a unit starts this run that grants CAP_NET_ADMIN only with ``-close-port``."""
    is_unit = UNIT_VARIABLE in os.environ or "LICTOR_DROP_NET_ADMIN" in os.environ
    return is_unit and CLOSES_VARIABLE not in os.environ


def closes_port(service: Mapping[str, Any], values: Mapping[str, Any]) -> bool:
    """Whether the run closes its program's port, wherever it can. Raises Failure."""
    if values["close_port"] and values["public"]:
        raise Failure("Error: -public and -close-port exclude each other")
    if values["public"]:
        return False
    address = program_address(service)
    has_port = bool(address.port) if address else values["port"] == AUTO
    # Under an old unit only -rules-only has the capability, and its rules would refuse the run.
    is_default = has_port and is_in_mesh(service, values) and not has_old_unit()
    return bool(values["close_port"]) or is_default


def check_inbound(service: Mapping[str, Any], values: Mapping[str, Any], *, is_auto: bool) -> None:
    """Raise Failure if these flags cannot work for ``service``."""
    address, protocol = program_address(service), values["protocol"]
    if (protocol or values["close_port"] or values["public"]) and not (address or is_auto):
        raise Failure("Error: nothing calls a job; -protocol, -public and -close-port need -port")
    defined = (proxy_of(service).get("Config") or {}).get("protocol")
    if protocol and defined and str(defined).lower() != protocol:
        raise Failure(f"Error: -protocol={protocol} differs from {defined} in the definition")
    if values["close_port"] and address and address.path:
        raise Failure("Error: -close-port needs a port; file permissions protect a Unix socket")


def settle_firewall(
    service: Mapping[str, Any], args: Sequence[str], values: Mapping[str, Any], *, is_required: bool
) -> None:
    """Bring the rules that outlast a run into line with its flags.

    Raises Failure if that ``is_required`` and impossible. Most runs lack the privilege.
    """
    address = program_address(service)
    port = address.port if address and address.port < 65536 and is_own_host(address.host) else 0
    if not (port or args):
        if is_required:
            raise Failure("Error: -rules-only needs the -port of a program on this host")
        return
    use = PortUse(
        port=port,
        is_closed=closes_port(service, values),
        is_required=values["close_port"],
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
        return
    if use.is_closed and not args and use.lasting_name in lasting_tables.existing():
        command = lasting_tables.opening_command(use.lasting_name)
        echo(f"Port {port} is closed; to open it, run `{command}`", err=True)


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
        Flag("-public", BOOL, "Keep the port of a program in the mesh open to direct callers."),
        Flag(
            "-close-port",
            BOOL,
            "Fail if the program's port cannot be closed to other hosts and users, which needs"
            " CAP_NET_ADMIN. Implies -mesh.",
        ),
        Flag(
            "-rules-only",
            BOOL,
            "Only close the port, or with -public open it again, and exit. Needs no agent.",
        ),
    ]

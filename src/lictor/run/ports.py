"""The ports that ``lictor run`` chooses, and the variables that pass them to the program. Pure.

The search for a port starts at a hash of the service. So a restarted instance usually gets its
last port again, which is the only one that direct callers know while the servers are down.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Any, Final

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import LOOPBACK

from .definition import program_address, proxy_of, upstreams_of
from .options import RunFailed

PORTS: Final = range(22000, 30000)
"""Above the sidecars' ports; below those of Kubernetes nodes, and those of outgoing connections."""


def address_variable(upstream: str) -> str:
    """The name of the variable for ``upstream``: ``user-db`` has ``USER_DB_ADDR``."""
    return re.sub(r"^(?=\d)|\W", "_", upstream, flags=re.ASCII).upper() + "_ADDR"


def upstreams_without_port(service: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The upstreams of ``service`` that need a port."""
    listed = proxy_of(service).get("Upstreams") or ()
    return [it for it in listed if not (it.get("LocalBindPort") or it.get("LocalBindSocketPath"))]


def choose_ports(
    service: dict[str, Any],
    registered: Iterable[Mapping[str, Any]],
    take: Callable[[Address], bool],
    *,
    is_auto: bool,
) -> dict[str, str]:
    """Put the missing ports into ``service``, and return their variables. Raises RunFailed.

    ``registered`` has the agent's services, which may be down now. ``take`` reserves a free port.
    """
    excluded, variables = _claimed_ports(service, registered), {}
    identity = (service["Name"], service.get("Tags"), sorted(service.get("Meta", {}).items()))

    def choose(host: str, variable: str) -> Address:
        first = zlib.crc32(ascii((identity, variable)).encode()) % len(PORTS)
        for port in chain(PORTS[first:], PORTS[:first]):
            if port not in excluded and take(address := Address(host=host, port=port)):
                excluded.add(port)
                return address
        raise RunFailed(f"no port from {PORTS[0]} to {PORTS[-1]} is free for {variable}")

    if is_auto:
        host = proxy_of(service).get("LocalServiceAddress") or LOOPBACK
        service["Port"] = service.get("Port") or choose(host, "PORT").port
        variables["PORT"] = str(service["Port"])
    for each in upstreams_without_port(service):
        variable = address_variable(each.get("DestinationName", ""))
        address = choose(each.get("LocalBindAddress") or LOOPBACK, variable)
        each["LocalBindPort"], variables[variable] = address.port, str(address)
    return variables


def _claimed_ports(service: Mapping[str, Any], registered: Iterable[Mapping[str, Any]]) -> set[int]:
    """A killed instance of ``service`` may still be registered, and its port is free to take."""
    addresses = [program_address(service), *upstreams_of(proxy_of(service))]
    ports = {service.get("Connect", {}).get("SidecarService", {}).get("Port", 0)}
    for other in registered:
        addresses += upstreams_of(other.get("Proxy") or {})
        if other["Service"] != service["Name"]:
            ports.add(other.get("Port", 0))
    return ports | {each.port for each in addresses if each}

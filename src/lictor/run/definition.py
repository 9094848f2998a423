"""What ``lictor run`` registers for one instance. Pure.

``run`` probes the program itself and reports to a TTL check, because the agent may be in another
network namespace, and would probe only at its next interval.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy
from typing import Any, Final

from lictor import phrases
from lictor.connect.proxycfg.registrations import OWN_PROXY
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.spec import ANY_ADDRESS, LOOPBACK, SOURCE_ADDRESS
from lictor.connect.records import OUTBOUND_ONLY, READY_CHECK

from .options import DataPlane

UNUSED_PORT: Final = 9
"""A proxy's registration needs a port, although that of a job opens none."""
READY_TTL: Final = "24h"
"""It outlasts a restart of the agent. The heartbeat's check notices the death of ``run``."""


class Definition:
    """The registration of ``service``, with IDs that ``suffix`` makes unique.

    ``address`` is advertised if the service has none. ``origin`` says where its user edits it.
    """

    def __init__(
        self,
        service: Mapping[str, Any],
        data_plane: DataPlane,
        *,
        suffix: str,
        address: str,
        origin: str = "",
    ) -> None:
        self.origin = origin
        own = self._service = deepcopy(dict(service))
        self.name: str = own["Name"]
        self.id = own["ID"] = f"{own.get('ID') or self.name}-{suffix}"
        self.address = own["Address"] = own.get("Address") or address
        self.proxy_id = f"{self.id}-sidecar-proxy" if data_plane else ""
        self.ready_check = {
            "CheckID": f"service:{self.id}:ready",
            "Name": READY_CHECK,
            "TTL": READY_TTL,
            "Status": "critical",
        }
        """Part of :meth:`body`, like ``sidecar``: a change applies to later registrations."""
        own["Checks"] = [*_take_checks(own, suffix), self.ready_check]
        self.sidecar: dict[str, Any] = sidecar_of(own) if data_plane else {}
        self._proxy: dict[str, Any] = self.sidecar.setdefault("Proxy", {})
        alias = {"Name": f"{phrases.SIDECAR_ALIAS} {self.id}", "AliasService": self.id}
        self.sidecar["Checks"] = [*_take_checks(self.sidecar, suffix), alias]
        self.sidecar["Meta"] = dict(self.sidecar.get("Meta") or own.get("Meta") or {})
        if data_plane != "node-proxy":
            self.sidecar["Meta"][OWN_PROXY] = data_plane
        self.program = program_address(own)
        """Where the program listens; ``None`` for a job."""
        self.variables = {"LICTOR_SERVICE_ID": self.id}
        """What the program learns of its instance."""

    def body(self) -> dict[str, Any] | None:
        """What to register. A job has only its proxy, and outside the mesh nothing."""
        if self.program is not None:
            return self._service
        if not self.proxy_id:
            return None
        return {
            "Kind": "connect-proxy",
            "ID": self.proxy_id,
            "Name": f"{self.name}-sidecar-proxy",
            "Port": UNUSED_PORT,
            "Tags": self._service.get("Tags"),
            "Meta": self.sidecar["Meta"] | {OUTBOUND_ONLY: "true"},
            "Locality": self._service.get("Locality"),
            "Proxy": self._proxy | {"DestinationServiceName": self.name},
        }

    def dial(self, program: Address) -> None:
        """Have the sidecar call the host of ``program``, from its source address."""
        if program.host != self._proxy.get("LocalServiceAddress", LOOPBACK):
            self._proxy["LocalServiceAddress"] = program.host
        if program.source:
            self._proxy.setdefault("Config", {})[SOURCE_ADDRESS] = program.source
        else:
            self._proxy.get("Config", {}).pop(SOURCE_ADDRESS, None)

    @property
    def checks(self) -> list[dict[str, Any]]:
        """The checks of the service and of its sidecar. A change applies to later registrations."""
        return [*self._service["Checks"], *self.sidecar["Checks"]]

    @property
    def public(self) -> Address | None:
        """Where the sidecar accepts mesh connections, once it has a port."""
        config = self._proxy.get("Config") or {}
        port = config.get("bind_port") or self.sidecar.get("Port")
        if self.program is None or not port:
            return None
        return Address(host=config.get("bind_address") or ANY_ADDRESS, port=int(port))

    @property
    def upstreams(self) -> dict[Address, str]:
        """The name of each upstream, by the address of its listener."""
        return upstreams_of(self._proxy)


def sidecar_of(service: dict[str, Any]) -> dict[str, Any]:
    """The sidecar in ``service``, which is added if there is none."""
    sidecar: dict[str, Any] = service.setdefault("Connect", {}).setdefault("SidecarService", {})
    return sidecar


def proxy_of(service: Mapping[str, Any]) -> Mapping[str, Any]:
    """The ``Proxy`` of the sidecar in ``service``; empty if there is none."""
    proxy: Mapping[str, Any] = service.get("Connect", {}).get("SidecarService", {}).get("Proxy", {})
    return proxy


def program_address(service: Mapping[str, Any]) -> Address | None:
    """Where the program of ``service`` listens, if it does."""
    proxy = proxy_of(service)
    named = (each.get("Port") for each in service.get("Ports", ()) if each.get("Default"))
    port = proxy.get("LocalServicePort") or service.get("Port") or next(named, 0)
    if path := proxy.get("LocalServiceSocketPath") or (not port and service.get("SocketPath")):
        return Address(host="", port=0, path=path)
    return Address(host=proxy.get("LocalServiceAddress") or LOOPBACK, port=port) if port else None


def upstreams_of(proxy: Mapping[str, Any]) -> dict[Address, str]:
    """The upstreams in the ``Proxy`` of a registration: their names, by listener."""
    found = {}
    for each in proxy.get("Upstreams") or ():
        name = each.get("DestinationName", "")
        if path := each.get("LocalBindSocketPath"):
            found[Address(host="", port=0, path=path)] = name
        elif port := each.get("LocalBindPort"):
            found[Address(host=each.get("LocalBindAddress") or LOOPBACK, port=port)] = name
    return found


def _take_checks(service: dict[str, Any], suffix: str) -> list[dict[str, Any]]:
    checks = [each for each in (service.pop("Check", None), *service.pop("Checks", ())) if each]
    for each in checks:
        for key in each.keys() & {"ID", "CheckID"}:
            each[key] = f"{each[key]}-{suffix}"
    return checks

"""Mesh services beside the catalog: those that are exported, and their manual virtual IPs."""

from __future__ import annotations

from collections import defaultdict
from ipaddress import ip_address
from typing import Final, TypedDict

import msgspec

from lictor.connect.discovery.config_entries import KIND_OF, WILDCARD, ExportedServices
from lictor.registry.http.api.lists import by, records
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Propose, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import index_headers
from lictor.registry.http.routing.route_options import AUDIT_DENIED, BLOCKING, RPC
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.mesh import SetManualVirtualIPs
from lictor.registry.model.questions.mesh import NameExported, ReadConfigEntry
from lictor.registry.model.records import Record
from lictor.registry.state.commands.mesh.virtual_ips import NETWORK

MAX_MANUAL_IPS: Final = 64

exported = RouteTable("config", forward="reads", in_primary=True, quirks=RPC)
internal = RouteTable("internal", forward="reads", quirks=RPC)


class Consumers(Record, frozen=True, kw_only=True):
    """Who may import a service."""

    peers: tuple[str, ...]
    """The names of the peered clusters."""


class ResolvedExport(Record, frozen=True, kw_only=True):
    """An exported service, with wildcards resolved."""

    service: str
    """An exported service; ``*`` is expanded."""
    consumers: Consumers
    """Who may import it."""


@exported(
    "GET",
    "/v1/exported-services",
    acl="mesh:read",
    reads=BLOCKING,
    since="1.17",
    listing=records(by("Service"), ResolvedExport, "Service", "Consumers.Peers"),
)
async def list_exported_services(request: Request) -> Reply[list[ResolvedExport]]:
    """List the services in the ``exported-services`` entry, each with its peers."""
    server, read = request.server, request.read_options
    check_datacenter(request.query, request.config.datacenter)
    question = ReadConfigEntry(KIND_OF[ExportedServices], "default")
    answer = await server.read(question, mode=read.mode, index=read.index, wait=read.wait)
    peers: dict[str, set[str]] = defaultdict(set)
    for service in (answer.value.services if answer.value else None) or ():
        for peer in filter(None, (consumer.peer for consumer in service.consumers or ())):
            names = [service.name]
            if service.name == WILDCARD:
                names = (await server.read(NameExported(peer), mode=read.mode)).value
            for name in names:
                peers[name].add(peer)
    headers = index_headers(
        answer.index,
        known_leader=server.known_leader or read.mode != "stale",
        last_contact=server.last_contact if read.mode == "stale" else 0.0,
    )
    found = [
        ResolvedExport(service=name, consumers=Consumers(peers=tuple(sorted(peers[name]))))
        for name in sorted(peers)
    ]
    return Reply.of(found, headers=headers)


class ManualVirtualIPsBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/internal/service-virtual-ip``."""

    service: str = ""
    """The service that gets the addresses."""
    service_name: str = ""
    """Another name for ``Service``."""
    manual_vips: tuple[str, ...] = msgspec.field(name="ManualVIPs", default=())
    """Up to 64 IP addresses outside 240.0.0.0/4. They replace its current manual ones."""


class FormerOwner(TypedDict):
    """A service that lost a manual virtual IP."""

    Peer: str
    """Unused."""
    ServiceName: dict[str, str]
    """The service, under the key ``Name``."""


class AssignedVirtualIPs(TypedDict):
    """Whether the service has a virtual IP, and which services had the manual ones."""

    Found: bool
    """Whether the service can have virtual addresses. If not, nothing was changed."""
    UnassignedFrom: list[FormerOwner]
    """The services that lost one of the addresses."""


@internal(
    "PUT",
    "/v1/internal/service-virtual-ip",
    acl="mesh:write",
    local_acl=True,
    since="1.16",
    audit=AUDIT_DENIED,
    forward="all",
    body=ManualVirtualIPsBody,
)
def assign_virtual_ips(request: Request) -> Propose[AssignedVirtualIPs]:
    """Replace the manual virtual IPs of a service that has a proxy or a routing entry."""
    try:
        body = request.decode(ManualVirtualIPsBody)  # first, so that the audit log has the name
    finally:
        request.require("mesh", "", "write")
    check_datacenter(request.query, request.config.datacenter)
    service = body.service or body.service_name
    if not service:
        raise bad_request("Missing Service")
    if body.service_name not in {"", service}:
        raise bad_request("Service and ServiceName differ")
    if len(body.manual_vips) > MAX_MANUAL_IPS:
        raise bad_request(f"A service can have at most {MAX_MANUAL_IPS} ManualVIPs")
    addresses = tuple(sorted({_manual_ip(text) for text in body.manual_vips}))

    def present(former_owners: object) -> Reply[AssignedVirtualIPs]:
        names = former_owners if isinstance(former_owners, list) else ()
        unassigned = [FormerOwner(ServiceName={"Name": name}, Peer="") for name in names]
        return Reply.of({"Found": former_owners is not None, "UnassignedFrom": unassigned})

    return Propose(SetManualVirtualIPs(service.lower(), addresses, assigns=True), present)


def _manual_ip(text: str) -> str:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise bad_request(f"Invalid ManualVIPs: {error}") from error
    if address in NETWORK:
        raise bad_request(f"Invalid ManualVIPs: {NETWORK} is reserved for automatic addresses")
    return str(address)

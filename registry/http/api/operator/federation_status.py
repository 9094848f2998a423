"""``/v1/lictor/federation`` and ``/v1/lictor/datacenters``: the status of the federation."""

from __future__ import annotations

from lictor.registry.doctor.facts import Datacenter, Unknown
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.federation import FederationStatus, StreamReport
from lictor.registry.model.operator.federation import ReadFederation
from lictor.registry.model.records import Record

from .datacenter_survey import survey

route = RouteTable("lictor", since="lictor", forward="reads", rate_limited=False)


class DatacenterStatus(Record, frozen=True, kw_only=True):
    """One datacenter. What it did not tell is empty, and ``error`` says why.

    Fields as in :class:`~lictor.registry.model.federation.FederationStatus`.
    """

    datacenter: str
    status: str
    """``alive``, ``unreachable`` (no leader answers), ``failed`` or ``missing`` (in gossip)."""
    primary_datacenter: str
    trust_domain: str
    """The host part of every service identity (SPIFFE ID) in the mesh."""
    streams: tuple[StreamReport, ...]
    error: str
    """Why it did not answer. What it did not report is empty."""


class Datacenters(Record, frozen=True, kw_only=True):
    """The datacenters of the WAN pool, by name."""

    datacenters: tuple[DatacenterStatus, ...]
    """The datacenters of the WAN pool, sorted by name."""


@route("GET", "/v1/lictor/federation", acl="operator:read")
async def read_federation(request: Request) -> Reply[FederationStatus]:
    """Read the primary datacenter's name, and the state, lag and last error of each stream."""
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(ReadFederation()))


@route("GET", "/v1/lictor/datacenters", acl="operator:read", local_acl=True, rate_limited=True)
async def read_datacenters(request: Request) -> Reply[Datacenters]:
    """Ask every datacenter for its primary, its trust domain and the status of its replication."""
    request.require("operator", "", "read")
    check_datacenter(request.query, request.config.datacenter)
    found = await survey(request.context, request.authorizer)
    return Reply.of(Datacenters(datacenters=tuple(_status(found[name]) for name in sorted(found))))


def _status(each: Datacenter) -> DatacenterStatus:
    roots, streams = each.roots, each.streams
    hidden = streams.reason if isinstance(streams, Unknown) else ""
    return DatacenterStatus(
        datacenter=each.name,
        status=each.status,
        primary_datacenter="" if isinstance(each.primary, Unknown) else each.primary,
        trust_domain=""
        if isinstance(roots, Unknown) or not roots.active_root_id
        else roots.trust_domain,
        streams=() if isinstance(streams, Unknown) else tuple(streams),
        error=each.error or hidden.removeprefix(f"{each.name}: "),
    )

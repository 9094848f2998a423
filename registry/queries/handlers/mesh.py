"""Query handlers for the service mesh: intentions, config entries, gateways, the CA and flows."""

from __future__ import annotations

from functools import partial
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery import sticky_splits
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import WILDCARD
from lictor.connect.intentions.flows import Flow
from lictor.connect.intentions.match import precedence
from lictor.connect.records import MeshAddresses
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import denial, is_allowed, require_any
from lictor.registry.config_entries.intentions import CONSUL
from lictor.registry.config_entries.kinds import may_read_entry, require_entry_read
from lictor.registry.filter import ENTRY_FIELDS, FLOW_FIELDS, MESH_ADDRESS_FIELDS
from lictor.registry.limits.budget import ordered, spend
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.mesh import (
    CompileChain,
    DumpGateway,
    GatewayIntentions,
    ListConfigEntries,
    ListFlows,
    ListGatewayServices,
    ListIntentions,
    ListMeshAddresses,
    MatchIntentions,
    NameExported,
    ReadCAConfiguration,
    ReadCARoots,
    ReadConfigEntry,
    ReadIntention,
)
from lictor.registry.model.records import (
    AnyConfigEntry,
    CAConfiguration,
    CADomains,
    ServiceIntentions,
    SourceIntention,
    destination_key,
)
from lictor.registry.model.responses import CARoots
from lictor.registry.queries import suspension
from lictor.registry.queries.acl_filter import Caller, RowsNamed, public, requires, rows_where
from lictor.registry.queries.declarations import query
from lictor.registry.state import mesh_addresses, mesh_config
from lictor.registry.state.gateway_status import Statuses
from lictor.registry.state.past import PastTable
from lictor.registry.state.view import View

from .catalog import service_health
from .catalog_acl import may_read_instance

_DENY_ALL: Final = ServiceIntentions(
    name=WILDCARD,
    sources=(
        SourceIntention(
            name=WILDCARD,
            action="deny",
            precedence=precedence(WILDCARD, WILDCARD),
            type=CONSUL,
            description=suspension.REASON,
        ),
    ),
    create_index=0,
    modify_index=0,
)
"""The only intention that matches while access is suspended. It is never stored."""


def _intentions(
    caller: Caller, _: ListIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """The intentions whose source or destination is readable."""
    return [
        shown for entry in value if (shown := _readable_part(caller.authorizer, entry)) is not None
    ]


def _intention(
    caller: Caller, _: ReadIntention, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    require_any(caller.authorizer, "read", "intentions")
    if any(_readable_part(caller.authorizer, entry) is None for entry in value):
        raise denial(caller.authorizer, "read", "intentions")
    return value


def _readable_part(authorizer: Authorizer, entry: ServiceIntentions) -> ServiceIntentions | None:
    """The readable intentions of one destination."""
    if is_allowed(authorizer, "intentions", entry.name, "read"):
        return entry
    filtered = tuple(
        source for source in entry.sources if authorizer.allows("intentions", source.name, "read")
    )
    return replace(entry, sources=filtered) if filtered else None


@query(acl=_intentions, nested=True)
def list_intentions(view: View, question: ListIntentions) -> list[ServiceIntentions]:
    """All intentions by destination, or those of one destination."""
    if question.only is not None:
        view.raise_index(view.state.intentions.index)
        found = view.get(view.state.intentions, destination_key(*question.only))
        spend(0 if found is None else 2 * len(found.sources))
        return [] if found is None else [found]
    return ordered(view.all(view.state.intentions), key=lambda entry: (entry.name, entry.namespace))


@query(acl=_intention)
def read_intention(view: View, question: ReadIntention) -> list[ServiceIntentions]:
    """The intention with this legacy ID, as an entry with that one source."""
    table = view.state.intentions
    for entry in sorted(view.find(table, "id", question.id), key=table.created):
        spend(len(entry.sources))
        filtered = tuple(source for source in entry.sources if source.legacy_id == question.id)
        if filtered:
            return [replace(entry, sources=filtered)]
    return []


def _matching_intentions(
    caller: Caller, question: MatchIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """A destination's intentions, for callers who may read them or authorize connections."""
    if not is_allowed(caller.authorizer, "service", question.destination, "read"):
        caller.require("intentions", question.destination, "read")
    caller.view.is_same_for_all = True
    return value


@query(acl=_matching_intentions)
def match_intentions(view: View, question: MatchIntentions) -> list[ServiceIntentions]:
    """The intentions that match a source or destination."""
    view.raise_index(view.state.intentions.index)
    if not isinstance(view.state.intentions, PastTable) and suspension.is_suspended(view):
        return [_DENY_ALL]
    ends = (
        (question.destination, question.namespace),
        (WILDCARD, question.namespace),
        (WILDCARD, WILDCARD),
    )
    keys = dict.fromkeys(destination_key(*end) for end in ends)
    found = (view.get(view.state.intentions, key) for key in keys)
    return [entry for entry in found if entry is not None]


def _entry(
    caller: Caller, question: ReadConfigEntry, value: AnyConfigEntry | None
) -> AnyConfigEntry | None:
    require_entry_read(caller.authorizer, question.kind, question.name)
    caller.view.is_same_for_all = True
    return value


@query(acl=_entry)
def read_config_entry(view: View, question: ReadConfigEntry) -> AnyConfigEntry | None:
    """One config entry, with its status."""
    entry = mesh_config.read_entry(view, question.kind, question.name)
    if entry is None or question.as_stored:
        return entry
    return Statuses(view).added_to(entry)


@query(
    acl=rows_where(lambda caller, entry: may_read_entry(caller.authorizer, entry)),
    filter=ENTRY_FIELDS,
)
def list_config_entries(view: View, question: ListConfigEntries) -> list[AnyConfigEntry]:
    """The config entries of a kind, with their statuses."""
    statuses = Statuses(view)
    return list(map(statuses.added_to, mesh_config.list_entries(view, question.kind)))


@query(acl=requires("service", attrgetter("service")))
def compile_chain(view: View, question: CompileChain) -> Chain:
    """The discovery chain of a service."""
    chain = mesh_config.chain_of(
        view,
        question.service,
        datacenter=question.datacenter,
        overrides=question.overrides,
        home=question.home,
    )
    entries = mesh_config.ViewEntries(view)
    defaults = entries.defaults(question.service)
    meta = sticky_splits.meta_of(chain, entries) | ((defaults.meta if defaults else None) or {})
    return replace(chain, service_meta=meta) if meta else chain


def _linked(caller: Caller, question: ListGatewayServices, value: list[Any]) -> list[Any]:
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    return [row for row in value if allows("service", row.service.name, "read")]


@query(acl=_linked)
def list_gateway_services(
    view: View, question: ListGatewayServices
) -> list[mesh_config.GatewayService]:
    """The services that are linked to a gateway."""
    return mesh_config.gateway_services(view, question.gateway)


def _linked_instances(caller: Caller, question: DumpGateway, value: list[Any]) -> list[Any]:
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    return [
        replace(row, instances=seen)
        for row in value
        if allows("service", row.link.service.name, "read")
        and (
            (seen := tuple(filter(partial(may_read_instance, caller), row.instances)))
            or not row.instances
        )
    ]


@query(acl=_linked_instances, nested=True)
def dump_gateway(view: View, question: DumpGateway) -> list[mesh_config.LinkedInstances]:
    """A gateway's linked services with their instances."""
    return [
        mesh_config.LinkedInstances(
            link=link, instances=tuple(service_health(view, ServiceHealth(link.service.name)))
        )
        for link in mesh_config.gateway_services(view, question.gateway)
    ]


def _gateway_intentions(
    caller: Caller, question: GatewayIntentions, value: list[ServiceIntentions]
) -> list[ServiceIntentions]:
    """Omits unreadable services, whose intentions would reveal that they are linked."""
    caller.require("service", question.gateway, "read")
    allows = caller.authorizer.allows
    seen = [each for each in value if each.name == WILDCARD or allows("service", each.name, "read")]
    return _intentions(caller, ListIntentions(), seen)


@query(acl=_gateway_intentions)
def gateway_intentions(view: View, question: GatewayIntentions) -> list[ServiceIntentions]:
    """The intentions that concern a gateway's linked services."""
    found = {
        (entry.ns, entry.name): entry
        for link in mesh_config.gateway_services(view, question.gateway)
        for entry in match_intentions(view, MatchIntentions(link.service.name))
    }
    return list(found.values())


@query(
    acl=rows_where(lambda caller, name: caller.authorizer.allows("service", name, "read")),
)
def name_exported(view: View, question: NameExported) -> list[str]:
    """The names of the services that are exported to a peer."""
    return mesh_config.exported(view, question.peer)


@query(acl=public)
def read_ca_roots(view: View, _: ReadCARoots) -> CARoots:
    """The CA roots and the trust domain."""
    roots = ordered(view.all(view.state.ca_roots), key=lambda root: root.id)
    active = next((root for root in roots if root.active), None)
    current = active.external_trust_domain if active else ""
    domains = next(iter(view.all(view.state.ca_domains)), None) or CADomains(first=current)
    return CARoots(
        active_root_id=active.id if active else "",
        trust_domain=f"{current}.consul" if active else "",
        roots=tuple(roots),
        other_trust_domains=tuple(f"{each}.consul" for each in domains.accepted if each != current),
        first_trust_domain=f"{domains.first}.consul" if domains.first != current else "",
        # No proxy serves without the roots. Only a restore changes this, so it needs no watch.
        migrated_from_consul=bool(view.state.migration.rows),
    )


@query(acl=requires("operator", access="write"))
def read_ca_configuration(view: View, _: ReadCAConfiguration) -> CAConfiguration | None:
    """The CA configuration; ``None`` before the CA is initialized."""
    return next(iter(view.all(view.state.ca_config)), None)


def _may_read_flow(caller: Caller, flow: Flow) -> bool:
    allows = caller.authorizer.allows
    return any(allows("intentions", end, "read") for end in (flow.source, flow.destination))


@query(acl=rows_where(_may_read_flow), filter=FLOW_FIELDS)
def list_flows(view: View, question: ListFlows) -> list[Flow]:
    """The recorded flows, optionally of one source or destination."""
    found = (
        row
        for row in view.all(view.state.flows)
        if question.source in {"", row.source} and question.destination in {"", row.destination}
    )
    return ordered(found, key=lambda row: row.key)


@query(acl=RowsNamed(service=lambda row: row.service), filter=MESH_ADDRESS_FIELDS, since_rpc=16)
def list_mesh_addresses(view: View, _: ListMeshAddresses) -> list[MeshAddresses]:
    """See :class:`ListMeshAddresses`."""
    return mesh_addresses.all_addresses(view)

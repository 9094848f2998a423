"""Query handlers for the service mesh: intentions, config entries, gateways, the CA and flows."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import WILDCARD
from lictor.connect.intentions.flows import Flow
from lictor.registry.limits.budget import ordered
from lictor.registry.model import questions as q
from lictor.registry.model.records import (
    AnyConfigEntry,
    CAConfiguration,
    ServiceIntentions,
    destination_key,
)
from lictor.registry.model.responses import (
    CARoots,
)
from lictor.registry.state import mesh_config
from lictor.registry.state.gateway_status import Statuses
from lictor.registry.state.view import View

from .catalog import (
    service_health,
)


def list_intentions(view: View, _: q.ListIntentions) -> list[Any]:
    """All intentions, by destination."""
    return ordered(view.all(view.state.intentions), key=lambda entry: (entry.name, entry.namespace))


def read_intention(view: View, question: q.ReadIntention) -> list[ServiceIntentions]:
    """The intention with this legacy ID, as an entry with that one source."""
    for entry in view.all(view.state.intentions):
        kept = tuple(source for source in entry.sources if source.legacy_id == question.id)
        if kept:
            return [replace(entry, sources=kept)]
    return []


def match_intentions(view: View, question: q.MatchIntentions) -> list[ServiceIntentions]:
    """The intentions that match a source or destination."""
    view.at_least(view.state.intentions.index)
    ends = (
        (question.destination, question.namespace),
        (WILDCARD, question.namespace),
        (WILDCARD, WILDCARD),
    )
    keys = dict.fromkeys(destination_key(*end) for end in ends)
    found = (view.get(view.state.intentions, key) for key in keys)
    return [entry for entry in found if entry is not None]


def read_config_entry(view: View, question: q.ReadConfigEntry) -> AnyConfigEntry | None:
    """One config entry, with its status."""
    entry = mesh_config.read_entry(view, question.kind, question.name)
    return None if entry is None else Statuses(view).added_to(entry)


def list_config_entries(view: View, question: q.ListConfigEntries) -> list[AnyConfigEntry]:
    """The config entries of a kind, with their statuses."""
    return list(map(Statuses(view).added_to, mesh_config.list_entries(view, question.kind)))


def compile_chain(view: View, question: q.CompileChain) -> Chain:
    """The discovery chain of a service."""
    return mesh_config.chain_of(
        view,
        question.service,
        datacenter=question.datacenter,
        overrides=question.overrides,
        home=question.home,
    )


def list_gateway_services(
    view: View, question: q.ListGatewayServices
) -> list[mesh_config.GatewayService]:
    """The services that are linked to a gateway."""
    return mesh_config.gateway_services(view, question.gateway)


def dump_gateway(view: View, question: q.DumpGateway) -> list[mesh_config.LinkedInstances]:
    """A gateway's linked services with their instances."""
    return [
        mesh_config.LinkedInstances(
            link=link, instances=tuple(service_health(view, q.ServiceHealth(link.service.name)))
        )
        for link in mesh_config.gateway_services(view, question.gateway)
    ]


def gateway_intentions(view: View, question: q.GatewayIntentions) -> list[ServiceIntentions]:
    """The intentions that concern a gateway's linked services."""
    found = {
        (entry.ns, entry.name): entry
        for link in mesh_config.gateway_services(view, question.gateway)
        for entry in match_intentions(view, q.MatchIntentions(link.service.name))
    }
    return list(found.values())


def name_exported(view: View, question: q.NameExported) -> list[str]:
    """The names of the services that are exported to a peer."""
    return mesh_config.exported(view, question.peer)


def read_ca_roots(view: View, _: q.ReadCARoots) -> CARoots:
    """The CA roots and the trust domain."""
    roots = ordered(view.all(view.state.ca_roots), key=lambda root: root.id)
    active = next((root for root in roots if root.active), None)
    return CARoots(
        active_root_id=active.id if active else "",
        trust_domain=f"{active.external_trust_domain}.consul" if active else "",
        roots=tuple(roots),
    )


def read_ca_configuration(view: View, _: q.ReadCAConfiguration) -> CAConfiguration | None:
    """The CA configuration; ``None`` before the CA is initialized."""
    return next(iter(view.all(view.state.ca_config)), None)


def list_flows(view: View, question: q.ListFlows) -> list[Flow]:
    """The recorded flows, optionally of one source or destination."""
    found = (
        row
        for row in view.all(view.state.flows)
        if question.source in {"", row.source} and question.destination in {"", row.destination}
    )
    return ordered(found, key=lambda row: row.key)

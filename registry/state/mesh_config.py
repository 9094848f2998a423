"""Reads of mesh configuration: config entries, discovery chains and gateway links.

All reads go through a :class:`~.view.View`, which tracks the answer's dependencies.
``service-intentions`` are stored in the intentions table and appear here as config entries.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from lictor.connect.discovery.chain import Chain, Overrides
from lictor.connect.discovery.compiler import NoChain, compile_chain, protocol_of
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    INTENTIONS,
    KIND_OF,
    WILDCARD,
    AnyEntry,
    ExportedServices,
    IngressGateway,
    IngressListener,
    IngressService,
    LinkedService,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
)
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceRouter, ServiceSplitter
from lictor.registry.errors import Refused
from lictor.registry.model.records import (
    AnyConfigEntry,
    CheckServiceNode,
    Record,
    ServiceIntentions,
)

from .view import View

INGRESS: Final = "ingress-gateway"
TERMINATING: Final = "terminating-gateway"


def kind_of(entry: AnyConfigEntry) -> str:
    """The kind of ``entry``."""
    return INTENTIONS if isinstance(entry, ServiceIntentions) else KIND_OF[type(entry)]


def as_read(entry: AnyConfigEntry) -> AnyConfigEntry:
    """``entry`` without the field that is only stored."""
    if isinstance(entry, ServiceDefaults) and entry.inherits_protocol:
        return msgspec.structs.replace(entry, inherits_protocol=False)
    return entry


class GatewayName(Record, frozen=True, kw_only=True):
    """A service name in the format of gateway responses."""

    name: str
    """The name under which it is registered as a service."""


class GatewayService(Record, frozen=True, kw_only=True):
    """A link between an ingress or terminating gateway and one service.

    Fields as in :class:`~lictor.connect.discovery.config_entries.LinkedService`.
    """

    gateway: GatewayName
    """The gateway that was asked for."""
    service: GatewayName
    """A service behind it."""
    gateway_kind: str
    """``ingress-gateway`` or ``terminating-gateway``."""
    port: int = 0
    """The port of the ingress listener."""
    protocol: str = ""
    """The protocol of that listener."""
    hosts: tuple[str, ...] = ()
    """The ``Host`` values that select the service there."""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""
    from_wildcard: bool = False
    """Whether the gateway's entry names the service only by ``*``."""
    create_index: int
    modify_index: int


class LinkedInstances(Record, frozen=True, kw_only=True):
    """A service linked to a gateway, with its instances; an unregistered one has none."""

    link: GatewayService
    instances: tuple[CheckServiceNode, ...]


class ViewEntries:
    """Config entry lookups for the discovery chain compiler, backed by a view."""

    def __init__(self, view: View) -> None:
        self._view = view

    def _get(self, kind: str, name: str) -> AnyEntry | None:
        return self._view.get(self._view.state.config_entries, (kind, name.lower()))

    def router(self, service: str) -> ServiceRouter | None:
        """The router of a service."""
        found = self._get("service-router", service)
        return found if isinstance(found, ServiceRouter) else None

    def splitter(self, service: str) -> ServiceSplitter | None:
        """The splitter of a service."""
        found = self._get("service-splitter", service)
        return found if isinstance(found, ServiceSplitter) else None

    def resolver(self, service: str) -> ServiceResolver | None:
        """The resolver of a service."""
        found = self._get("service-resolver", service)
        return found if isinstance(found, ServiceResolver) else None

    def defaults(self, service: str) -> ServiceDefaults | None:
        """The defaults of a service."""
        found = self._get("service-defaults", service)
        return found if isinstance(found, ServiceDefaults) else None

    def proxy_defaults(self) -> ProxyDefaults | None:
        """The global proxy defaults."""
        found = self._get("proxy-defaults", GLOBAL)
        return found if isinstance(found, ProxyDefaults) else None


def read_entry(view: View, kind: str, name: str) -> AnyConfigEntry | None:
    """One entry."""
    if kind == INTENTIONS:
        return view.get(view.state.intentions, name.lower())
    view.raise_index(view.state.config_entries.index)
    return view.get(view.state.config_entries, (kind, name.lower()))


def list_entries(view: View, kind: str) -> list[AnyConfigEntry]:
    """The entries of ``kind`` by name; if it is empty, all but intentions, as in Consul 1.8."""
    found: list[AnyConfigEntry] = []
    if kind == INTENTIONS:
        rules = view.all(view.state.intentions)
        found.extend(rules)
    else:
        table = view.state.config_entries
        view.raise_index(table.index)
        entries = view.by(table, "kind", kind) if kind else view.all(table)
        found.extend(entries)
    return sorted(found, key=lambda entry: (kind_of(entry), entry.name.lower()))


def exported(view: View, peer: str) -> list[str]:
    """The services exported to ``peer``, or to any if it is empty; wildcards are expanded."""
    names = {
        service.name
        for entry in list_entries(view, KIND_OF[ExportedServices])
        if isinstance(entry, ExportedServices)
        for service in entry.services or ()
        if any(peer in {"", consumer.peer} for consumer in service.consumers or ())
    }
    if WILDCARD in names:
        names.update(typical_services(view, None))
    return sorted(names - {WILDCARD})


def trust_domain(view: View) -> str:
    """The mesh's trust domain; empty until the CA is initialized."""
    roots = view.all(view.state.ca_roots)
    return next((f"{root.external_trust_domain}.consul" for root in roots if root.active), "")


def chain_of(
    view: View,
    service: str,
    *,
    datacenter: str,
    overrides: Overrides | None = None,
    home: str = "",
) -> Chain:
    """The discovery chain of ``service``; see ``compile_chain``.

    Raises:
        Refused: the entries conflict, which validation on write should prevent.
    """
    view.raise_index(view.state.config_entries.index)
    try:
        chain = compile_chain(
            ViewEntries(view),
            service,
            datacenter=datacenter,
            trust_domain=trust_domain(view),
            overrides=overrides,
            home=home,
        )
    except NoChain as error:
        raise Refused(str(error)) from error
    virtual = view.get(view.state.virtual_addresses, service.lower())
    return msgspec.structs.replace(
        chain,
        default=chain.is_default,
        auto_virtual_ips=(virtual.address,) if virtual else (),
        manual_virtual_ips=virtual.manual if virtual else (),
    )


# -- gateways -------------------------------------------------------------------------------------


def gateway_services(
    view: View, gateway: str, *, only: str | None = None, wildcard: list[str] | None = None
) -> list[GatewayService]:
    """The services linked to ``gateway``, by name and port; wildcards are expanded.

    With ``only``, a wildcard stands for that service at most, and does not depend on all others.
    With ``wildcard``, it stands for those names. No command may depend on what it stands for.
    """
    view.raise_index(view.state.config_entries.index)
    found: list[GatewayService] = []
    for kind in (INGRESS, TERMINATING):
        entry = view.get(view.state.config_entries, (kind, gateway.lower()))
        expand = (
            partial(_wildcard_services, view, kind, only) if wildcard is None else wildcard.copy
        )
        if isinstance(entry, IngressGateway):
            found += _ingress_services(view, entry, expand)
        elif isinstance(entry, TerminatingGateway):
            found += _terminating_services(entry, expand)
    return sorted(found, key=lambda row: (row.service.name, row.port))


def gateways_of(view: View, service: str, kind: str) -> list[str]:
    """The names of the gateways of ``kind`` that are linked to ``service``."""
    table = view.state.config_entries
    rows = [*view.by(table, "link", service.lower()), *view.by(table, "link", WILDCARD)]
    names = {row.name for row in rows if KIND_OF[type(row)] == kind}
    return sorted(
        name
        for name in names
        if any(
            row.gateway_kind == kind and row.service.name.lower() == service.lower()
            for row in gateway_services(view, name, only=service)
        )
    )


def _ingress_services(
    view: View, entry: IngressGateway, expand: Callable[[], list[str]]
) -> list[GatewayService]:
    found: dict[tuple[int, str], GatewayService] = {}
    """By port and name, as a service may be listed twice. Explicit names precede wildcards."""
    for listener in entry.listeners or ():
        for service in listener.services or ():
            if service.name != WILDCARD:
                row = _ingress_row(entry, listener, service, service.name)
                found[listener.port, service.name] = row
                continue
            for name in expand():
                if protocol_of(ViewEntries(view), name) == listener.protocol:
                    row = _ingress_row(entry, listener, service, name)
                    found.setdefault((listener.port, name), row)
    return list(found.values())


def _ingress_row(
    entry: IngressGateway, listener: IngressListener, service: IngressService, name: str
) -> GatewayService:
    return GatewayService(
        gateway=GatewayName(name=entry.name),
        service=GatewayName(name=name),
        gateway_kind=INGRESS,
        port=listener.port,
        protocol=listener.protocol,
        hosts=service.hosts or (),
        from_wildcard=name != service.name,
        create_index=entry.modify_index,
        modify_index=entry.modify_index,
    )


def _terminating_services(
    entry: TerminatingGateway, expand: Callable[[], list[str]]
) -> list[GatewayService]:
    named = {service.name for service in entry.services or ()}
    found = []
    for service in entry.services or ():
        if service.name != WILDCARD:
            found.append(_terminating_row(entry, service, service.name))
        else:
            found += [
                _terminating_row(entry, service, name) for name in expand() if name not in named
            ]
    return found


def _terminating_row(
    entry: TerminatingGateway, service: LinkedService, name: str
) -> GatewayService:
    return GatewayService(
        gateway=GatewayName(name=entry.name),
        service=GatewayName(name=name),
        gateway_kind=TERMINATING,
        ca_file=service.ca_file,
        cert_file=service.cert_file,
        key_file=service.key_file,
        sni=service.sni,
        from_wildcard=name != service.name,
        create_index=entry.modify_index,
        modify_index=entry.modify_index,
    )


def external_destinations(view: View) -> list[str]:
    """The names of the services whose defaults have a ``Destination``."""
    defaults = ("kind", KIND_OF[ServiceDefaults])
    entries = view.find(view.state.config_entries, "external", "", among=defaults)
    return [each.name for each in entries]


def _wildcard_services(view: View, kind: str, only: str | None) -> list[str]:
    """The names that ``*`` stands for in a gateway of ``kind``, whatever their protocols.

    An ingress gateway gets the services in the mesh, and a terminating gateway those with an
    instance that is not native. Both get the external destinations.
    """
    view.has_wildcard = True
    names = typical_services(view, only, with_native=kind == INGRESS)
    if kind == INGRESS:
        names = [name for name in names if view.by(view.state.services, "connect", name.lower())]
    return sorted({*names, *external_destinations(view)})


def typical_services(view: View, only: str | None, *, with_native: bool = True) -> list[str]:
    """The names of services that are neither proxies nor gateways, nor the servers themselves."""
    table = view.state.services
    view.raise_index(table.index)
    names = {
        row.service.name
        for row in (view.all(table) if only is None else view.by(table, "name", only.lower()))
        if not row.service.kind
        and row.service.name != "consul"
        and (with_native or not row.service.connect.native)
    }
    return sorted(names)

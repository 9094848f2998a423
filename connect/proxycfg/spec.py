"""The definition of a proxy, from its registration or from command-line flags. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect import records
from lictor.connect.discovery.hosts import is_ip
from lictor.connect.intentions.allow_label import AllowList

from . import agent_responses as api
from .agent_api import AgentFailure
from .neighbors import NEIGHBORS, OWN_ADDRESSES, Neighbors
from .settings import number, text
from .snapshot import Address, Locality, OwnContainer

LOOPBACK: Final = "127.0.0.1"
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104 - the default of Consul's proxies: others dial it
QUERY: Final = "prepared_query"
SOURCE_ADDRESS: Final = "lictor_source_address"
"""A key of ``Config``, which ``lictor run`` sets: the address from which to dial the program."""


@dataclass(frozen=True, slots=True)
class UpstreamSpec:
    """The definition of an upstream."""

    name: str
    bind: Address
    kind: str = "service"
    datacenter: str = ""
    config: Mapping[str, Any] = field(default_factory=dict)
    mesh_gateway: str = ""
    implicit: bool = False
    external: Address | None = None


@dataclass(frozen=True, slots=True)
class ProxySpec:
    """The definition of a proxy."""

    proxy_id: str
    service: str
    public: Address | None = None
    app: Address | None = None
    upstreams: tuple[UpstreamSpec, ...] = ()
    config: Mapping[str, Any] = field(default_factory=dict)
    settings: api.ProxySettings = field(default_factory=api.ProxySettings)
    locality: Locality = field(default_factory=Locality)
    neighbors: Neighbors | None = None
    container: OwnContainer | None = None
    allow_list: AllowList | None = None


def spec_of(registration: api.AgentService) -> ProxySpec:
    """The proxy that ``registration`` defines.

    Raises:
        AgentFailure: it is not a connect-proxy, or its neighbors or its source are invalid.
    """
    proxy = registration.proxy
    if proxy is None or registration.kind != "connect-proxy":
        raise AgentFailure(f"service {registration.id} is not a connect-proxy")
    config = proxy.config or {}
    app = Address(
        host=text(config, "local_service_address", proxy.local_service_address or LOOPBACK),
        port=proxy.local_service_port,
    )
    if proxy.local_service_socket_path:
        app = Address(host="", port=0, path=proxy.local_service_socket_path)
    elif ":" in app.host and not app.port:  # Consul's legacy form: host:port
        host, _, port = app.host.rpartition(":")
        app = Address(host=host.strip("[]"), port=int(port) if port.isdecimal() else 0)
    if (source := text(config, SOURCE_ADDRESS, "")) and not app.path:
        if not is_ip(source):
            raise AgentFailure(f"{SOURCE_ADDRESS} must be an IP address, not {source!r}")
        app = replace(app, source=source)
    public = Address(
        host=text(config, "bind_address", ANY_ADDRESS),
        port=int(number(config, "bind_port", registration.port)),
        dual_stack=not text(config, "bind_address", ""),
    )
    if not public.port:
        public = Address(host="", port=0, path=registration.socket_path)
    return ProxySpec(
        proxy_id=registration.id,
        service=proxy.destination_service_name,
        public=public if (app.port or app.path) and (public.port or public.path) else None,
        app=app,
        upstreams=tuple(_spec(each) for each in proxy.upstreams or ()),
        config=config,
        settings=proxy,
        locality=locality_of(registration.locality or registration.node_locality),
        neighbors=Neighbors.parse(text(config, NEIGHBORS, "")) if NEIGHBORS in config else None,
        container=_container(config) if OWN_ADDRESSES in config else None,
        allow_list=AllowList.of_proxy(config, registration.meta or {}, app.port),
    )


def _container(config: Mapping[str, Any]) -> OwnContainer:
    port = int(number(config, records.INBOUND_PORT, 0))
    inbound = Address(host=ANY_ADDRESS, port=port, dual_stack=True) if 0 < port < 65536 else None
    return OwnContainer(inbound=inbound, addresses=tuple(text(config, OWN_ADDRESSES, "").split()))


def locality_of(given: records.Locality | None) -> Locality:
    """``given`` as a snapshot has it."""
    return Locality(region=given.region, zone=given.zone) if given else Locality()


def _spec(entry: records.UpstreamDefinition) -> UpstreamSpec:
    bind = Address(host=entry.local_bind_address or LOOPBACK, port=entry.local_bind_port)
    if path := entry.local_bind_socket_path:
        bind = Address(host="", port=0, path=path, mode=entry.local_bind_socket_mode)
    return UpstreamSpec(
        name=entry.destination_name,
        bind=bind,
        kind=entry.destination_type or "service",
        datacenter=entry.datacenter,
        config=entry.config or {},
        mesh_gateway=entry.mesh_gateway.mode,
    )

"""What a config entry that was just written does to other entries, or lacks in them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, TypeVar

from lictor.cli.console.errors import Failure, error_prefix
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery import support
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    KIND_OF,
    WILDCARD,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
)
from lictor.connect.discovery.gateway_binding import faults
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute, TCPRoute
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceRouter
from lictor.connect.proxycfg import settings
from lictor.connect.proxycfg.agent_responses import (
    ChainResponse,
    ProxyDefaultsEntry,
    ServiceDefaultsEntry,
)
from lictor.connect.telemetry import ProxyStatus

T = TypeVar("T")

LOCAL_TIMEOUT_MS: Final = 15_000
"""The default of ``LocalRequestTimeoutMs``, which a ``grpc`` service does not have."""


def _read(agent: HTTPClient, path: str, shape: type[T]) -> T | None:
    """``None`` if there is no such entry, or the token may not read it."""
    with suppress(Failure), error_prefix("Error reading a config entry"):
        return agent.get(f"/v1/config/{path}", {"durations": "text"}).decode(shape)
    return None


def _proxy_defaults(agent: HTTPClient) -> ProxyDefaultsEntry:
    return _read(agent, f"proxy-defaults/{GLOBAL}", ProxyDefaultsEntry) or ProxyDefaultsEntry()


def chain_of(agent: HTTPClient, service: str) -> Chain | None:
    """``None`` if the token may not read it, or the mesh is disabled."""
    with suppress(Failure), error_prefix("Error reading the discovery chain"):
        answer = agent.get(f"/v1/discovery-chain/{service}", {"durations": "text"})
        return answer.decode(ChainResponse).chain
    return None


def silent_callers(agent: HTTPClient, service: str) -> list[str]:
    """The warning for a new deny for ``service``, if the token sees any running Envoy."""
    proxies: list[ProxyStatus] = []
    with suppress(Failure), error_prefix("Error listing the proxies"):
        proxies = agent.get("/v1/lictor/proxies").decode(list[ProxyStatus])
    has_envoy = any(each.data_plane == "envoy" for each in proxies)
    return support.surviving_streams(service) if has_envoy else []


def statuses(agent: HTTPClient, entry: object) -> Iterator[str]:
    """The problems in the status of ``entry``, and of the routes that depend on it."""
    found: list[APIGateway | HTTPRoute | TCPRoute | None] = []
    if isinstance(entry, APIGateway | HTTPRoute | TCPRoute):
        found.append(_read(agent, f"{KIND_OF[type(entry)]}/{entry.name}", type(entry)))
    if isinstance(entry, APIGateway | ServiceDefaults | ProxyDefaults):
        routes: list[HTTPRoute | TCPRoute] = [*(_read(agent, "http-route", list[HTTPRoute]) or ())]
        if isinstance(entry, APIGateway):
            routes += _read(agent, "tcp-route", list[TCPRoute]) or ()
        for route in routes:
            parents = tuple(each.name for each in route.parents)
            names = parents if isinstance(entry, APIGateway) else route.service_names
            if isinstance(entry, ProxyDefaults) or entry.name.lower() in map(str.lower, names):
                found.append(route)
    for each in found:
        if each is not None:
            yield from (f"{KIND_OF[type(each)]}/{each.name}: {one}" for one in faults(each.status))


def behind_gateways(agent: HTTPClient, entry: object) -> Iterator[support.Use]:
    """The uses that arise from a resolver and a terminating gateway, of which ``entry`` is one."""
    if isinstance(entry, TerminatingGateway):
        gateways, resolvers = [entry], _read(agent, "service-resolver", list[ServiceResolver]) or []
    elif isinstance(entry, ServiceResolver) and entry.load_balancer:
        gateways = _read(agent, "terminating-gateway", list[TerminatingGateway]) or []
        resolvers = [entry]
    else:
        return
    linked = {link.name.lower() for each in gateways for link in each.services or ()}
    for resolver in resolvers:
        if linked & {resolver.name.lower(), WILDCARD}:
            yield from support.behind_gateway(resolver.name, resolver.load_balancer)


def uninherited_protocol(agent: HTTPClient, entry: object, protocol: str) -> Iterator[str]:
    """A warning if ``entry`` omits the protocol, and its effective one is not the usual one."""
    if isinstance(entry, ServiceDefaults) and not entry.protocol and protocol == "tcp":
        usual = settings.text(_proxy_defaults(agent).config or {}, "protocol", "tcp").lower()
        if usual != "tcp":
            yield (
                f'the protocol is "tcp", not "{usual}" as in proxy-defaults, since an earlier'
                " release stored this entry without one; set Protocol"
            )


def long_timeouts(agent: HTTPClient, entry: object) -> Iterator[str]:
    """The request timeouts of ``entry`` that the called service's sidecar would cut short."""
    timeouts = sorted({each for each in _request_timeouts(entry) if each[1]})
    shared = _proxy_defaults(agent) if timeouts else ProxyDefaultsEntry()
    for service, timeout in timeouts:
        own = _read(agent, f"service-defaults/{service}", ServiceDefaultsEntry)
        own = own or ServiceDefaultsEntry()
        protocol = own.protocol or settings.text(shared.config or {}, "protocol", "")
        usual = 0 if protocol == "grpc" else LOCAL_TIMEOUT_MS
        limit = settings.number(
            settings.of_proxy({}, own, shared), "local_request_timeout_ms", usual
        )
        if 0 < limit < settings.seconds(timeout) * 1000:
            yield (
                f'RequestTimeout {timeout} is longer than the LocalRequestTimeoutMs of "{service}"'
                f" ({limit:.0f}), after which its sidecar answers 504; raise that in its"
                " service-defaults"
            )


def _request_timeouts(entry: object) -> Iterator[tuple[str, str]]:
    """Each service that ``entry`` sends requests to, with their timeout."""
    if isinstance(entry, ServiceResolver):
        yield entry.name, entry.request_timeout
    elif isinstance(entry, ServiceRouter):
        for destination in filter(None, (each.destination for each in entry.routes or ())):
            yield destination.service or entry.name, destination.request_timeout
    elif isinstance(entry, HTTPRoute):
        for rule in entry.rules:
            for service in rule.services:
                if given := service.filters.timeout_filter or rule.filters.timeout_filter:
                    yield service.name, given.request_timeout

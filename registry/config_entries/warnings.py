"""What a config entry does to other entries, or lacks in a data plane.

Sans-IO: :func:`after_write` yields what it needs to read. The agent runs it after every write, and
a dry run on the entries as they would be.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final, NamedTuple, get_args

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.chain import Chain
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    INTENTIONS,
    KIND_OF,
    WILDCARD,
    IngressGateway,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
)
from lictor.connect.discovery.extension_arguments import argument_problems
from lictor.connect.discovery.gateway_binding import faults
from lictor.connect.discovery.gateway_entries import AnyRoute, AnyWithStatus, APIGateway, HTTPRoute
from lictor.connect.discovery.route_order import shadowed_rules
from lictor.connect.discovery.tracing import tracing_warnings
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceRouter
from lictor.connect.traffic.telemetry import Edge, ProxyStatus
from lictor.registry.compat import durations
from lictor.registry.model.records import ServiceIntentions

LOCAL_TIMEOUT_MS: Final = 15_000
"""The default of ``LocalRequestTimeoutMs``, which a ``grpc`` service does not have."""
MAX_TIMEOUTS: Final = 64
"""Those of one entry that are checked; each costs a read."""
MAX_DESTINATIONS: Final = 64
"""Services with HTTP permissions whose protocol is checked; each costs a read."""


class Read(NamedTuple):
    """Asks for an entry, for all of a kind if there is no name, or for a service's ``Chain``.

    ``ProxyStatus`` asks for the running proxies, and ``Edge`` for a service's traffic.
    The response is ``None`` if there is no such thing, or the writer's token may not read it.
    """

    kind: type[Any]
    name: str = ""

    @property
    def kind_name(self) -> str:
        """The ``Kind`` of the entries."""
        return INTENTIONS if self.kind is ServiceIntentions else KIND_OF[self.kind]


type Reading[T] = Generator[Read, Any, T]


def before_write(kind: str, name: str) -> Read | None:
    """What to read before an entry is written, as the ``before`` of :func:`after_write`."""
    if kind == KIND_OF[ServiceResolver] and name:
        return Read(Chain, name)
    return Read(ProxyDefaults, GLOBAL) if kind == KIND_OF[ProxyDefaults] else None


def after_write(entry: Any, before: Any) -> Reading[list[str]]:
    """The warnings for ``entry``. ``before`` is the response to :func:`before_write`, if any."""
    uses = list(support.in_entry(entry))
    others = yield from _statuses(entry)
    others += yield from _long_timeouts(entry)
    if isinstance(entry, ServiceDefaults | ProxyDefaults):
        others += yield from permissions_on_tcp(KIND_OF[type(entry)], entry.name)
    others += shadowed_rules(entry)
    others += _missing_port(entry)
    others += _unexposed_headers(entry)
    others += (f"{each}; it is skipped" for each in argument_problems(entry, restricting=False))
    if isinstance(entry, ProxyDefaults):
        others += (*support.interruptions(before, entry), *tracing_warnings(entry.tracing))
    # without a chain, as when the mesh is disabled, no proxy reads the entry
    if support.has_chain(entry) and (chain := (yield Read(Chain, entry.name))):
        if isinstance(entry, ServiceDefaults) and not entry.protocol:
            uses = list(support.in_entry(replace(entry, protocol=chain.protocol)))
            others += yield from _uninherited_protocol(chain.protocol)
        uses += support.in_chain(chain, chain.protocol)
        others += support.retargeted(before, chain) if isinstance(before, Chain) else ()
        if uses and chain.protocol in support.HTTP2 and (yield from _has_only_envoys(chain)):
            uses = [each for each in uses if each.setting.envoy is not support.YES]
    uses += yield from _behind_gateways(entry)
    return [*support.warnings(uses), *others]


def _has_only_envoys(chain: Chain) -> Reading[bool]:
    """Whether Envoy serves the chain's services, and no built-in proxy serves or calls them."""
    proxies = (yield Read(ProxyStatus)) or ()
    services = {each.service for each in chain.targets.values()}
    services |= {each.source for each in (yield Read(Edge, chain.service_name)) or ()}
    planes = {each.data_plane for each in proxies if each.service in services}
    return "envoy" in planes and "builtin" not in planes


def permissions_on_tcp(kind: str, name: str) -> Reading[list[str]]:
    """The callers that are denied since this entry changed, as their permissions need HTTP."""
    if kind == KIND_OF[ProxyDefaults]:
        entries = (yield Read(ServiceIntentions)) or []
    else:
        entries = [(yield Read(ServiceIntentions, name))]
    destinations = [
        (entry.name, callers)
        for entry in filter(None, entries)
        if (callers := [each.name for each in entry.sources if each.permissions])
    ]
    found = []
    for service, callers in destinations[:MAX_DESTINATIONS]:
        if (chain := (yield Read(Chain, service))) and chain.protocol == "tcp":
            found.append(
                f'"{service}" is a tcp service, so its intentions with Permissions deny every call'
                f' from {", ".join(callers)}; set Protocol = "http" in its service-defaults'
                f" ({support.IN_CONTAINER})"
            )
    return found


def _missing_port(entry: object) -> list[str]:
    """Such a listener is not refused, because it works, also in earlier releases."""
    if isinstance(entry, IngressGateway) and not all(each.port for each in entry.listeners or ()):
        return ["a listener has no Port, so each gateway opens it on its registered port; set Port"]
    return []


def _unexposed_headers(entry: object) -> Iterator[str]:
    for at, rule in enumerate(entry.rules if isinstance(entry, HTTPRoute) else ()):
        if (cors := rule.filters.cors) and cors.allow_credentials and "*" in cors.expose_headers:
            yield (
                f'Rules[{at}].Filters.CORS: browsers ignore "*" in ExposeHeaders for a request with'
                " credentials; name the headers"
            )


def _statuses(entry: object) -> Reading[list[str]]:
    """The problems in the status of ``entry``, and of the routes that depend on it."""
    found: list[AnyWithStatus | None] = []
    if isinstance(entry, AnyWithStatus):
        found.append((yield Read(type(entry), entry.name)))
    if isinstance(entry, APIGateway | ServiceDefaults | ProxyDefaults):
        routes: list[AnyRoute] = []
        # only an HTTP route depends on the protocols of its services
        for route_type in get_args(AnyRoute) if isinstance(entry, APIGateway) else (HTTPRoute,):
            routes += (yield Read(route_type)) or ()
        for route in routes:
            parents = tuple(each.name for each in route.parents)
            names = parents if isinstance(entry, APIGateway) else route.service_names
            if isinstance(entry, ProxyDefaults) or entry.name.lower() in map(str.lower, names):
                found.append(route)
    return [
        f"{KIND_OF[type(each)]}/{each.name}: {fault}"
        for each in found
        if each is not None
        for fault in faults(each.status)
    ]


def _behind_gateways(entry: object) -> Reading[list[support.Use]]:
    """The uses that arise from a resolver and a terminating gateway, of which ``entry`` is one."""
    if isinstance(entry, TerminatingGateway):
        gateways, resolvers = [entry], (yield Read(ServiceResolver)) or []
    elif isinstance(entry, ServiceResolver) and entry.load_balancer:
        gateways, resolvers = (yield Read(TerminatingGateway)) or [], [entry]
    else:
        return []
    linked = {link.name.lower() for each in gateways for link in each.services or ()}
    behind = (each for each in resolvers if linked & {each.name.lower(), WILDCARD})
    return [use for each in behind for use in support.behind_gateway(each.name, each.load_balancer)]


def _shared_config() -> Reading[dict[str, Any]]:
    defaults = yield Read(ProxyDefaults, GLOBAL)
    return (defaults and defaults.config) or {}


def _uninherited_protocol(protocol: str) -> Reading[list[str]]:
    """For defaults without a protocol: a warning if their effective one is not the usual one."""
    if protocol != "tcp":
        return []
    usual = (yield from _shared_config()).get("protocol")
    if not isinstance(usual, str) or usual.lower() in {"", "tcp"}:
        return []
    return [
        f'the protocol is "tcp", not "{usual.lower()}" as in proxy-defaults, since an earlier'
        " release stored this entry without one; set Protocol"
    ]


def _long_timeouts(entry: object) -> Reading[list[str]]:
    """The request timeouts of ``entry`` that the called service's sidecar would cut short."""
    timeouts = sorted({each for each in _request_timeouts(entry) if each[1]})[:MAX_TIMEOUTS]
    shared, found = (yield from _shared_config()) if timeouts else {}, []
    for service, timeout in timeouts:
        limit = _local_timeout_ms((yield Read(ServiceDefaults, service)), shared)
        if 0 < limit < durations.parse(timeout) * 1000:
            found.append(
                f'RequestTimeout {timeout} is longer than the LocalRequestTimeoutMs of "{service}"'
                f" ({limit:.0f}), after which its sidecar answers 504; raise that in its"
                " service-defaults"
            )
    return found


def _local_timeout_ms(own: ServiceDefaults | None, shared: dict[str, Any]) -> float:
    if own and own.local_request_timeout_ms:
        return own.local_request_timeout_ms
    try:
        return float(shared["local_request_timeout_ms"])
    except KeyError, OverflowError, TypeError, ValueError:
        protocol = (own and own.protocol) or shared.get("protocol")
        return 0 if protocol == "grpc" else LOCAL_TIMEOUT_MS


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

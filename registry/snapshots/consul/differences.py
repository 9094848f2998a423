"""The imported records that are whole, but would behave differently than in Consul. Pure.

The sources are the tables of ``deviations.py`` and ``connect/discovery/support.py``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    KIND_OF,
    WILDCARD,
    AnyEntry,
    EnvoyExtension,
    Mesh,
    ProxyDefaults,
    ServiceDefaults,
    TerminatingGateway,
)
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute
from lictor.connect.discovery.traffic_entries import ServiceResolver
from lictor.connect.intentions.jwt_claims import is_scope, literal
from lictor.connect.intentions.jwt_config import JWTProvider, ProviderReference
from lictor.registry.acl.auth.methods import lacks_audience
from lictor.registry.acl.proxy_settings import added_setting
from lictor.registry.errors import Refused
from lictor.registry.model.records import DEFAULT_WEIGHTS
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.mesh.config_entries import LOCAL
from lictor.registry.state.mesh_config import chain_of
from lictor.registry.state.store import State
from lictor.registry.state.view import View

from . import deviations
from .deviations import Closure, Deviation, Path, Widening, widening
from .gateway_differences import in_gateway
from .policy_rules import levels_in_capitals
from .wildcards import wildcard_differences

_ENTRY: Final = "config entry"
_TRANSPARENT: Final = "transparent"
_PLACES: Final = ("name", "http", "matches")
"""The fields that tell one source, permission, listener or rule from the others."""
_AFTER_A_SWAP: Final = "in a live migration or with -consul-data-dir, the proxy denies that traffic"
_JWT_LIMITS: Final = ("JWTSupportedAlgs", "BoundIssuer", "ClockSkewLeeway")


def differences(state: State) -> list[Loss]:
    """What the records of an imported ``state`` would do differently."""
    found = (*_in_entries(state), *_in_proxies(state), *_in_acls(state))
    found += tuple(wildcard_differences(state))
    return list(dict.fromkeys(Loss(it.kind, it.name, it.reason, it.widens_access) for it in found))


def widenings(state: State) -> list[Loss]:
    """Those of entries and ACLs that could widen access, whichever proxies are registered."""
    found = [each for each in (*_in_entries(state), *_in_acls(state)) if each.widens_access]
    if _allows_permissive(state):  # a sidecar that is not transparent may register at any time
        for entry in state.config_entries.rows.values():
            if getattr(entry, "mutual_tls_mode", "") == "permissive":
                name = f"{KIND_OF[type(entry)]}/{entry.name}"
                found.append(deviations.PERMISSIVE_DIRECT.found_in(_ENTRY, name, evidence="any"))
    return found


def _in_entries(state: State) -> Iterator[Loss]:
    entries = list(state.config_entries.rows.values())
    routes = [each for each in entries if isinstance(each, HTTPRoute)]
    gateways = (each for each in entries if isinstance(each, TerminatingGateway))
    linked = {link.name.lower() for each in gateways for link in each.services or ()}
    for entry in entries:
        name = f"{KIND_OF[type(entry)]}/{entry.name}"
        yield from _unsupported(_ENTRY, name, _uses(state, entry))
        yield from (each.found_in(_ENTRY, name) for each in _deviations(state, entry, linked))
        if isinstance(entry, APIGateway):
            yield from in_gateway(entry, routes)
        if isinstance(entry, HTTPRoute | APIGateway):
            yield from _typed_claims(name, entry)
        if isinstance(entry, ServiceDefaults | ProxyDefaults):
            yield from _skipped_extensions(_ENTRY, name, entry.envoy_extensions)
    for each in state.intentions.rows.values():
        for found in _typed_claims(f"service-intentions/{each.name}", each):
            assert isinstance(found, Widening)
            yield replace(found, namespace=each.ns)


def _uses(state: State, entry: AnyEntry) -> Iterator[support.Use]:
    """The settings of ``entry`` that a data plane lacks."""
    if support.has_chain(entry):
        try:
            chain = chain_of(View(state), entry.name, datacenter=LOCAL)
        except Refused:  # defaults alone may not compile; no proxy then has that chain
            pass
        else:
            yield from support.in_chain(chain, chain.protocol)
            if isinstance(entry, ServiceDefaults) and not entry.protocol:
                entry = replace(entry, protocol=chain.protocol)
    yield from support.in_entry(entry)


def _unsupported(kind: str, name: str, uses: Iterable[support.Use]) -> Iterator[Loss]:
    harmless = (use for use in uses if use.setting is not support.OTHER_EXTENSION)
    return (Loss(kind, name, each) for each in support.warnings(harmless))


def _skipped_extensions(kind: str, name: str, given: Iterable[EnvoyExtension]) -> Iterator[Loss]:
    """An extension that Consul runs and no data plane has may be a firewall."""
    for at, extension in enumerate(given):
        uses = support.in_extensions([replace(extension, arguments=None)])  # also for gateways
        for reason in support.warnings(it for it in uses if it.setting is support.OTHER_EXTENSION):
            evidence, path = (extension.name, extension.arguments or {}), ("envoy_extensions", at)
            yield widening(Loss(kind, name, reason), Closure.REQUIRE_EXTENSION, evidence, path)


def _deviations(state: State, entry: AnyEntry, linked: set[str]) -> Iterator[Deviation]:
    """``linked`` has the services behind terminating gateways."""
    if isinstance(entry, ServiceDefaults | ProxyDefaults):
        yield from _in_defaults(state, entry)
    is_linked = linked & {entry.name.lower(), WILDCARD}
    if isinstance(entry, ServiceResolver) and entry.subsets and is_linked:
        yield deviations.SUBSET_BEHIND_GATEWAY
    if isinstance(entry, HTTPRoute) and any(
        not service.weight for rule in entry.rules for service in rule.services
    ):
        yield deviations.ZERO_WEIGHT
    if isinstance(entry, JWTProvider) and not entry.audiences:
        yield deviations.NO_AUDIENCES


def _in_defaults(state: State, entry: ServiceDefaults | ProxyDefaults) -> Iterator[Deviation]:
    shared = state.config_entries.rows.get(("proxy-defaults", GLOBAL))
    assert isinstance(shared, ProxyDefaults | None)
    if isinstance(entry, ServiceDefaults) and not entry.protocol and shared is not None:
        protocol = str((shared.config or {}).get("protocol", ""))
        if protocol.lower() not in {"", "tcp"}:
            yield deviations.INHERITED_PROTOCOL
    if entry.mutual_tls_mode != "permissive":
        return
    if not _allows_permissive(state):
        yield deviations.PERMISSIVE_FORBIDDEN
    elif _proxy_modes(state, entry, shared.mode if shared else "") != {_TRANSPARENT}:
        yield deviations.PERMISSIVE_DIRECT


def _allows_permissive(state: State) -> bool:
    mesh = state.config_entries.rows.get(("mesh", "mesh"))
    return isinstance(mesh, Mesh) and mesh.allow_enabling_permissive_mutual_tls


def _proxy_modes(state: State, entry: ServiceDefaults | ProxyDefaults, shared: str) -> set[str]:
    """The modes of the registered sidecars that ``entry`` applies to, and of a future one."""
    default = entry.mode or shared
    if isinstance(entry, ServiceDefaults):
        rows = state.services.by("connect", entry.name.lower())
        return {default, *(row.service.proxy.mode or default for row in rows)}
    defaults = state.config_entries.rows.values()
    given = {each.mode for each in defaults if isinstance(each, ServiceDefaults)}
    given |= {row.service.proxy.mode for row in state.services.rows.values()}
    return {default, *filter(None, given)}


def _typed_claims(
    name: str, value: object, path: Path = (), place: tuple[object, ...] = ()
) -> Iterator[Loss]:
    """The claims that a record or a part of one requires, and that match more than a string."""
    if isinstance(value, ProviderReference):
        for claim in value.verify_claims:
            if is_scope(claim) or literal(claim) is not None:
                evidence = (place, value.name, claim)
                yield deviations.CLAIM_TYPES.found_in(_ENTRY, name, evidence=evidence, path=path)
    elif isinstance(value, msgspec.Struct):
        place += tuple(getattr(value, each, None) for each in _PLACES)
        for field in value.__struct_fields__:
            if isinstance(part := getattr(value, field), msgspec.Struct | tuple):
                yield from _typed_claims(name, part, (*path, field), (*place, field))
    elif isinstance(value, tuple):
        for at, item in enumerate(value):
            yield from _typed_claims(name, item, (*path, at), place)


def _in_proxies(state: State) -> Iterator[Loss]:
    """Named by service, since a fleet has many equal instances."""
    for row in state.services.rows.values():
        service, proxy = row.service, row.service.proxy
        if not service.kind:
            continue
        uses = [*support.in_extensions(proxy.envoy_extensions), *support.in_expose(proxy.expose)]
        uses += support.in_config(proxy.config or {}, "Config.")
        for upstream in proxy.upstreams:
            uses += support.in_config(upstream.config or {}, f"{upstream.destination_name}: ")
        yield from _unsupported("service", service.name, uses)
        for found in _skipped_extensions("service", service.name, proxy.envoy_extensions):
            yield replace(found, reason=f"{found.reason}; {_AFTER_A_SWAP}")
        if state.tokens.rows and (setting := added_setting(service, [None])):
            yield deviations.PRIVILEGED_SETTING.found_in("service", service.name, setting)
        served = state.services.rows.get((row.node.lower(), proxy.destination_service_id))
        if served and served.service.weights != DEFAULT_WEIGHTS == service.weights:
            yield deviations.SIDECAR_WEIGHTS.found_in("service", served.service.name)


def _in_acls(state: State) -> Iterator[Loss]:
    rules = [("ACL policy", each.name, each.rules) for each in state.policies.rows.values()]
    rules += [("ACL token", each.accessor_id, each.rules) for each in state.tokens.rows.values()]
    for kind, name, text in rules:
        for rule, level in levels_in_capitals(text):
            row = deviations.DENY_CASE if level.lower() == "deny" else deviations.RULE_CASE
            yield row.found_in(kind, name, evidence=(rule, level.lower()))
    for method in state.auth_methods.rows.values():
        if any(map((method.config or {}).get, _JWT_LIMITS)):
            yield deviations.JWT_LIMITS.found_in("auth method", method.name)
        if lacks_audience(method):
            yield deviations.OIDC_AUDIENCE.found_in("auth method", method.name)

"""Drops the empty blocks that would be invalid as settings: clients send them for "not set".

An empty block that is valid where it stands is kept, so that a client reads back what it wrote.
A resolver's empty ``Redirect`` or ``Failover`` entry is kept too, and refused, as in Consul.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from lictor.connect.discovery.config_entries import ServiceDefaults
from lictor.connect.discovery.gateway_entries import HTTPFilters, ListenerPolicy
from lictor.connect.discovery.traffic_entries import HashPolicy, LoadBalancer
from lictor.connect.intentions.jwt_config import (
    JWKSCertificates,
    JWKSCluster,
    JWTProvider,
    KeySetSource,
    Location,
)
from lictor.connect.intentions.permissions import Permission

from .as_written import bare
from .bodies import IntentionsBody


def _of_defaults(entry: ServiceDefaults) -> Iterable[str]:
    return ("destination",) if _is_empty(entry.destination) else ("upstream_config",)


def _of_balancer(balancer: LoadBalancer) -> Iterable[str]:
    return {"ring_hash_config", "least_request_config"} - {f"{balancer.policy}_config"}


def _of_certificates(given: JWKSCertificates) -> Iterable[str]:
    """On its own, an empty provider instance selects Envoy's default one."""
    return ("trusted_ca",) if _is_empty(given.trusted_ca) else ("ca_certificate_provider_instance",)


UNSET_IF_EMPTY: Final[dict[type, Callable[[Any], Iterable[str]]]] = {
    ServiceDefaults: _of_defaults,
    LoadBalancer: _of_balancer,
    HashPolicy: lambda policy: () if policy.field == "cookie" else ("cookie_config",),
    IntentionsBody: lambda _: ("jwt",),
    Permission: lambda _: ("jwt",),
    ListenerPolicy: lambda _: ("jwt",),
    HTTPFilters: lambda _: ("jwt",),
    JWTProvider: lambda _: ("forwarding",),
    KeySetSource: lambda _: ("local", "remote"),
    Location: lambda _: ("header", "query_param", "cookie"),
    JWKSCertificates: _of_certificates,
    JWKSCluster: lambda cluster: (
        ("tls_certificates",) if cluster.tls_certificates == JWKSCertificates() else ()
    ),
}
"""By struct, the fields in which an empty block would be refused."""


def without_empty_blocks[T](value: T) -> T:
    """``value``, a decoded entry or a part of one, without the blocks of :data:`UNSET_IF_EMPTY`."""
    result: T = _pruned(value)
    return result


def _pruned(value: Any) -> Any:
    """Unchanged parts stay the same objects: a default is printed unless it is the same one."""
    if isinstance(value, tuple):
        items = tuple(map(_pruned, value))
        return value if items == value else items
    if not isinstance(value, msgspec.Struct):
        return value
    fields = msgspec.structs.asdict(value)
    changes = {name: new for name, old in fields.items() if (new := _pruned(old)) is not old}
    value = msgspec.structs.replace(value, **changes) if changes else value
    names = UNSET_IF_EMPTY[type(value)](value) if type(value) in UNSET_IF_EMPTY else ()
    empty = [name for name in names if (block := getattr(value, name)) and _is_empty(bare(block))]
    return msgspec.structs.replace(value, **dict.fromkeys(empty)) if empty else value


def _is_empty(value: object) -> bool:
    if isinstance(value, msgspec.Struct):
        return all(map(_is_empty, msgspec.structs.astuple(value)))
    return not value

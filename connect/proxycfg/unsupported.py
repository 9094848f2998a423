"""Finds the settings of a snapshot that its data plane lacks, and fails closed for them. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.support import DataPlane, Support, Use

from .settings import Config, block, number
from .snapshot import Locality, Snapshot

PROXY_NUMBERS: Final = (
    "bind_port", "local_connect_timeout_ms", "local_request_timeout_ms", "local_idle_timeout_ms",
    "max_inbound_connections", "max_request_headers_kb",
)  # fmt: skip
UPSTREAM_NUMBERS: Final = {
    "": ("connect_timeout_ms",),
    "limits": ("max_connections", "max_pending_requests", "max_concurrent_requests"),
    "passive_health_check": ("max_failures", "enforcing_consecutive_5xx", "max_ejection_percent"),
}
"""The numeric keys of an upstream's ``Config``, by block."""


def restricted(snapshot: Snapshot, plane: DataPlane) -> tuple[Snapshot, tuple[str, ...]]:
    """``snapshot`` as ``plane`` may serve it, and a message for each setting that it lacks."""
    lacking = [use for use in _uses(snapshot) if use.setting.support(plane) is not Support.YES]
    guards = [use for use in lacking if use.setting.support(plane) is Support.CLOSED]
    if guards:
        closed = snapshot.policy.closed or guards[0].message(plane)
        snapshot = replace(snapshot, policy=replace(snapshot.policy, closed=closed))
    if any(use.outbound for use in guards):
        empty = (
            replace(each, clusters={}, order=(), chain=None, dialed_directly=(), containers=())
            for each in snapshot.upstreams
        )
        transparent = replace(snapshot.mesh.transparent_proxy, mesh_destinations_only=True)
        mesh = replace(snapshot.mesh, transparent_proxy=transparent)
        snapshot = replace(snapshot, upstreams=tuple(empty), mesh=mesh)
    return snapshot, tuple(dict.fromkeys(use.message(plane) for use in lacking))


def _uses(snapshot: Snapshot) -> Iterator[Use]:
    yield from support.in_config(snapshot.config)
    yield from support.in_extensions(snapshot.extensions)
    yield from support.in_expose(snapshot.expose)
    yield from support.in_max_version("Incoming", snapshot.mesh.tls.incoming.tls_max_version)
    yield from support.in_max_version("Outgoing", snapshot.mesh.tls.outgoing.tls_max_version)
    for provider in snapshot.policy.jwt_providers:
        yield from support.in_provider(provider)
    if snapshot.mesh.validate_clusters:
        yield Use(support.VALIDATE_CLUSTERS, "mesh: ValidateClusters")
    if snapshot.public is not None:
        yield from support.in_rate_limits(snapshot.public.rate_limits, snapshot.public.protocol)
    for upstream in snapshot.upstreams:
        where = f"upstream {upstream.name}: "
        yield from support.in_config(upstream.config, where)
        if upstream.external is not None:
            yield from support.in_destination(upstream.external.host, upstream.protocol)
        if upstream.chain is not None:
            yield from support.in_chain(upstream.chain, upstream.protocol)
            if snapshot.locality == Locality():
                yield from support.without_locality(upstream.chain)
        if any(cluster.bypasses_gateway for cluster in upstream.clusters.values()):
            yield Use(support.MESH_GATEWAY, f"{where}MeshGateway.Mode")


def unreadable(snapshot: Snapshot) -> Iterator[str]:
    """A message for each number in the opaque settings that cannot be parsed."""
    configs: list[tuple[str, Config, tuple[str, ...]]] = [("", snapshot.config, PROXY_NUMBERS)]
    configs += [
        (f"upstream {one.name}: ", block(one.config, name) if name else one.config, keys)
        for one in snapshot.upstreams
        for name, keys in UPSTREAM_NUMBERS.items()
    ]
    for where, config, keys in configs:
        for key in keys:
            if config.get(key) is not None and number(config, key, -1) < 0:
                yield f"{where}{key} is not a number; the default applies"

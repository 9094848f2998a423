"""xDS resources: their types, as builders define them and as streams send them."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from lictor.connect.proxycfg.snapshot import Endpoint

JSON: TypeAlias = dict[str, Any]
"""A protobuf message in its JSON form. A member that is ``None`` is unset."""

TYPE_PREFIX: Final = "type.googleapis.com/"
CLUSTER: Final = TYPE_PREFIX + "envoy.config.cluster.v3.Cluster"
ENDPOINTS: Final = TYPE_PREFIX + "envoy.config.endpoint.v3.ClusterLoadAssignment"
LISTENER: Final = TYPE_PREFIX + "envoy.config.listener.v3.Listener"
ROUTES: Final = TYPE_PREFIX + "envoy.config.route.v3.RouteConfiguration"
SECRET: Final = TYPE_PREFIX + "envoy.extensions.transport_sockets.tls.v3.Secret"
EXTENSION: Final = TYPE_PREFIX + "envoy.config.core.v3.TypedExtensionConfig"
RUNTIME: Final = TYPE_PREFIX + "envoy.service.runtime.v3.Runtime"

SERVICES: Final = {
    RUNTIME: "RTDS",
    SECRET: "SDS",
    EXTENSION: "ECDS",
    CLUSTER: "CDS",
    ENDPOINTS: "EDS",
    LISTENER: "LDS",
    ROUTES: "RDS",
}
"""The discovery service of each type URL, in the order in which updates are sent."""
TCP_PROXY_PREFIX: Final = "lictor.tcp_proxy."
"""Of the ECDS resources that name a cluster, as routes do."""


@dataclass(frozen=True, slots=True)
class Definition:
    """A resource as a builder returns it."""

    type_url: str
    config: JSON
    fallback: JSON | None = None
    """Replaces ``config`` if that is invalid or rejected; without one, the last good one stays.

    For resources that restrict access, where keeping the last one would fail open.
    """
    expires: int = 0
    """For a certificate: its end, in seconds since the Unix epoch."""
    trust: str = ""
    """For the roots: their :func:`~lictor.connect.traffic.telemetry.trust_digest`."""
    endpoints: tuple[Endpoint, ...] | None = None
    """For EDS: its content, which :mod:`.assignments` encodes. ``config`` has only the name."""

    @property
    def name(self) -> str:
        """The name under which clients subscribe to it."""
        return str(self.config["cluster_name" if self.type_url == ENDPOINTS else "name"])


@dataclass(frozen=True, slots=True)
class Unsupported:
    """A setting that a builder could not follow; reported to the operator."""

    text: str


Built: TypeAlias = Iterable[Definition | Unsupported]


@dataclass(frozen=True, slots=True)
class Part:
    """A call of a pure builder. It is repeated only when its arguments change."""

    key: str
    """Unique among the parts of one proxy."""
    build: Callable[..., Built]
    arguments: tuple[object, ...]
    transition: Callable[..., Built] | None = None
    """For resources that depend on each other: builds those that suit two versions of the part.

    It is called with the old arguments, then the new ones. See :mod:`.staged_update`.
    """


@dataclass(frozen=True, slots=True)
class Resource:
    """A serialized resource."""

    name: str
    version: str
    """A hash of the content, so that it is the same after a restart of the agent."""
    body: bytes = field(repr=False)
    fallback: Resource | None = None


def version_of(sorted_json: bytes) -> str:
    """A resource's version. It hashes the JSON: protobuf's order of maps differs by process."""
    return hashlib.sha256(sorted_json).hexdigest()[:16]


Resources: TypeAlias = Mapping[str, Mapping[str, Resource]]
"""The resources of one client, by type URL and name."""

"""Serializes ``ClusterLoadAssignment`` resources, encoding only the endpoints that changed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

import msgspec

from lictor.connect.proxycfg.snapshot import Endpoint
from lictor.runtime.projection import Projection, project

from .protos import serialize_assignment, serialize_endpoint
from .resource import Resource, version_of
from .resources.endpoints import by_priority, grouped, lb_endpoint

_json: Final = attrgetter("json")
_protobuf: Final = attrgetter("protobuf")


class _Encoded(NamedTuple):
    host: str
    port: int
    priority: int
    json: bytes
    protobuf: bytes


def _encoded(endpoint: Endpoint) -> _Encoded:
    config = lb_endpoint(endpoint)
    text = msgspec.json.encode(config, order="sorted")
    return _Encoded(
        endpoint.host, endpoint.port, endpoint.priority, text, serialize_endpoint(config)
    )


@dataclass(frozen=True)
class Assignment:
    """The EDS resource of a cluster, and the encoded endpoints that it was joined from."""

    resource: Resource
    encoded: Projection[_Encoded]


_in_use: Final[WeakValueDictionary[tuple[str, Any], Assignment]] = WeakValueDictionary()


def assign(cluster: str, endpoints: Sequence[Endpoint], earlier: Assignment | None) -> Assignment:
    """The resource for ``endpoints``; clients that have the same list share it.

    It equals the serialized :func:`~.resources.endpoints.assignment`, also in its version.

    Raises:
        InvalidResource: an endpoint cannot be expressed.
    """
    encoded = project(endpoints, _encoded, earlier.encoded if earlier else None)
    if (known := _in_use.get((cluster, encoded))) is not None:
        return known
    groups = by_priority(encoded.values)
    texts = [msgspec.Raw(b"[%b]" % b",".join(map(_json, group))) for group in groups]
    text = msgspec.json.encode(grouped(cluster, texts), order="sorted")
    body = serialize_assignment(
        grouped(cluster, [None] * len(groups)), [b"".join(map(_protobuf, each)) for each in groups]
    )
    resource = Resource(cluster, version_of(text), body)
    made = _in_use[cluster, encoded] = Assignment(resource, encoded)
    return made

"""Features of Consul that Lictor lacks, and the fields, parameters and paths that ask for them.

A name in these tables is accepted with a value that asks for nothing: empty, or ``default`` for a
namespace or partition. Any other value is refused by name. Both decoders (:mod:`.json_decode`,
:mod:`.mapstructure`) look up every key that a struct lacks, also where other unknown keys are
ignored. The HTTP reference lists the tables.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from lictor import phrases


@dataclass(frozen=True, slots=True)
class Feature:
    """A missing feature."""

    reason: str
    neutral: str = ""
    """The one non-empty value that asks for nothing."""

    def is_requested(self, value: object) -> bool:
        """Whether ``value``, a plain JSON or HCL value, asks for the feature."""
        if isinstance(value, Mapping):
            value = list(value.values())
        if isinstance(value, list):
            return any(map(self.is_requested, value))
        return bool(value) and value != self.neutral


PEERING: Final = Feature("cluster peering is not built")
NAMESPACES: Final = Feature(f"namespaces are not built (a {phrases.ENTERPRISE_FEATURE})", "default")
PARTITIONS: Final = Feature(
    f"admin partitions are not built (a {phrases.ENTERPRISE_FEATURE})", "default"
)
SAMENESS_GROUPS: Final = Feature(f"sameness groups are not built (a {phrases.ENTERPRISE_FEATURE})")
MULTIPORT_MESH: Final = Feature("mesh traffic to a named port is not built")
RESOURCES: Final = Feature("generic resources are not built")
AWS_IAM: Final = Feature("login with AWS IAM is not built")
GATEWAY_WIDE_TLS: Final = Feature("TLS for a whole API gateway is not built; set it by listener")
EXTERNAL_FILTERS: Final = Feature("an API gateway's external filters are not built")

FIELDS: Final[Mapping[str, Feature]] = {
    "Peer": PEERING,
    "PeerName": PEERING,
    "DestinationPeer": PEERING,
    "SourcePeer": PEERING,
    "Namespace": NAMESPACES,
    "NamespaceRules": NAMESPACES,
    "Partition": PARTITIONS,
    "DestinationPartition": PARTITIONS,
    "SourcePartition": PARTITIONS,
    "SamenessGroup": SAMENESS_GROUPS,
    "SourceSamenessGroup": SAMENESS_GROUPS,
    "DestinationPort": MULTIPORT_MESH,
    "APIGateway.TLS": GATEWAY_WIDE_TLS,
    "HTTPFilters.ExtAuthz": EXTERNAL_FILTERS,
    "HTTPFilters.ExtProc": EXTERNAL_FILTERS,
}
"""Fields of request bodies and config entries; ``Struct.Field`` counts in that struct only."""

PARAMETERS: Final[Mapping[str, Feature]] = {
    "peer": PEERING,
    "ns": NAMESPACES,
    "partition": PARTITIONS,
    "ap": PARTITIONS,
    "sameness-group": SAMENESS_GROUPS,
    "sg": SAMENESS_GROUPS,
}
"""Query parameters, on every route."""

PATHS: Final[Mapping[str, Feature]] = {
    "/v1/peering": PEERING,
    "/v1/peerings": PEERING,
    "/v1/imported-services": PEERING,
    "/v1/namespace": NAMESPACES,
    "/v1/namespaces": NAMESPACES,
    "/v1/partition": PARTITIONS,
    "/v1/partitions": PARTITIONS,
    "/api": RESOURCES,
}
"""Endpoints, with everything below them. They respond with 404 and the reason."""


def _plain(name: str) -> str:
    return name.replace("_", "").lower()


_BY_PLAIN_NAME: Final = {_plain(name): feature for name, feature in FIELDS.items()}


def feature_of(key: str, struct: str = "") -> Feature | None:
    """The missing feature that the field ``key``, in any spelling, of ``struct`` belongs to."""
    return _BY_PLAIN_NAME.get(_plain(key)) or _BY_PLAIN_NAME.get(_plain(f"{struct}.{key}"))

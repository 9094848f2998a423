"""The selectors of each row type, as trees over the records with Consul's field names.

A selector is declared once, by name; its type and attribute come from the record type. A selector
that the type lacks is an error at import.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated, Any, Final, Literal, NewType, TypeAlias, get_args, get_origin

import msgspec

from lictor.connect.discovery.config_entries import ServiceDefaults
from lictor.connect.intentions.flows import Flow
from lictor.connect.records import MeshAddresses
from lictor.registry.compat import struct_types
from lictor.registry.model.prepared_query import PreparedQuery
from lictor.registry.model.records import (
    CheckServiceNode,
    HealthCheck,
    KVEntry,
    Node,
    NodeService,
    Session,
)
from lictor.registry.model.responses import CatalogService, NodeDump


class Scalar(msgspec.Struct, frozen=True, eq=False):
    """One value, or a list of strings."""

    kind: Literal["string", "integer", "boolean", "strings"]


class Members(msgspec.Struct, frozen=True, eq=False):
    """An object: maps each name to its attribute and field type."""

    named: Mapping[str, tuple[str, Field]]


class Keyed(msgspec.Struct, frozen=True, eq=False):
    """A map from any name to values of one shape."""

    value: Field


class Repeated(msgspec.Struct, frozen=True, eq=False):
    """A list of objects; a test below it matches if any element does."""

    item: Members


Field: TypeAlias = Scalar | Members | Keyed | Repeated

Fields: TypeAlias = Members
"""The selectable fields of one row type. Compared by identity."""

_SCALARS: Final[dict[object, Scalar]] = {
    str: Scalar("string"),
    Literal: Scalar("string"),
    bool: Scalar("boolean"),
    int: Scalar("integer"),
}

_LOCALITY: Final = ("Locality.Region", "Locality.Zone")

NODE_SELECTORS: Final = (
    "ID",
    "Node",
    "Address",
    "Datacenter",
    "TaggedAddresses",
    "Meta",
    *_LOCALITY,
)

CHECK_SELECTORS: Final = (
    "Node",
    "CheckID",
    "Name",
    "Status",
    "Notes",
    "Output",
    "ServiceID",
    "ServiceName",
    "ServiceTags",
    "Type",
    "Interval",
    "Timeout",
    "ExposedPort",
)

SERVICE_SELECTORS: Final = (
    "Kind",
    "ID",
    "Service",
    "Tags",
    "Address",
    "TaggedAddresses.Address",
    "TaggedAddresses.Port",
    "Meta",
    "Port",
    "Ports.Name",
    "Ports.Port",
    "Ports.Default",
    "Weights.Passing",
    "Weights.Warning",
    "EnableTagOverride",
    "Proxy.DestinationServiceName",
    "Proxy.DestinationServiceID",
    "Proxy.LocalServiceAddress",
    "Proxy.LocalServicePort",
    "Proxy.LocalServiceSocketPath",
    "Proxy.Mode",
    "Proxy.TransparentProxy.OutboundListenerPort",
    "Proxy.TransparentProxy.DialedDirectly",
    "Proxy.MeshGateway.Mode",
    "Proxy.Expose.Checks",
    "Proxy.Expose.Paths.ListenerPort",
    "Proxy.Expose.Paths.Path",
    "Proxy.Expose.Paths.LocalPathPort",
    "Proxy.Expose.Paths.Protocol",
    "Proxy.Expose.Paths.ParsedFromCheck",
    "Proxy.Upstreams.DestinationType",
    "Proxy.Upstreams.DestinationNamespace",
    "Proxy.Upstreams.DestinationName",
    "Proxy.Upstreams.Datacenter",
    "Proxy.Upstreams.LocalBindAddress",
    "Proxy.Upstreams.LocalBindPort",
    "Proxy.Upstreams.LocalBindSocketPath",
    "Proxy.Upstreams.LocalBindSocketMode",
    "Proxy.Upstreams.MeshGateway.Mode",
    "Connect.Native",
    *_LOCALITY,
)
"""The key of a map (``TaggedAddresses``) is omitted from selectors; any key is valid."""


def fields_of(record: type[msgspec.Struct], selectors: Iterable[str]) -> Fields:
    """The fields that ``selectors`` name in ``record``, as dotted paths of JSON names.

    Raises:
        KeyError: the record has no such member.
    """
    names = _Names()
    for selector in selectors:
        below = names
        for name in selector.split("."):
            below = below.setdefault(name, _Names())
    field = _field(record, names)
    assert isinstance(field, Members)
    return field


def selectors_of(fields: Fields) -> Iterator[str]:
    """The selectors that ``fields`` were made of."""
    for name, (_, field) in fields.named.items():
        below = field.value if isinstance(field, Keyed) else field
        below = below.item if isinstance(below, Repeated) else below
        yield from _below(name, selectors_of(below)) if isinstance(below, Members) else (name,)


class _Names(dict[str, "_Names"]):
    """Names by first part; empty below the last."""


def _field(hint: Any, names: Mapping[str, _Names]) -> Field:
    """Only what ``names`` select is resolved: a record's whole tree of types is slow to inspect."""
    hint = struct_types.without_none(hint)
    if isinstance(hint, NewType):
        return _field(hint.__supertype__, names)
    kind, arguments = get_origin(hint) or hint, get_args(hint)
    if kind is Annotated:
        return _field(arguments[0], names)
    if kind in _SCALARS:
        return _SCALARS[kind]
    if kind in (tuple, list):
        item = _field(arguments[0], names)
        return Repeated(item) if isinstance(item, Members) else Scalar("strings")
    if kind in (dict, Mapping):
        return Keyed(_field(arguments[1], names))
    members = {field.encode_name: field for field in struct_types.fields(hint)}
    return Members(
        {
            name: (members[name].name, _field(members[name].type, below))
            for name, below in names.items()
        }
    )


def _below(name: str, selectors: Iterable[str]) -> tuple[str, ...]:
    return tuple(f"{name}.{selector}" for selector in selectors)


def _flattened(selector: str) -> str:
    """The name of a service selector in a flattened node-and-service row."""
    return "ServiceName" if selector == "Service" else f"Service{selector}"


NODE_FIELDS: Final = fields_of(Node, NODE_SELECTORS)
"""``/catalog/nodes``."""

CHECK_FIELDS: Final = fields_of(HealthCheck, CHECK_SELECTORS)
"""``/health/node``, ``/health/checks``, ``/health/state``, ``/agent/checks``."""

SERVICE_FIELDS: Final = fields_of(NodeService, SERVICE_SELECTORS)
"""``/catalog/node``, ``/catalog/node-services``."""

ENTRY_FIELDS: Final = fields_of(ServiceDefaults, ("Name", "Meta"))
"""``/config``: the fields that all kinds share."""

CATALOG_SERVICE_FIELDS: Final = fields_of(
    CatalogService,
    (
        *("ID", "Node", "Address", "Datacenter", "TaggedAddresses", "NodeMeta"),
        *map(_flattened, SERVICE_SELECTORS),
    ),
)
"""``/catalog/service``, ``/catalog/connect``."""

HEALTH_FIELDS: Final = fields_of(
    CheckServiceNode,
    (
        *_below("Node", NODE_SELECTORS),
        *_below("Service", SERVICE_SELECTORS),
        *_below("Checks", CHECK_SELECTORS),
    ),
)
"""``/health/service``, ``/health/connect``, ``/health/ingress``."""

DUMP_FIELDS: Final = fields_of(
    NodeDump,
    (
        *("ID", "Node", "Address", "TaggedAddresses", "Meta", *_LOCALITY),
        *_below("Services", SERVICE_SELECTORS),
        *_below("Checks", CHECK_SELECTORS),
    ),
)
"""``/internal/ui/nodes``."""

KEY_FIELDS: Final = fields_of(
    KVEntry, ("Key", "Flags", "LockIndex", "Session", "CreateIndex", "ModifyIndex")
)
"""``/kv`` with ``recurse`` or ``keys``. This and the following are Lictor extensions."""

SESSION_FIELDS: Final = fields_of(
    Session, ("ID", "Name", "Node", "LockDelay", "Behavior", "TTL", "NodeChecks")
)
"""``/session/list``, ``/session/node``."""

FLOW_FIELDS: Final = fields_of(
    Flow, ("Source", "Destination", "Protocol", "Method", "Path", "Allowed", "Rule", "Count")
)
"""``/lictor/flows``."""

MESH_ADDRESS_FIELDS: Final = fields_of(MeshAddresses, ("Service", "Addresses"))
"""``/lictor/mesh-addresses``."""

QUERY_FIELDS: Final = fields_of(
    PreparedQuery,
    (
        "ID",
        "Name",
        "Session",
        "Template.Type",
        "Service.Service",
        "Service.OnlyPassing",
        "Service.Near",
        "Service.Tags",
        "Service.Connect",
        "Service.Filter",
        "DNS.TTL",
    ),
)
"""``/query``."""

"""The list endpoints: the sort order of their pages, and their ``?filter`` selectors.

The dispatcher, the reference page and the OpenAPI document use :data:`LISTS`;
``tests/simulated/test_lists.py`` checks it against every route.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from lictor.registry import filter as language
from lictor.registry.agent.responses import LocalHealth
from lictor.registry.agent.user_events import ShownEvent
from lictor.registry.filter import SERVICE_SELECTORS, fields_of
from lictor.registry.http.routing.pagination import Key, Listing, Order
from lictor.registry.http.routing.routes import Route
from lictor.registry.model.acl import BindingRule
from lictor.registry.model.operator import Ring
from lictor.registry.state.mesh_config import GatewayService

from .acl.legacy import OldToken
from .acl.responses import ListedMethod, ListedPolicy, Role, Token
from .coordinate import ShownArea, ShownPlace
from .federation import FederationState
from .filters import AGENT_SERVICE_FIELDS, INTENTION_FIELDS, MEMBER_FIELDS
from .intentions.responses import Intention
from .internal_ui import ServiceSummary
from .mesh_services import ResolvedExport

_LARGEST: Final = 2**64


# -- orders ---------------------------------------------------------------------------------------


def _member(item: Any, path: str) -> Any:
    for name in path.split("."):
        item = item.get(name) if isinstance(item, dict) else None
    return item


def _text(value: object) -> str:
    """A string that sorts like ``value``; a missing field sorts first."""
    return f"{value:020}" if type(value) is int else str(value or "")


def _by(*paths: str) -> Order:
    return lambda item: tuple(_text(_member(item, path)) for path in paths)


def _caseless(*paths: str) -> Order:
    """A case-insensitive order; values of the last field may differ only in case."""
    exact = _by(*paths)

    def order(item: Any) -> Key:
        key = exact(item)
        return (*map(str.lower, key), key[-1])

    return order


def _itself(text: str) -> Key:
    return (text,)


_ends: Final = _by("SourceNS", "SourceName", "DestinationNS", "DestinationName")


def _most_specific(rule: Any) -> Key:
    return (_text(_LARGEST - rule["Precedence"]), *_ends(rule))


def _wan_first(ring: Any) -> Key:
    return ("" if ring["WAN"] else "LAN", ring["Datacenter"], ring["Segment"])


def _oldest(token: Any) -> Key:
    """A legacy token's ID is its secret, which must not appear in a cursor."""
    return (_text(token["CreateIndex"]), hashlib.sha256(token["ID"].encode()).hexdigest())


# -- what is filtered as it is shown --------------------------------------------------------------


def _shown(order: Order, record: type[msgspec.Struct], *selectors: str) -> Listing:
    """A list of ``record``; only the selectable fields of each item are decoded again."""
    selected = {selector.partition(".")[0] for selector in selectors}
    members = [
        (field.name, field.type, msgspec.field(name=field.encode_name, default=None))
        for field in msgspec.structs.fields(record)
        if field.encode_name in selected
    ]
    row = msgspec.defstruct(record.__name__, members)
    decode = msgspec.json.Decoder(row).decode
    return Listing(order, fields_of(row, selectors), read=decode)


class _Named(msgspec.Struct, frozen=True, rename="pascal"):
    name: str


def _texts(selector: str, *, is_map: bool = False, by_distance: bool = False) -> Listing:
    """A list of strings, or a map keyed by them; ``selector`` is their name in a filter."""
    row = msgspec.defstruct("Text", [("text", str, msgspec.field(name=selector))])
    return Listing(
        _itself,
        fields_of(row, (selector,)),
        read=lambda text: row(msgspec.json.decode(text)),
        is_map=is_map,
        by_distance=by_distance,
    )


_INSTANCES: Final = Listing(_caseless("Node", "ServiceID"), language.CATALOG_SERVICE_FIELDS)
_CHECKS: Final = Listing(_caseless("Node", "CheckID"), language.CHECK_FIELDS)
_HEALTH: Final = Listing(_caseless("Node.Node", "Service.ID"), language.HEALTH_FIELDS)
_SESSIONS: Final = Listing(_by("ID"), language.SESSION_FIELDS)
_GRANTS: Final = (
    *("Policies.ID", "Policies.Name", "ServiceIdentities.ServiceName"),
    *("ServiceIdentities.Datacenters", "NodeIdentities.NodeName", "NodeIdentities.Datacenter"),
)

LISTS: Final[Mapping[str, Listing]] = {
    "/v1/kv/{key}": Listing(_by("Key"), language.KEY_FIELDS, cut_by_servers=True),
    "/v1/catalog/datacenters": _texts("Name", by_distance=True),
    "/v1/catalog/nodes": Listing(_caseless("Node"), language.NODE_FIELDS),
    "/v1/catalog/services": Listing(_itself, language.CATALOG_SERVICE_FIELDS, is_map=True),
    "/v1/catalog/service/{service}": _INSTANCES,
    "/v1/catalog/connect/{service}": _INSTANCES,
    "/v1/catalog/node/{node}": Listing(
        _itself, language.SERVICE_FIELDS, within="Services", is_map=True
    ),
    "/v1/catalog/node-services/{node}": Listing(
        _caseless("ID"), language.SERVICE_FIELDS, within="Services"
    ),
    "/v1/catalog/gateway-services/{gateway}": _shown(
        _by("Service.Name", "Port", "GatewayKind"), GatewayService,
        "Gateway.Name", "Service.Name", "GatewayKind", "Port", "Protocol", "Hosts", "SNI",
        "FromWildcard",
    ),
    "/v1/health/node/{node}": _CHECKS,
    "/v1/health/checks/{service}": _CHECKS,
    "/v1/health/state/{state}": _CHECKS,
    "/v1/health/service/{service}": _HEALTH,
    "/v1/health/connect/{service}": _HEALTH,
    "/v1/health/ingress/{service}": _HEALTH,
    "/v1/coordinate/datacenters": _shown(_by("Datacenter"), ShownArea, "Datacenter", "AreaID"),
    "/v1/coordinate/nodes": _shown(_caseless("Node", "Segment"), ShownPlace, "Node", "Segment"),
    "/v1/event/list": _shown(
        _by("LTime", "ID"), ShownEvent,
        "ID", "Name", "NodeFilter", "ServiceFilter", "TagFilter", "LTime",
    ),
    "/v1/operator/keyring": _shown(
        _wan_first, Ring, "Datacenter", "WAN", "Segment", "NumNodes"
    ),
    "/v1/agent/members": Listing(_by("Name"), MEMBER_FIELDS),
    "/v1/agent/services": Listing(_itself, AGENT_SERVICE_FIELDS, is_map=True),
    "/v1/agent/checks": Listing(_itself, language.CHECK_FIELDS, is_map=True),
    "/v1/agent/health/service/name/{service}": _shown(
        _by("Service.ID"), LocalHealth,
        "AggregatedStatus", *(f"Service.{selector}" for selector in SERVICE_SELECTORS),
    ),
    "/v1/status/peers": _texts("Address"),
    "/v1/session/list": _SESSIONS,
    "/v1/session/node/{node}": _SESSIONS,
    "/v1/connect/intentions": Listing(_most_specific, INTENTION_FIELDS),
    "/v1/config/{entry}": Listing(_caseless("Kind", "Namespace", "Name"), language.ENTRY_FIELDS),
    "/v1/query": Listing(_by("ID"), language.QUERY_FIELDS),
    "/v1/lictor/flows": Listing(
        _by("Source", "Destination", "Protocol", "Method", "Path", "Allowed"), language.FLOW_FIELDS
    ),
    "/v1/internal/ui/nodes": Listing(_caseless("Node"), language.DUMP_FIELDS),
    "/v1/internal/ui/services": Listing(_by("Name"), language.HEALTH_FIELDS),
    "/v1/internal/ui/catalog-overview": Listing(None, language.DUMP_FIELDS),
    "/v1/internal/ui/gateway-services-nodes/{gateway}": _shown(
        _by("Name"), ServiceSummary,
        "Name", "Kind", "Tags", "Nodes", "InstanceCount", "ChecksPassing", "ChecksWarning",
        "ChecksCritical",
    ),
    "/v1/internal/ui/gateway-intentions/{gateway}": _shown(
        _most_specific, Intention, *INTENTION_FIELDS.named
    ),
    "/v1/exported-services": _shown(_by("Service"), ResolvedExport, "Service", "Consumers.Peers"),
    "/v1/internal/rpc/methods": _texts("Name"),
    "/v1/internal/ui/exported-services": _shown(_by("Name"), _Named, "Name"),
    "/v1/internal/federation-states": _shown(_by("Datacenter"), FederationState, "Datacenter"),
    "/v1/internal/federation-states/mesh-gateways": _texts("Datacenter", is_map=True),
    "/v1/acl/auth-methods": _shown(
        _caseless("Name"), ListedMethod, "Name", "Type", "DisplayName", "Description"
    ),
    "/v1/acl/binding-rules": _shown(
        _by("ID"), BindingRule,
        "ID", "Description", "AuthMethod", "Selector", "BindType", "BindName",
    ),
    "/v1/acl/policies": _shown(
        _caseless("Name"), ListedPolicy, "ID", "Name", "Description", "Datacenters"
    ),
    "/v1/acl/roles": _shown(_caseless("Name"), Role, "ID", "Name", "Description", *_GRANTS),
    "/v1/acl/tokens": _shown(
        _by("AccessorID"), Token,
        "AccessorID", "Description", "Local", "AuthMethod", "Roles.ID", "Roles.Name", *_GRANTS,
    ),
    "/v1/acl/list": _shown(_oldest, OldToken, "Name", "Type", "Rules"),
}  # fmt: skip
"""By the path of the ``GET`` route."""


def listing_of(row: Route) -> Listing | None:
    """The :class:`Listing` of ``row``, if it returns a list."""
    return LISTS.get(row.path) if row.method == "GET" else None

"""The OpenAPI 3.1 document, generated from the route table.

A route gives its method, path, permission and read options; :data:`DETAILS` adds the handler's own
parameters and body, and :data:`~.lists.LISTS` the pagination and filtering.
"""

from __future__ import annotations

import re
import types
import typing
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from lictor.connect.intentions.flows import Flow
from lictor.registry.compat.durations import Duration
from lictor.registry.compat.json_decode import LockDelay, ReadableDuration, Uint
from lictor.registry.config_entries.bodies import IntentionsBody
from lictor.registry.filter import selectors_of
from lictor.registry.http.api.acl.bodies import (
    AuthMethodBody,
    BindingRuleBody,
    BootstrapBody,
    LoginBody,
    OldTokenBody,
    PolicyBody,
    RoleBody,
    TokenBody,
    VariablesBody,
)
from lictor.registry.http.api.agent_bodies import CheckUpdate
from lictor.registry.http.api.catalog_bodies import DeregisterBody, RegisterBody
from lictor.registry.http.api.config import OverridesBody
from lictor.registry.http.api.connect import AuthorizeBody, ConfigurationBody
from lictor.registry.http.api.coordinate import UpdateBody
from lictor.registry.http.api.intentions.bodies import IntentionBody
from lictor.registry.http.api.keyring import KeyBody
from lictor.registry.http.api.lists import listing_of
from lictor.registry.http.api.mesh_services import ManualVirtualIPsBody
from lictor.registry.http.api.operator import AutopilotBody
from lictor.registry.http.api.query import QueryBody
from lictor.registry.http.api.session import SessionBody
from lictor.registry.http.routing.past import has_history
from lictor.registry.http.routing.routes import Route
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition

VERSION: Final = "3.1.0"


class Details(msgspec.Struct, frozen=True):
    """The parameters, body and response type of a route."""

    query: tuple[str, ...] = ()
    """Its own query parameters, as keys of :data:`PARAMETERS`."""
    body: Any = None
    """The type of its JSON body, or ``bytes`` for any content."""
    text: bool = False
    """Whether the response is text rather than JSON."""


PARAMETERS: Final[Mapping[str, tuple[str, str]]] = {
    "dc": ("string", "The datacenter to query; defaults to the agent's."),
    "global": ("", "Include every datacenter."),
    "pretty": ("", "Indent the JSON response."),
    "index": ("integer", "Block until `X-Consul-Index` exceeds this value."),
    "wait": ("duration", "The longest time to block: 5m by default, 10m at most."),
    "stale": ("", "Allow any server to respond, however stale its state."),
    "consistent": ("", "Have the leader confirm its leadership with a quorum first."),
    "cached": ("", "Allow a response from the agent's cache."),
    "filter": ("string", "Return only the items that match this expression."),
    "limit": ("integer", "The maximum number of items."),
    "after": ("string", "The pagination cursor: the previous page's `X-Lictor-Next`."),
    "near": ("string", "Sort by the round-trip time to this node; `_agent` for the agent's own."),
    "node-meta": ("string", "Only nodes with this metadata, `key:value`; may be repeated."),
    "tag": ("string", "Only instances with this tag; may be repeated. For events: an expression."),
    "passing": ("", "Only instances whose checks are all passing."),
    "merge-central-config": ("", "Merge the mesh's central defaults into each proxy."),
    "recurse": ("", "Apply to every key with this prefix."),
    "keys": ("", "Return only the key names."),
    "separator": ("string", "With `keys`: truncate names after the first separator."),
    "raw": ("", "Return only the raw value."),
    "flags": ("integer", "An opaque number stored with the value."),
    "cas": ("integer", "Check-and-set: the expected modify index; 0 if it must not exist."),
    "acquire": ("string", "Acquire the key's lock for this session."),
    "release": ("string", "Release this session's lock on the key."),
    "wan": ("string", "Use the WAN gossip pool."),
    "prune": ("", "Remove the member at once."),
    "enable": ("boolean", "Enable or disable maintenance mode."),
    "reason": ("string", "The reason for the maintenance."),
    "replace-existing-checks": ("", "Remove the service's other checks."),
    "note": ("string", "The check's output."),
    "hash": ("string", "Block until the service's content hash differs from this."),
    "format": ("string", "`text` for plain text; `prometheus` for the Prometheus format."),
    "loglevel": ("string", "The minimum log level."),
    "logjson": ("", "One JSON object per line."),
    "seconds": ("integer", "The duration of the profile."),
    "connect": ("boolean", "Return only mesh-capable instances."),
    "source": ("string", "The source service."),
    "destination": ("string", "The destination service."),
    "id": ("string", "A server's id."),
    "address": ("string", "A server's address, `host:port`."),
    "path": ("string", "The request's path."),
    "method": ("string", "The request's method; GET by default."),
    "header": ("string", "A header of the request, `name:value`; may be repeated."),
    "since": ("duration", "Only flows seen within this duration."),
    "delete": ("string", "A destination whose entry the draft deletes; may be repeated."),
    "text": ("string", "The text to find, in any case."),
    "prefix": ("string", "Search only the keys with this prefix."),
    "from": ("string", "The `Next` of the response before."),
    "at": ("string", "Read the state at this index or RFC 3339 time; 410 if it is too old."),
    "to": ("string", "The index, or for a GET also the RFC 3339 time, to go back to."),
    "kv": ("string", "Stream the keys below this prefix; may be repeated."),
    "by": ("string", "`source` or `destination`."),
    "name": (
        "string",
        "A service; may be repeated. For `dns/explain`: a domain name. For events: the event"
        " name. For `acl/explain`: the resource name.",
    ),
    "type": ("string", "The DNS record type; `A` by default."),
    "transport": ("string", "`udp` or `tcp`."),
    "bufsize": ("integer", "The EDNS buffer size; 0 without EDNS."),
    "accessor": ("string", "Use the token with this accessor ID instead of the request's."),
    "resource": ("string", "The ACL resource, such as `service`."),
    "access": ("string", "`read`, `list` or `write`."),
    "node": ("string", "Only agents whose node name matches this regular expression."),
    "service": (
        "string",
        "A service. For events: a regular expression that one of an agent must match.",
    ),
    "peer": ("string", "Only services exported to this peer."),
    "pem": ("boolean", "Return only the certificates, as a PEM chain."),
    "compile-dc": ("string", "Compile the chain for this datacenter."),
    "accept-loss": ("boolean", "Import a Consul snapshot even if its losses could widen access."),
    "relay-factor": ("integer", "The number of members that relay each response; at most 5."),
    "local-only": ("boolean", "Only this datacenter's gossip pools."),
    "policy": ("string", "Only items linked to the policy with this ID."),
    "role": ("string", "Only tokens linked to the role with this ID."),
    "authmethod": ("string", "Only items that belong to this auth method."),
    "expanded": ("boolean", "Include the token's policies and roles, with their rules."),
    "durations": ("string", "`text` prints every duration as text, and none as nanoseconds."),
    "servicename": ("string", "Only tokens with this service identity."),
}
"""The type and description of every parameter; no type for flags that only need to be present."""

OTHER_PARAMETERS: Final[Mapping[str, str]] = {
    "token": "The ACL token. A header is safer, because URLs end up in logs.",
    "datacenter": "The same as `dc`.",
    "max_stale": "A stale read, which goes to the leader if the server lags by more than this.",
    "leader": "A read in the default mode, whatever `discovery_max_stale` says.",
    "dry-run": "Refused by a snapshot restore, whose dry run has its own route.",
    "seperator": "The same as `separator`.",
    "segment": "A network segment. Only the default one exists.",
    "source-type": "The type of an intention's source. Only `consul` exists.",
    "dns-san": "DNS names for the leaf of an ingress gateway, separated by commas.",
}
"""Implemented parameters that the routes' own lists leave out.

``compat.unsupported.PARAMETERS`` has those that are refused. Any other is ignored, as in Consul.
"""

_HEALTH: Final = Details(("near", "node-meta", "tag", "passing", "merge-central-config"))
_CATALOG: Final = Details(("near", "node-meta", "tag", "merge-central-config"))
_CHECKS: Final = Details(("near", "node-meta"))
_ENDS: Final = ("source", "destination")
_KEY: Final = Details(("relay-factor",), KeyBody)

DETAILS: Final[Mapping[str, Details]] = {
    "GET /v1/lictor/kv/search": Details(("text", "prefix", "from")),
    "GET /v1/kv/{key}": Details(("recurse", "keys", "separator", "raw")),
    "PUT /v1/kv/{key}": Details(("flags", "cas", "acquire", "release"), bytes),
    "DELETE /v1/kv/{key}": Details(("recurse", "cas")),
    "PUT /v1/catalog/register": Details(body=RegisterBody),
    "PUT /v1/catalog/deregister": Details(body=DeregisterBody),
    "GET /v1/catalog/nodes": _CHECKS,
    "GET /v1/catalog/services": Details(("node-meta",)),
    "GET /v1/catalog/service/{service}": _CATALOG,
    "GET /v1/catalog/connect/{service}": Details(("near", "node-meta", "merge-central-config")),
    "GET /v1/catalog/node-services/{node}": Details(("merge-central-config",)),
    "GET /v1/health/checks/{service}": _CHECKS,
    "GET /v1/health/state/{state}": _CHECKS,
    "GET /v1/health/service/{service}": _HEALTH,
    "GET /v1/health/connect/{service}": Details(
        ("near", "node-meta", "passing", "merge-central-config")
    ),
    "GET /v1/health/ingress/{service}": _HEALTH,
    "GET /v1/agent/members": Details(("wan",)),
    "PUT /v1/agent/join/{address}": Details(("wan",)),
    "PUT /v1/agent/force-leave/{node}": Details(("prune", "wan")),
    "PUT /v1/agent/maintenance": Details(("enable", "reason")),
    "GET /v1/agent/service/{service}": Details(("hash", "wait")),
    "PUT /v1/agent/service/register": Details(("replace-existing-checks",), ServiceDefinition),
    "PUT /v1/agent/service/maintenance/{service}": Details(("enable", "reason")),
    "PUT /v1/agent/check/register": Details(body=CheckDefinition),
    "PUT /v1/agent/check/pass/{check}": Details(("note",)),
    "PUT /v1/agent/check/warn/{check}": Details(("note",)),
    "PUT /v1/agent/check/fail/{check}": Details(("note",)),
    "PUT /v1/agent/check/update/{check}": Details(body=CheckUpdate),
    "GET /v1/agent/health/service/id/{service}": Details(("format",)),
    "GET /v1/agent/health/service/name/{service}": Details(("format",)),
    "GET /v1/lictor/dns/explain": Details(("name", "type", "transport", "bufsize")),
    "GET /v1/lictor/acl/explain": Details(("resource", "name", "access", "accessor")),
    "GET /v1/agent/metrics": Details(("format",)),
    "GET /v1/agent/monitor": Details(("loglevel", "logjson"), text=True),
    "GET /debug/pprof/{profile}": Details(("seconds",), text=True),
    "PUT /v1/session/create": Details(body=SessionBody),
    "POST /v1/connect/intentions": Details(body=IntentionBody),
    "PUT /v1/connect/intentions/{id}": Details(body=IntentionBody),
    "GET /v1/connect/intentions/exact": Details(_ENDS),
    "PUT /v1/connect/intentions/exact": Details(_ENDS, IntentionBody),
    "DELETE /v1/connect/intentions/exact": Details(_ENDS),
    "GET /v1/connect/intentions/match": Details(("by", "name")),
    "GET /v1/connect/intentions/check": Details(_ENDS),
    "GET /v1/lictor/intentions/explain": Details((*_ENDS, "path", "method", "header")),
    "POST /v1/lictor/intentions/plan": Details(("since", "delete"), list[IntentionsBody]),
    "GET /v1/lictor/traffic": Details(("service",)),
    "PUT /v1/lictor/proxies": Details(body=dict[str, Any]),
    "GET /v1/lictor/history/kv/{key}": Details(("limit",)),
    "DELETE /v1/lictor/history/kv/{key}": Details(("recurse",)),
    "GET /v1/lictor/history/config/{entry}": Details(("limit",)),
    "GET /v1/lictor/history/health/{service}": Details(("limit",)),
    "GET /v1/lictor/rollback/kv/{key}": Details(("to", "recurse")),
    "PUT /v1/lictor/rollback/kv/{key}": Details(("to", "recurse", "cas")),
    "GET /v1/lictor/audit": Details(("after", "limit")),
    "GET /v1/lictor/stream": Details(("kv", "service", "after"), text=True),
    "GET /v1/lictor/flows": Details(_ENDS),
    "PUT /v1/lictor/flows": Details(body=list[Flow]),
    "PUT /v1/txn": Details(body=list[dict[str, Any]]),
    "DELETE /v1/operator/raft/peer": Details(("id", "address")),
    "POST /v1/operator/raft/transfer-leader": Details(("id",)),
    "PUT /v1/operator/autopilot/configuration": Details(("cas",), AutopilotBody),
    "PUT /v1/config": Details(("cas",), dict[str, Any]),
    "DELETE /v1/config/{entry}": Details(("cas",)),
    "GET /v1/config/{entry}": Details(("durations",)),
    "GET /v1/discovery-chain/{service}": Details(("compile-dc", "durations")),
    "POST /v1/discovery-chain/{service}": Details(("compile-dc", "durations"), OverridesBody),
    "PUT /v1/internal/service-virtual-ip": Details(body=ManualVirtualIPsBody),
    "GET /v1/connect/ca/roots": Details(("pem",)),
    "PUT /v1/connect/ca/configuration": Details(body=ConfigurationBody),
    "POST /v1/agent/connect/authorize": Details(body=AuthorizeBody),
    "PUT /v1/coordinate/update": Details(body=UpdateBody),
    "PUT /v1/event/fire/{name}": Details(("node", "service", "tag"), bytes),
    "GET /v1/event/list": Details(("name",)),
    "GET /v1/internal/ui/exported-services": Details(("peer",)),
    "GET /v1/operator/usage": Details(("global",)),
    "GET /v1/operator/keyring": Details(("relay-factor", "local-only")),
    "POST /v1/operator/keyring": _KEY,
    "PUT /v1/operator/keyring": _KEY,
    "DELETE /v1/operator/keyring": _KEY,
    "GET /v1/snapshot": Details(("stale",)),
    "PUT /v1/snapshot": Details(("accept-loss",), bytes),
    "PUT /v1/lictor/snapshot/dry-run": Details(("accept-loss",), bytes),
    "GET /v1/acl/tokens": Details(("policy", "role", "authmethod", "servicename")),
    "GET /v1/acl/token/{accessor}": Details(("expanded",)),
    "PUT /v1/acl/bootstrap": Details(body=BootstrapBody),
    "POST /v1/acl/templated-policy/preview/{name}": Details(body=VariablesBody),
    "PUT /v1/acl/token": Details(body=TokenBody),
    "PUT /v1/acl/token/{accessor}": Details(body=TokenBody),
    "PUT /v1/acl/token/{accessor}/clone": Details(body=TokenBody),
    "PUT /v1/acl/policy": Details(body=PolicyBody),
    "PUT /v1/acl/policy/{id}": Details(body=PolicyBody),
    "GET /v1/acl/roles": Details(("policy",)),
    "PUT /v1/acl/role": Details(body=RoleBody),
    "PUT /v1/acl/role/{id}": Details(body=RoleBody),
    "PUT /v1/acl/auth-method": Details(body=AuthMethodBody),
    "PUT /v1/acl/auth-method/{name}": Details(body=AuthMethodBody),
    "GET /v1/acl/binding-rules": Details(("authmethod",)),
    "PUT /v1/acl/binding-rule": Details(body=BindingRuleBody),
    "PUT /v1/acl/binding-rule/{id}": Details(body=BindingRuleBody),
    "POST /v1/acl/login": Details(body=LoginBody),
    "PUT /v1/acl/create": Details(body=OldTokenBody),
    "PUT /v1/acl/update": Details(body=OldTokenBody),
    "POST /v1/acl/rules/translate": Details(body=bytes, text=True),
    "GET /v1/acl/rules/translate/{accessor}": Details(text=True),
    "POST /v1/query": Details(body=QueryBody),
    "PUT /v1/query/{query}": Details(body=QueryBody),
    "GET /v1/query/{query}/execute": Details(("near", "limit", "connect")),
}
"""By method and path. ``tests/registry/http/docs/test_openapi.py`` checks that each is a route."""

_LOCAL: Final = (
    "/v1/agent/",
    "/v1/lictor/",
    "/debug/",
    "/v1/acl/",
    "/v1/internal/ui/metrics-proxy/",
)
_NOTHING: Final = Details()


def details(row: Route) -> Details:
    """The :class:`Details` of ``row``."""
    return DETAILS.get(f"{row.method} {row.path}", _NOTHING)


def parameters(row: Route) -> list[str]:
    """The names of the query parameters that ``row`` accepts."""
    names = list(details(row).query)
    if listing := listing_of(row):
        names += ["filter"] if listing.order is None else ["filter", "limit", "after"]
    if row.waits:
        names += ["index", "wait"]
    if row.blocking or row.reads_options:
        names += ["stale", "consistent"]
    if has_history(row):
        names.append("at")
    if row.cacheable:
        names.append("cached")
    if not row.path.startswith(_LOCAL):
        names.append("dc")
    return list(dict.fromkeys(names))


def document(rows: Iterable[Route], *, version: str) -> dict[str, Any]:
    """The OpenAPI document of ``rows``."""
    schemas = _Schemas()
    paths: dict[str, dict[str, Any]] = {}
    for row in rows:
        paths.setdefault(row.path, {})[row.method.lower()] = _operation(row, schemas)
    return {
        "openapi": VERSION,
        "info": {
            "title": "Lictor",
            "version": version,
            "description": "Consul's HTTP API, with Lictor's extensions.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas.named,
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
        },
        "security": [{}, {"token": []}, {"bearer": []}],
    }


def _operation(row: Route, schemas: _Schemas) -> dict[str, Any]:
    known = details(row)
    given = [_path_parameter(name) for name in re.findall(r"{(\w+)}", row.path)]
    given += [_parameter(name) for name in [*parameters(row), "pretty"]]
    kind = "text/plain" if known.text else "application/json"
    operation: dict[str, Any] = {
        "operationId": _identifier(row),
        "summary": row.summary,
        "tags": [row.group.name],
        "parameters": given,
        "responses": {
            "200": {"description": "Success.", "content": {kind: {}}},
            "default": {"description": "An error, as plain text.", "content": {"text/plain": {}}},
        },
        "x-since": row.since,
        "x-blocking": row.waits,
    }
    if listing := listing_of(row):
        operation["x-filter-selectors"] = list(selectors_of(listing.fields))
    if row.acl:
        operation["x-permission"] = row.acl
    if known.body is bytes:
        operation["requestBody"] = {"content": {"application/octet-stream": {}}}
    elif known.body is not None:
        content = {"application/json": {"schema": schemas.of(known.body)}}
        operation["requestBody"] = {"content": content}
    return operation


def _identifier(row: Route) -> str:
    words = re.findall(r"[a-z]+", row.path.removeprefix("/v1").lower())
    return "_".join([row.method.lower(), *words])


def _path_parameter(name: str) -> dict[str, Any]:
    return {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}


def _parameter(name: str) -> dict[str, Any]:
    kind, meaning = PARAMETERS[name]
    schema: dict[str, Any] = {"type": "string" if kind in {"", "duration"} else kind}
    found: dict[str, Any] = {"name": name, "in": "query", "description": meaning, "schema": schema}
    if not kind:
        found["allowEmptyValue"] = True
    return found


_PLAIN: Final[Mapping[Any, dict[str, Any]]] = {
    str: {"type": "string"},
    bool: {"type": "boolean"},
    int: {"type": "integer"},
    float: {"type": "number"},
    bytes: {"type": "string", "contentEncoding": "base64"},
    Uint: {"type": "integer", "minimum": 0},
    Duration: {"type": ["string", "integer"], "description": "`10s`, or nanoseconds."},
    ReadableDuration: {"type": ["string", "integer"], "description": "`10s`, or nanoseconds."},
    LockDelay: {"type": ["string", "integer"], "description": "`15s`, or seconds."},
    Any: {},
}


class _Schemas:
    """Builds the JSON schemas of request bodies; structs become named components."""

    def __init__(self) -> None:
        self.named: dict[str, Any] = {}

    def of(self, hint: Any) -> dict[str, Any]:
        """The schema of one type."""
        if hint in _PLAIN:
            return _PLAIN[hint]
        if isinstance(hint, typing.NewType):
            return self.of(hint.__supertype__)
        origin, inner = typing.get_origin(hint), typing.get_args(hint)
        if origin in {typing.Union, types.UnionType}:
            return {"anyOf": [*(self.of(one) for one in inner if one is not type(None)),
                              {"type": "null"}]}  # fmt: skip
        if origin in {tuple, list}:
            return {"type": "array", "items": self.of(inner[0])}
        if origin is dict:
            return {"type": "object", "additionalProperties": self.of(inner[1])}
        name = hint.__name__
        if name not in self.named:
            self.named[name] = {}  # the type may be recursive
            hints = typing.get_type_hints(hint)
            members = {
                field.encode_name: self.of(hints[field.name])
                for field in msgspec.structs.fields(hint)
            }
            self.named[name] = {"type": "object", "properties": members}
        return {"$ref": f"#/components/schemas/{name}"}

"""The OpenAPI 3.1 document, generated from the route table."""

from __future__ import annotations

import re
import types
import typing
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from lictor.registry.compat.durations import Duration
from lictor.registry.compat.json_decode import LockDelay, ReadableDuration, Uint
from lictor.registry.filter import selectors_of
from lictor.registry.http.routing.routes import Route

VERSION: Final = "3.1.0"
_TEXT: Final = ("/v1/agent/monitor", "/debug/pprof/", "/v1/lictor/stream", "/v1/acl/rules/")


def parameters(row: Route) -> list[str]:
    """The names of the query parameters that ``row`` accepts."""
    names = list(row.query)
    if row.listing:
        names += ["filter"] if row.listing.order is None else ["filter", "limit", "after"]
    if row.waits:
        names += ["index", "wait"]
    if row.blocking or row.reads_options:
        names += ["stale", "consistent"]
    if row.has_history:
        names.append("at")
    if row.cacheable:
        names.append("cached")
    if row.is_forwarded:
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
    given = [_path_parameter(name) for name in re.findall(r"{(\w+)}", row.path)]
    given += [_parameter(row, name) for name in [*parameters(row), "pretty"]]
    kind = "text/plain" if row.path.startswith(_TEXT) else "application/json"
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
    if row.listing:
        operation["x-filter-selectors"] = list(selectors_of(row.listing.fields))
    if row.acl:
        operation["x-permission"] = row.acl
    if row.body is bytes:
        operation["requestBody"] = {"content": {"application/octet-stream": {}}}
    elif row.body is not None:
        content = {"application/json": {"schema": schemas.of(row.body)}}
        operation["requestBody"] = {"content": content}
    return operation


def _identifier(row: Route) -> str:
    words = re.findall(r"[a-z]+", row.path.removeprefix("/v1").lower())
    return "_".join([row.method.lower(), *words])


def _path_parameter(name: str) -> dict[str, Any]:
    return {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}


def _parameter(row: Route, name: str) -> dict[str, Any]:
    kind, meaning = row.group.parameters[name]
    schema: dict[str, Any] = {"type": "string" if kind in {"flag", "duration"} else kind}
    found: dict[str, Any] = {"name": name, "in": "query", "description": meaning, "schema": schema}
    if kind == "flag":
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

"""The nodes and indexes in a forwarded write to Consul's catalog. Pure.

A body that cannot be read here is forwarded as it is, and Consul validates it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from lictor.registry.model.migration.forwarding import FORWARDED, TRANSACTION, ForwardedRequest
from lictor.registry.state.store import State

MAX_OPERATIONS: Final = 128

RecordKey: TypeAlias = tuple[str, str, str]
"""A record's kind, its node in lower case, and its ID on that node."""


class _Step(NamedTuple):
    key: RecordKey
    compared_index: object
    record: dict[str, Any]


def written_nodes(request: ForwardedRequest) -> list[str]:
    """The names, in lower case, of the nodes that ``request`` may change."""
    if request.route == TRANSACTION:
        names = [step.key[1] for step in _steps(_decode(request.body))]
    elif FORWARDED[request.method, request.route].copy == "catalog":
        names = [_text(_decode(request.body), "node").lower()]
    else:
        return []
    return list(filter(None, dict.fromkeys(names)))


def compared_nodes(body: bytes) -> list[str]:
    """The nodes on which a transaction compares an index."""
    steps = _steps(_decode(body))
    return list(dict.fromkeys(step.key[1] for step in steps if step.compared_index and step.key[1]))


def original_indexes(node: str, listing: bytes, checks: bytes) -> dict[RecordKey, int]:
    """The modify indexes in Consul's ``/v1/catalog/node`` and ``/v1/health/node``."""
    found = _decode(listing)
    if not found:
        return {}
    records = {("node", node, ""): found["Node"]}
    records |= {("service", node, it["ID"]): it for it in (found["Services"] or {}).values()}
    records |= {("check", node, it["CheckID"]): it for it in _decode(checks) or ()}
    return {key: record["ModifyIndex"] for key, record in records.items()}


def with_original_indexes(body: bytes, originals: Mapping[RecordKey, int], state: State) -> bytes:
    """The transaction, with the original's index wherever it compares that of the current copy."""
    operations = _decode(body)
    for key, index, record in _steps(operations):
        if index and key in originals and index == _index_of_copy(state, key):
            record.update({it: originals[key] for it in record if it.lower() == "modifyindex"})
    return msgspec.json.encode(operations)


def _index_of_copy(state: State, key: RecordKey) -> int:
    kind, node, id_ = key
    if kind == "service":
        row = state.services.rows.get((node, id_))
        return 0 if row is None else row.service.modify_index
    copy = state.nodes.rows.get(node) if kind == "node" else state.checks.rows.get((node, id_))
    return 0 if copy is None else copy.modify_index


def _steps(operations: object) -> list[_Step]:
    steps = []
    for operation in operations[:MAX_OPERATIONS] if isinstance(operations, list) else ():
        for kind, id_field in (("node", ""), ("service", "id"), ("check", "checkid")):
            step = _field(operation, kind)
            if isinstance(record := _field(step, kind), dict):
                node = _text(step if kind == "service" else record, "node").lower()
                index = _field(record, "modifyindex") if _text(step, "verb").endswith("cas") else 0
                steps.append(_Step((kind, node, _text(record, id_field)), index, record))
    return steps


def _decode(body: bytes) -> Any:
    try:
        return msgspec.json.decode(body)
    except ValueError, RecursionError:
        return None


def _field(fields: object, name: str) -> object:
    """Consul matches the names of fields in any letter case."""
    items = fields.items() if isinstance(fields, dict) else ()
    return next((value for key, value in items if key.lower() == name), None)


def _text(fields: object, name: str) -> str:
    value = _field(fields, name)
    return value if isinstance(value, str) else ""

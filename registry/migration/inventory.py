"""An inventory lists the records that users have written, by name and without content. Pure.

A server that replaces a Consul server saves the inventory of the imported state, so that a return
to Consul can list the writes that would be lost. The imported snapshot cannot serve for that list,
because only one server has it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.state.commands.migration.restore import external_nodes
from lictor.registry.state.store import State
from lictor.registry.state.table import Table

IMPORTED_FILE: Final = "imported.json"
"""The file, in the data directory, with the inventory of the state imported from Consul."""
QUERY_ID_CHARACTERS: Final = 13
"""How much of a prepared query's ID is listed. The whole ID would give access to the query."""

Inventory: TypeAlias = dict[str, dict[str, int]]
"""For each kind of record, a map from a record's name to the record's modify index."""


def inventory(state: State) -> Inventory:
    """List the name and modify index of each record in ``state`` that a user has written.

    Sessions are left out, and so are the nodes, services and checks that agents register again.
    """
    external = {name.lower() for name in external_nodes(state)}
    tables: dict[str, Table[Any]] = {
        "key": state.kv,
        "external node": state.nodes,
        "external service": state.services,
        "external check": state.checks,
        "prepared query": state.queries,
        "autopilot": state.autopilot,
        "CA root": state.ca_roots,
        "CA configuration": state.ca_config,
        "config entry": state.config_entries,
        "intentions to": state.intentions,
        "auth method": state.auth_methods,
        "binding rule": state.binding_rules,
        "role": state.roles,
        "policy": state.policies,
        "token": state.tokens,
    }
    found: Inventory = {kind: {} for kind in tables}
    for kind, table in tables.items():
        for key, row in table.rows.items():
            parts = key if isinstance(key, tuple) else (key,)
            if kind.startswith("external") and parts[0] not in external:
                continue
            name = "/".join(map(str, parts))
            if table is state.queries:
                name = f"{name[:QUERY_ID_CHARACTERS]}... {row.name}".rstrip()
            found[kind][name] = table.modified(row)
    found["policy"].pop(READ_ONLY.id, None)  # a leader adds it
    return found


def changed_records(before: Inventory, after: Inventory) -> Iterator[str]:
    """Yield a line for each added, changed or deleted record. ACL records come last."""
    for kind, new in after.items():
        old = before.get(kind, {})
        for name in sorted(old.keys() | new.keys()):
            if old.get(name) != new.get(name):
                verb = "added" if name not in old else "changed" if name in new else "deleted"
                yield f"{verb}: {kind} {name}"

"""Compares the records of a running server with those that a release stored."""

from __future__ import annotations

from lictor.registry.acl.authorizer import READ_ONLY
from lictor.registry.model.format_hold import with_mark

from .agents import HOSTS, send, tables
from .values import differences


def without_agents(rows_by_table):
    """Without the rows of the agents' own nodes: running agents rewrite those."""
    return {
        table: [row for row in rows if row.get("Node") not in HOSTS]
        for table, rows in rows_by_table.items()
    }


def without_added_policy(found, released):
    """``found`` without the read-only policy, which a leader adds to a state that lacks it."""
    if not isinstance(found, list) or READ_ONLY.name in str(released):
        return found
    return [row for row in found if not isinstance(row, dict) or row.get("Name") != READ_ONLY.name]


def assert_has_every_row(server, released_tables, *, is_restored=False):
    released = without_agents(released_tables)
    found = without_agents(tables(send(server, "GET", "/v1/snapshot").body))
    found["acl-policies"] = without_added_policy(found["acl-policies"], released["acl-policies"])
    # the leader soon adds the addresses of the services that are not transparent
    had_one = {row["Service"] for row in released.get("virtual-addresses", ())}
    found["virtual-addresses"] = [
        each for each in found["virtual-addresses"] if each["Service"] in had_one
    ]
    for table in {"features", "mesh-features"} & set(released):  # a new leader turns them on
        found[table] = found[table] if released[table] else []
    # the leader records the format if none is held, and a restore keeps the cluster's own record
    if is_restored or not any(row["Hold"] for row in released.get("cluster-format", ())):
        found["cluster-format"] = released["cluster-format"] = []
    for row in released["autopilot"] if is_restored else ():  # a hold at format 10 is such a record
        row["UpgradeVersionTag"] = with_mark(row["UpgradeVersionTag"], holds=False)
    for row in found["seeds"] if is_restored else ():  # it remembers the snapshot's cluster
        row["Names"] = [name for name in row["Names"] if not name.startswith("former-cluster/")]
        row["Displaced"] = []  # and the tokens that the new server had before
    if is_restored and not released.get("seeds"):
        found["seeds"] = [row for row in found["seeds"] if row["Names"] or row["Revoked"]]
    changed = list(differences(released, found))
    assert not changed, "\n".join(changed)

"""Writes of observed mesh flows."""

from __future__ import annotations

import msgspec

from lictor.connect.intentions.flows import Bounds, Flow, bounded, merged
from lictor.registry.model.commands.mesh import RecordFlows
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import in_order_of


def _weight(state: State, write: RecordFlows) -> int:
    """The rows that it prunes."""
    table = state.flows
    return max(table.ranking.bisect_left((write.oldest,)), len(table.rows) - write.kept)


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None, weight=_weight)
def record(tx: Transaction, command: RecordFlows) -> None:
    """Add the command's counts and prune to its bounds."""
    bounds = Bounds(flows=command.kept, patterns=command.patterns)
    for flow in command.flows:
        _add(tx, flow, bounds)
    table = tx.state.flows
    for key in in_order_of(table.rows, table.ranked_below(command.oldest)):
        tx.delete(table, key)
    for _, key in table.ranking[: max(0, len(table.rows) - command.kept)]:
        tx.delete(table, key)


def _add(tx: Transaction, flow: Flow, bounds: Bounds) -> None:
    table = tx.state.flows
    if flow.path and flow.key not in table.rows:
        known = {row.path for row in table.by("pair", flow.pair) if row.path}
        flow = msgspec.structs.replace(flow, path=bounded(flow.path, known, bounds))
    old = table.rows.get(flow.key)
    tx.put(table, flow if old is None else merged(old, flow))

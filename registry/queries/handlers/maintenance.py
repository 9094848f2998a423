"""The list of what is in maintenance."""

from __future__ import annotations

from typing import Final

from lictor.registry.limits.budget import ordered
from lictor.registry.model.maintenance.api import MaintenanceEntry, entry_of_check, entry_of_record
from lictor.registry.model.maintenance.record import is_agents_own, target_of
from lictor.registry.model.questions.catalog import ListMaintenance
from lictor.registry.model.records import CRITICAL
from lictor.registry.queries.acl_filter import Caller, RowsNamed
from lictor.registry.queries.declarations import query
from lictor.registry.state.view import View

_ENTRIES: Final = RowsNamed(
    node=lambda entry: entry.node or None, service=lambda entry: entry.service_name or None
)


def _readable(caller: Caller, question: ListMaintenance, value: list[MaintenanceEntry]) -> object:
    """The maintenance of a whole service would tell that an unreadable node runs it."""
    is_hidden = question.node and not caller.authorizer.allows("node", question.node, "read")
    return [] if is_hidden else _ENTRIES(caller, question, value)


@query(acl=_readable, since_rpc=16)
def list_maintenance(view: View, question: ListMaintenance) -> list[MaintenanceEntry]:
    """See :class:`ListMaintenance`."""
    state = view.state
    if question.node:
        checks = view.by(state.checks, "node", question.node.lower())
        keys = {target.key for target in filter(None, map(target_of, checks))}
        records = [record for key in keys if (record := view.get(state.maintenance, key))]
    else:
        checks = view.by(state.checks, "state", CRITICAL)
        records = view.all(state.maintenance)
    entries = [*map(entry_of_record, records), *map(entry_of_check, filter(is_agents_own, checks))]
    return ordered(entries, key=lambda it: (it.node, it.service_name, it.service_id, it.kept_by))

"""The feature ``NARROW_WILDCARDS``, which a log must give as 0.6.0 does. Nothing removes it."""

from __future__ import annotations

from lictor.registry.model.commands.mesh import NarrowWildcards
from lictor.registry.model.format_version import Since
from lictor.registry.model.migration.record import NARROW_WILDCARDS
from lictor.registry.model.records import Feature
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction


@command(acl=management, growth=None, consul_owns=None, timing=None)
def narrow_wildcards(tx: Transaction, _: NarrowWildcards) -> bool:
    """Record the rule."""
    tx.put(tx.state.features, Feature(name=NARROW_WILDCARDS))
    return True


def keep_narrow_wildcards(current: State, restored: State) -> None:
    """Carry the record across a restore, unless an older server may apply that differently."""
    is_narrow = NARROW_WILDCARDS in current.features.rows
    if is_narrow and recorded_format(current) >= Since.RECORDED_WILDCARDS:
        restored.features.put(Feature(name=NARROW_WILDCARDS), index=restored.index)

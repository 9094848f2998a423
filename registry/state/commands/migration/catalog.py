"""Lictor's copies of Consul's nodes, and the record of which side owns each mirrored node.

Only these commands change a node that Consul owns, and they change no other node. So the mirror and
a Lictor agent never overwrite each other, in whichever order their writes arrive.
"""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.model.commands.migration import MirrorNode, ReleaseNodes, SetNodeOwner
from lictor.registry.model.migration.record import ACTIVE, NodeOwner
from lictor.registry.model.records import SERF_HEALTH, Node
from lictor.registry.state import weights
from lictor.registry.state.commands import catalog
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction

from .lifecycle import require_phase


def claim_imported(state: State) -> None:
    """Give Consul every node of its imported ``state``, without the service of its servers."""
    tx = Transaction(state)
    for name in state.nodes.rows:
        tx.put(state.node_owners, NodeOwner(node=str(name), side="consul"))
    for row in list(state.services.by("name", "consul")):
        catalog.remove_service(tx, row.node.lower(), row.service.id)


@command(acl=management, growth=None, consul_owns=None, timing=None, tables_only=True)
def mirror_node(tx: Transaction, write: MirrorNode) -> bool:
    """Create or update the copy of a node. Raises ``Refused`` if the node is Lictor's."""
    state, name = tx.state, write.node.name.lower()
    require_phase(state, write.id, *ACTIVE)
    if catalog.owner_of(state, name) != "consul":
        if name in state.nodes.rows or name in state.node_owners.rows:
            raise Refused(f'the node "{write.node.name}" belongs to Lictor')
        tx.put(state.node_owners, NodeOwner(node=name, side="consul"))
    node = tx.put(state.nodes, with_unique_id(state, write.node))
    for service in write.services:
        catalog.ensure_service(tx, node, service)
    for check in write.checks:
        catalog.ensure_check(tx, node, check)
    for service_id in write.removed_services:
        catalog.remove_service(tx, name, service_id)
    for check_id in write.removed_checks:
        catalog.remove_check(tx, name, check_id)
    return True


def with_unique_id(state: State, node: Node) -> Node:
    """``node``, without its ID if another node has that. A copy never renames a node."""
    others = state.nodes.by("id", node.id)
    is_taken = any(other.name.lower() != node.name.lower() for other in others)
    return replace(node, id="") if is_taken else node


@command(
    acl=management,
    growth=None,
    consul_owns=None,
    timing=None,
    weight=lambda state, write: weights.of_nodes(state, [write.node]),
    tables_only=True,
)
def set_node_owner(tx: Transaction, write: SetNodeOwner) -> bool:
    """Record who owns a node. Raises ``Refused`` in a wrong phase."""
    state = tx.state
    require_phase(state, write.id, *ACTIVE, "aborting")
    if write.removes_copy and catalog.owner_of(state, write.node) == "consul":
        catalog.remove_node(tx, write.node)
    if write.side is None:
        tx.delete(state.node_owners, write.node)
    else:
        tx.put(state.node_owners, NodeOwner(node=write.node, side=write.side))
    return True


@command(
    acl=management,
    growth=None,
    consul_owns=None,
    timing=None,
    weight=lambda state, write: weights.of_nodes(state, write.nodes),
    tables_only=True,
)
def release_nodes(tx: Transaction, write: ReleaseNodes) -> bool:
    """Forget the owners. Of Consul's nodes, only the external ones of a finished migration stay."""
    state = tx.state
    is_aborted = require_phase(state, write.id, "finished", "aborting").consul_owns
    for name in write.nodes:
        owner = tx.delete(state.node_owners, name)
        has_agent = (name, SERF_HEALTH) in state.checks.rows
        if owner is not None and owner.side == "consul" and (has_agent or is_aborted):
            catalog.remove_node(tx, name)
    return True

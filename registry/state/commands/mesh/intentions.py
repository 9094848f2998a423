"""Intention writes. Each destination has one record, with an intention per source."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from lictor.connect.intentions.match import DEFAULT_NS
from lictor.registry.acl.permissions import require_any
from lictor.registry.errors import Refused
from lictor.registry.model.commands.mesh import (
    DeleteIntention,
    Ends,
    ReplaceIntention,
    SetIntention,
)
from lictor.registry.model.records import ServiceIntentions, SourceIntention, destination_key
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.permissions.in_flight import Claim, InFlight
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import in_order_of

from .jwt_providers import check_references


def intention_claims(
    destination: str, namespace: str, sources: tuple[SourceIntention, ...]
) -> Iterator[Claim]:
    """What a command claims that writes ``sources`` to the intentions of ``destination``."""
    yield ("destination", destination_key(destination, namespace)), destination
    for source in sources:
        if source.legacy_id:
            yield ("intention-id", source.legacy_id), (destination, namespace)


@command(
    acl=lambda acl, write: acl.require_intentions(write.destination),
    growth=growth.of_intention,
    consul_owns=consul_owned.INTENTIONS,
    timing="intention",
    claims=lambda _state, _, write: intention_claims(
        write.destination, DEFAULT_NS, (write.source,)
    ),
)
def set_intention(tx: Transaction, command: SetIntention) -> bool:
    """Write the intention for one source and destination.

    Raises:
        Refused: ``only_new`` is set and the intention exists.
    """
    _write(tx, command.destination, DEFAULT_NS, command.source, only_new=command.only_new)
    return True


@command(
    acl=lambda acl, write: acl.require_intentions(write.destination),
    growth=None,
    consul_owns=consul_owned.INTENTIONS,
    timing="intention",
)
def delete_intention(tx: Transaction, command: DeleteIntention) -> bool:
    """Delete one intention, and the destination's record if it was the last."""
    _remove(tx, Ends(command.source, command.destination))
    return True


def _require_both(acl: PermissionCheck, write: ReplaceIntention) -> None:
    if write.source is not None:
        acl.require_intentions(write.destination, write.destination_ns)
    if write.old is not None:
        acl.require_intentions(write.old.destination, write.old.destination_ns)
    if write.old_id:
        require_any(acl.authorizer, "write", "intentions")
        holders = acl.in_flight.versions("intention-id", write.old_id)
        holders += [(entry.name, entry.ns) for entry in acl.state.intentions.by("id", write.old_id)]
        for destination, namespace in holders:
            acl.require_stored_intentions(destination, namespace)


def _replacement_claims(_state: State, _: InFlight, write: ReplaceIntention) -> Iterator[Claim]:
    if write.source is not None:
        yield from intention_claims(write.destination, write.destination_ns, (write.source,))


@command(
    acl=_require_both,
    growth=growth.of_intention,
    consul_owns=consul_owned.INTENTIONS,
    timing="intention",
    claims=_replacement_claims,
)
def replace_intention(tx: Transaction, command: ReplaceIntention) -> bool:
    """Write one intention, then delete another, so that a shared record survives.

    Raises:
        Refused: the new intention is a duplicate, or the old ID does not exist.
    """
    old = _named(tx, command.old_id) if command.old_id else command.old
    source = command.source
    if source is not None:
        ends = Ends(source.name, command.destination, source.ns, command.destination_ns)
        stays = old is not None and old.folded == ends.folded
        only_new = command.only_new and not stays
        _write(tx, ends.destination, ends.destination_ns, source, only_new=only_new)
        if stays:
            return True
    if old is not None:
        _remove(tx, old)
    return True


def _named(tx: Transaction, id_: str) -> Ends:
    table = tx.state.intentions
    for key in in_order_of(table.rows, table.entry("id", id_)):
        entry = table.rows[key]
        for source in entry.sources:
            if source.legacy_id == id_:
                return Ends(source.name, entry.name, source.ns, entry.ns)
    raise Refused(f"there is no intention {id_} to modify")


def _write(
    tx: Transaction, destination: str, namespace: str, source: SourceIntention, *, only_new: bool
) -> None:
    entry = tx.state.intentions.rows.get(destination_key(destination, namespace))
    sources = list(entry.sources) if entry else []
    for position, old in enumerate(sources):
        if _is_of(old, source.name, source.ns):
            if only_new:
                raise Refused(_duplicate(entry, old))
            # a log from before format 9, which has no partition, may find the intention unchanged
            sources[position] = msgspec.structs.replace(source, partition=old.partition)
            break
    else:
        sources.append(source)
    sources.sort(key=lambda source: -source.precedence)
    written = ServiceIntentions(
        name=destination,
        namespace="" if namespace == DEFAULT_NS else namespace,
        meta=entry.meta if entry else None,
        sources=tuple(sources),
        create_index=0,
        modify_index=0,
        jwt=entry.jwt if entry else None,
    )
    check_references(tx, written)
    tx.put(tx.state.intentions, written)


def _remove(tx: Transaction, ends: Ends) -> None:
    key = destination_key(ends.destination, ends.destination_ns)
    entry = tx.state.intentions.rows.get(key)
    if entry is None:
        return
    rest = tuple(
        source for source in entry.sources if not _is_of(source, ends.source, ends.source_ns)
    )
    if rest:
        tx.put(tx.state.intentions, msgspec.structs.replace(entry, sources=rest))
    else:
        tx.delete(tx.state.intentions, key)


def _is_of(rule: SourceIntention, name: str, namespace: str) -> bool:
    """Whether ``rule`` has this source, ignoring case."""
    return (rule.name.lower(), rule.ns.lower()) == (name.lower(), namespace.lower())


def _duplicate(entry: ServiceIntentions | None, old: SourceIntention) -> str:
    """The error for a duplicate intention."""
    destination = f"{entry.ns}/{entry.name}" if entry else ""
    return (
        f"an intention from {old.ns}/{old.name} to {destination} already exists; update or delete "
        "it"
    )

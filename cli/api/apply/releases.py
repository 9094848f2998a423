"""Leaves to ``lictor rollout`` its part of the entries that a folder manages. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from lictor.cli.api.routing.entries import document_of, parsed
from lictor.cli.api.routing.releases import kept_default, merged_resolver, merged_splitter
from lictor.connect.discovery import release
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceSplitter

from .changes import Change, Item, entry_item
from .ownership import Decision


def keep_releases(
    desired: Mapping[str, Item], live: Mapping[str, Item], warn: Callable[[str], None]
) -> dict[str, Item]:
    """``desired``, with what rollouts have written to its resolvers and splitters."""
    items = dict(desired)
    for id_ in sorted(desired.keys() & live.keys()):
        if (current := _released(live[id_])) is None:
            continue
        written = parsed(desired[id_].document)
        if isinstance(written, ServiceResolver) and isinstance(current, ServiceResolver):
            resolver = merged_resolver(written, current)
            items[id_] = entry_item(document_of(resolver))
            if note := kept_default(written, resolver):
                warn(note)
        elif isinstance(written, ServiceSplitter) and isinstance(current, ServiceSplitter):
            splitter = merged_splitter(written, current)
            items[id_] = entry_item(document_of(splitter))
            if splitter.splits != written.splits:
                warn(f"{id_} keeps the weights of lictor rollout until you change the file's")
    return items


def spare_releases(
    decision: Decision, live: Mapping[str, Item], warn: Callable[[str], None]
) -> None:
    """Prune only the folder's part of a resolver: without the rest, all versions get traffic."""
    deletions = {change.id: change for change in decision.changes if change.new is None}
    for id_ in (*deletions, *decision.not_pruned):
        current = _released(live[id_])
        if not isinstance(current, ServiceResolver):
            continue
        empty = ServiceResolver(name=current.name, create_index=0, modify_index=0)
        rest = merged_resolver(empty, current)
        if not rest.default_subset:
            continue
        item = entry_item(document_of(rest))
        is_pruned = item.content == live[id_].content
        if is_pruned:
            del decision.items[id_]
            decision.not_pruned = [each for each in decision.not_pruned if each != id_]
        if id_ in deletions:
            decision.changes.remove(deletions[id_])
            if not is_pruned:
                decision.changes.append(Change(id_, live[id_], item))
                warn(f"{id_} keeps the released version; lictor config delete removes that too")


def _released(item: Item) -> ServiceResolver | ServiceSplitter | None:
    """The entry of ``item``, if a rollout has written to it."""
    if item.kind not in {"service-resolver", "service-splitter"}:
        return None
    entry = parsed(item.document)
    if isinstance(entry, ServiceResolver | ServiceSplitter) and release.records(entry):
        return entry
    return None

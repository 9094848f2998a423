"""``/catalog/services``: the names of services, each with the tags of all its instances."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias, override

from lictor.registry.filter import CATALOG_SERVICE_FIELDS
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.model import sync_status
from lictor.registry.model.questions.catalog import NameServices
from lictor.registry.model.records import DEFAULT_WEIGHTS, NO_CONNECT, NO_PROXY, ServiceInstance
from lictor.registry.model.responses import CatalogService, catalog_service
from lictor.registry.queries.acl_filter import Caller, RowsNamed
from lictor.registry.queries.declarations import During, Matches, query
from lictor.registry.queries.row_source import Range, RowSource, record
from lictor.registry.queries.rows import Key
from lictor.registry.state.view import View

from .catalog_rows import has_meta

Tags: TypeAlias = tuple[str, ...]

INSTANCE_COST: Final = 200
"""Estimated bytes that :class:`NameRows` needs to remember an instance."""


def _is_selected(
    view: View, question: NameServices, matches: Matches, row: ServiceInstance
) -> bool:
    if not (question.node_meta or matches):
        return True
    node = view.get(view.state.nodes, row.node.lower())
    if not has_meta(node, question.node_meta):
        return False
    return not matches or bool(node and matches(catalog_service(node, row.service)))


def _union(since: Mapping[Tags, int]) -> list[str]:
    """The tags of a service, oldest first. ``since`` has the lowest create index of each set."""
    in_order = sorted(zip(since.values(), since, strict=True))
    return list(dict.fromkeys(tag for _, tags in in_order for tag in tags))


class _Group:
    """The instances of a service that have the same tags, with their create indexes."""

    __slots__ = ("created", "name", "oldest", "tags")

    def __init__(self, name: str, tags: Tags, oldest: int) -> None:
        self.name = name
        self.tags = tags
        self.created: dict[Hashable, int] = {}
        self.oldest = oldest


class NameRows(RowSource):
    """The rows of ``NameServices``: one for each service."""

    guard = RowsNamed(service=lambda item: next(iter(item)))
    is_map = True
    applies_filter = True

    def __init__(self, question: NameServices, matches: Matches = None) -> None:
        super().__init__(question, matches)
        has_condition = bool(question.node_meta or matches)
        self.needs_all_nodes = has_condition
        self.joins = ("own", "node") if has_condition else ("own",)
        self._groups: dict[str, dict[Tags, _Group]] = {}
        self._group_of: dict[Hashable, _Group] = {}
        self._changed: set[str] = set()

    @override
    def ranges(self, view: View) -> tuple[Range, ...]:
        view.raise_index(view.state.services.index)
        return (("services",),)

    @override
    def rows(self, view: View, within: Range, key: Any) -> Iterable[tuple[Key, object]]:
        spend(2)
        if (old := self._group_of.pop(key, None)) is not None:
            self._leave(old, key)
        row = record(view, within, key)
        if row is not None and _is_selected(view, self.question, self.matches, row):
            name, tags, created = row.service.name, row.service.tags or (), row.service.create_index
            groups = self._groups.setdefault(name, {})
            group = groups.get(tags) or groups.setdefault(tags, _Group(name, tags, created))
            group.created[key], group.oldest = created, min(group.oldest, created)
            self._group_of[key] = group
            self._changed.add(name)
        self.size_bytes = INSTANCE_COST * len(self._group_of)
        return ()

    def _leave(self, group: _Group, key: Hashable) -> None:
        created = group.created.pop(key)
        if not group.created:
            del self._groups[group.name][group.tags]
        elif created == group.oldest:
            spend(len(group.created) // 64)
            group.oldest = min(group.created.values())
        self._changed.add(group.name)

    @override
    def aggregates(self) -> Iterator[tuple[Key, object]]:
        while self._changed:
            name = self._changed.pop()
            if not (groups := self._groups[name]):
                del self._groups[name]
            spend(len(groups) // 4)
            since = {tags: group.oldest for tags, group in groups.items()}
            yield (name,), {name: _union(since)} if since else None


def _redacted(instance: CatalogService) -> CatalogService:
    """What the Kubernetes sync must know of an instance: its name, kind, tags and origin."""
    meta, kept = instance.service_meta, (sync_status.CLUSTER_KEY, sync_status.NAMESPACE_KEY)
    return CatalogService(
        service_name=instance.service_name,
        service_kind=instance.service_kind,
        service_tags=instance.service_tags,
        service_meta={key: meta[key] for key in kept if key in meta},
        id="",
        node="",
        address="",
        datacenter="",
        tagged_addresses=None,
        node_meta=None,
        service_id="",
        service_address="",
        service_port=0,
        service_weights=DEFAULT_WEIGHTS,
        service_enable_tag_override=False,
        service_proxy=NO_PROXY,
        service_connect=NO_CONNECT,
        create_index=0,
        modify_index=0,
    )


def _on_readable_nodes(caller: Caller, question: NameServices, matches: Matches) -> Matches:
    """``matches`` for a caller from whom some nodes are hidden.

    A condition on a hidden instance would reveal its address and metadata. The Kubernetes sync's
    policy has no ``node:read``, so its filters get such an instance redacted.
    """
    nodes = caller.authorizer.readable("node")
    is_sync = caller.authorizer.allows_any("key", "write", prefix=sync_status.PREFIX)

    def selects(instance: CatalogService) -> bool:
        if instance.node in nodes:
            return matches is None or matches(instance)
        if question.node_meta:
            return False
        if matches is None:
            caller.note_filtered()
            return False
        return is_sync and matches(_redacted(instance))

    return selects


def _readable_names(
    view: View, caller: Caller, question: NameServices, matches: Matches
) -> dict[str, list[str]]:
    caller.require_lists()
    nodes, selects = caller.authorizer.readable("node"), matches
    if (matches or question.node_meta) and not nodes.has_all():
        selects = _on_readable_nodes(caller, question, matches)
    names, allows = name_services(view, question, selects), caller.authorizer.allows
    shown = {name: tags for name, tags in names.items() if allows("service", name, "read")}
    # not noted after ?filter, which could otherwise probe the content of hidden records
    if matches is None and len(shown) < len(names):
        caller.note_filtered()
    return shown


@query(acl=During(_readable_names), filter=CATALOG_SERVICE_FIELDS, rows=NameRows)
def name_services(
    view: View, question: NameServices, matches: Matches = None
) -> dict[str, list[str]]:
    """See :class:`NameServices`."""
    names: dict[str, dict[Tags, int]] = {}
    for row in metered(view.all(view.state.services)):
        if _is_selected(view, question, matches, row):
            since, tags = names.setdefault(row.service.name, {}), row.service.tags or ()
            if since.setdefault(tags, row.service.create_index) > row.service.create_index:
                since[tags] = row.service.create_index
    return {name: _union(names[name]) for name in metered(ordered(names))}

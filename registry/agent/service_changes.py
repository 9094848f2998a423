"""A change of an instance's tags and metadata that leaves the rest of it alone. Pure.

A change names what to add and to remove, and never a whole list. So changes of different tags or
keys give the same result in any order, and repeating one has no effect.
"""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.registry.errors import InvalidRequest
from lictor.registry.limits import input_limits
from lictor.registry.model.records import NodeService, Record

from .origins import origin_in_record
from .validation import MAX_META_PAIRS, meta_problem

PARTS: Final = ("tags", "meta")
"""The fields of an instance that a change reaches."""

SIZE: Final = input_limits.Limit("Tags and Meta", 512 * input_limits.KIB, "bytes")
"""As JSON. The body of a registration has the same limit."""
OWN_PREFIX: Final = "lictor-"
"""Begins the keys that decide how a proxy runs, and which checks it is registered with."""


class ServiceChange(Record, frozen=True, kw_only=True):
    """What to change in the tags and the metadata of an instance. Set at least one field."""

    add_tags: tuple[str, ...] = ()
    """Tags to append, unless the instance has them."""
    remove_tags: tuple[str, ...] = ()
    """Tags to remove, if the instance has them. Letter case counts."""
    set_meta: dict[str, str] = msgspec.field(default_factory=dict)
    """Metadata keys to add or to replace, with their values."""
    remove_meta: tuple[str, ...] = ()
    """Metadata keys to remove, if the instance has them."""

    @property
    def has_tags(self) -> bool:
        """Whether it adds or removes a tag."""
        return bool(self.add_tags or self.remove_tags)

    def only(self, parts: tuple[str, ...]) -> ServiceChange:
        """The change of only these ``PARTS``."""
        tags = self if "tags" in parts else ServiceChange()
        meta = self if "meta" in parts else ServiceChange()
        return ServiceChange(
            add_tags=tags.add_tags,
            remove_tags=tags.remove_tags,
            set_meta=meta.set_meta,
            remove_meta=meta.remove_meta,
        )


class TagsAndMeta(Record, frozen=True, kw_only=True):
    """The tags and the metadata of an instance after a change."""

    tags: tuple[str, ...]
    """All its tags."""
    meta: dict[str, str]
    """All its metadata."""


def tags_and_meta(service: NodeService) -> TagsAndMeta:
    """The parts of ``service`` that a change can reach."""
    return TagsAndMeta(tags=service.tags or (), meta=service.meta or {})


def validate_change(change: ServiceChange) -> None:
    """Raise ``InvalidRequest`` for a change that no instance could take."""
    if not (change.has_tags or change.set_meta or change.remove_meta):
        raise InvalidRequest("the change is empty; set AddTags, RemoveTags, SetMeta or RemoveMeta")
    if "" in change.add_tags:
        raise InvalidRequest("a tag to add is empty")
    if tags := set(change.add_tags).intersection(change.remove_tags):
        raise InvalidRequest(f'the tag "{min(tags)}" is both added and removed')
    if keys := change.set_meta.keys() & change.remove_meta:
        raise InvalidRequest(f'the key "{min(keys)}" is both set and removed')
    if problem := meta_problem(change.set_meta):
        raise InvalidRequest(f"Meta: {problem}")
    for key in (*change.set_meta, *change.remove_meta):
        if key.startswith(OWN_PREFIX):
            raise InvalidRequest(
                f'Meta: the key "{key}" begins with "{OWN_PREFIX}", so only a registration sets it'
            )


def changed(service: NodeService, change: ServiceChange, *, checks: int) -> NodeService:
    """``service``, which has that many ``checks``, after a valid ``change``.

    An instance that is above a limit already can still shrink.

    Raises:
        InvalidRequest: the result has too many keys, or would pass for that of a sync.
        TooLarge: the result exceeds another limit of a registration.
    """
    before = tags_and_meta(service)
    removed_tags, removed_keys = set(change.remove_tags), set(change.remove_meta)
    known_tags = set(before.tags)
    tags = (
        *(tag for tag in before.tags if tag not in removed_tags),
        *(tag for tag in dict.fromkeys(change.add_tags) if tag not in known_tags),
    )
    meta = {key: value for key, value in before.meta.items() if key not in removed_keys}
    after = TagsAndMeta(tags=tags, meta=meta | change.set_meta)
    if after == before:
        return service
    _check_growth(service.id, before, after, checks)
    result = msgspec.structs.replace(service, tags=after.tags or None, meta=after.meta or None)
    if origin := origin_in_record(result):
        raise InvalidRequest(f"Meta: these keys would mark the instance as defined in {origin}")
    return result


def _check_growth(service_id: str, before: TagsAndMeta, after: TagsAndMeta, checks: int) -> None:
    if len(after.meta) > max(len(before.meta), MAX_META_PAIRS):
        raise InvalidRequest(
            f'Meta: "{service_id}" would have {len(after.meta)} keys, and {MAX_META_PAIRS} are '
            "allowed"
        )
    if len(after.tags) > len(before.tags):
        input_limits.ITEMS.check(len(after.tags), "Tags")
    if (size_bytes := len(msgspec.json.encode(after))) > len(msgspec.json.encode(before)):
        SIZE.check(size_bytes, service_id)
        input_limits.check_copies(after.tags, checks)

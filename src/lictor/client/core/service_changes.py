"""The request that changes the tags and the metadata of an instance in place."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from lictor.client.http.messages import Query

from .records import TagsAndMeta
from .requests import as_records, as_tags, write
from .steps import Steps


def change_service(
    path: str,
    query: Query | None,
    *,
    add_tags: Sequence[str],
    remove_tags: Sequence[str],
    set_meta: Mapping[str, str] | None,
    remove_meta: Sequence[str],
) -> Steps[TagsAndMeta]:
    """Send a change to the route at ``path``."""
    body = {
        "AddTags": as_tags(add_tags),
        "RemoveTags": as_tags(remove_tags),
        "SetMeta": dict(set_meta or {}),
        "RemoveMeta": as_tags(remove_meta),
    }
    response = yield from write("PUT", path, query, body=body)
    return as_records(TagsAndMeta)(response)

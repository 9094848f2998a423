"""The JSON Patch (RFC 6902) between two documents. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

Object = dict[str, Any]


def without_nulls(value: Any) -> Any:
    """Return a deep copy of ``value`` without the members that are null."""
    if isinstance(value, dict):
        return {key: without_nulls(each) for key, each in value.items() if each is not None}
    return [without_nulls(each) for each in value] if isinstance(value, list) else value


def difference(before: Any, after: Any, path: str = "") -> Iterator[Object]:
    """Yield the operations that turn ``before`` into ``after``.

    They also apply to a document that has null members where ``before`` has none.
    """
    if before == after:
        return
    if isinstance(before, dict) and isinstance(after, dict):
        for key in before | after:
            member = f"{path}/{key.replace('~', '~0').replace('/', '~1')}"
            if key not in after:
                yield {"op": "remove", "path": member}
            elif key not in before:
                yield {"op": "add", "path": member, "value": after[key]}
            else:
                yield from difference(before[key], after[key], member)
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for index, (old, new) in enumerate(zip(before, after, strict=True)):
            yield from difference(old, new, f"{path}/{index}")
    else:
        yield {"op": "replace", "path": path, "value": after}

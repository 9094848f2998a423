"""Decoded values as JSON that names wire tags and field names, and never a module or a class."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import Enum

import msgspec

TAG = "$tag"
RETIRED_FIELDS = {"for_older_agent", "needs_node_read"}
"""Fields of questions that the last release decodes, but never sets. None is ever stored."""


def describe(value):
    """``value`` as JSON. Bytes, maps and structs stay distinguishable from each other."""
    if isinstance(value, msgspec.Struct):
        names = value.__struct_encode_fields__
        members = map(describe, msgspec.structs.astuple(value))
        tag = value.__struct_config__.tag
        return ({} if tag is None else {TAG: tag}) | dict(zip(names, members, strict=True))
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, bytes | msgspec.Raw):
        return {"$bytes": bytes(value).hex()}
    if isinstance(value, Mapping):
        return {"$map": [[describe(key), describe(each)] for key, each in value.items()]}
    if isinstance(value, frozenset | set):
        return sorted(map(describe, value))
    if isinstance(value, list | tuple):
        return [describe(each) for each in value]
    return value


def differences(released, found, path="", *, longer_arrays=False) -> Iterator[str]:
    """Where ``found`` lacks or changes something of ``released``. It may have more fields.

    ``longer_arrays`` also allows more elements: that is how an array-encoded struct gains a field.
    """
    if isinstance(released, dict) and isinstance(found, dict):
        for key, value in released.items():
            if key in found:
                yield from differences(
                    value, found[key], f"{path}.{key}", longer_arrays=longer_arrays
                )
            elif key not in RETIRED_FIELDS:
                yield f"{path}.{key} is missing"
    elif isinstance(released, list) and isinstance(found, list):
        if len(found) < len(released) or (len(found) > len(released) and not longer_arrays):
            yield f"{path} has {len(found)} elements instead of {len(released)}"
        for at, (old, new) in enumerate(zip(released, found, strict=False)):
            yield from differences(old, new, f"{path}[{at}]", longer_arrays=longer_arrays)
    elif type(released) is not type(found) or released != found:
        yield f"{path} is {found!r} instead of {released!r}"

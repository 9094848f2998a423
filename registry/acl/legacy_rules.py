"""Translation of legacy ACL rules (before Consul 1.4) to the current syntax.

Legacy rules match by prefix: their ``key`` means what ``key_prefix`` means in a policy.
"""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.registry.errors import Refused
from lictor.registry.hcl import Blocks, MalformedHCL, put

from .policy import NAMED_RESOURCES, items_of


def translated(text: str) -> str:
    """Rules in JSON that grant what the legacy rules ``text`` grant.

    Raises:
        Refused: ``text`` cannot be parsed.
    """
    try:
        items = items_of(text)
    except MalformedHCL as error:
        raise Refused(f"Rules: {error}") from error
    renamed: dict[str, Any] = {}
    for name, value in items.items():
        if value is not None:
            put(renamed, f"{name}_prefix" if name in NAMED_RESOURCES else name, value)
    return msgspec.json.encode(_as_json(renamed)).decode()


def _as_json(value: Any) -> Any:
    """``value`` without nulls, and with an object for a single block, as people write it."""
    if isinstance(value, dict):
        return {name: _as_json(inner) for name, inner in value.items() if inner is not None}
    if isinstance(value, Blocks):
        return _as_json(value[0]) if len(value) == 1 else list(map(_as_json, value))
    return value

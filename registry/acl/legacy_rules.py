"""Translation of legacy ACL rules (before Consul 1.4) to the current syntax.

Legacy rules match by prefix: ``key`` meant what ``key_prefix`` means now.
"""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.registry.errors import Refused
from lictor.registry.hcl import Blocks, MalformedHCL, formatted, parse_json

from .policy import NAMED_RESOURCES


def translated(text: str) -> str:
    """Translate ``text``, formatted as Consul does; comments are preserved.

    Raises:
        Refused: it cannot be parsed.
    """
    try:
        if text.lstrip().startswith("{"):
            text = _blocks(parse_json(text))
        return formatted(text, rename=_renamed)
    except MalformedHCL as error:
        raise Refused(f"Rules: {error}") from error


def _renamed(name: str, depth: int) -> str:
    plain = name.strip('"')
    if depth == 0 and plain in NAMED_RESOURCES:
        return f"{plain}_prefix"
    return plain if depth > 0 and plain == "policy" else name


def _blocks(items: dict[str, Any]) -> str:
    """Format items parsed from JSON as HCL; each object becomes a block."""
    found = []
    for name, value in items.items():
        inner = [entry for block in value for entry in block.items()] if _is_blocks(value) else []
        if inner and all(_is_blocks(one) for _, one in inner):
            found += [f"{name} {_text(label)} {_text(one)}" for label, one in inner]
        elif value is not None:
            found.append(f"{_text(name)} = {_text(value)}")
    return "\n".join(found)


def _is_blocks(value: Any) -> bool:
    return isinstance(value, Blocks)


def _text(value: Any) -> str:
    if isinstance(value, Blocks) and len(value) == 1:
        value = value[0]
    if isinstance(value, dict):
        inner = " ".join(
            f"{_text(name)} = {_text(one)}" for name, one in value.items() if one is not None
        )
        return f"{{{inner}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value))}]"
    return msgspec.json.encode(value).decode()

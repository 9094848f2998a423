"""Configuration files written in JSON."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from lictor.registry.errors import RegistryError
from lictor.runtime.text import json_hint


class MalformedJSON(RegistryError):
    """The text is not a JSON object."""


def parse_json(
    text: str, *, members: Callable[[list[tuple[str, Any]]], dict[str, Any]] = dict
) -> dict[str, Any]:
    """The object in ``text``; an empty one for ``null`` and for an empty text, as in Consul.

    ``members`` makes each object from its keys and values.

    Raises:
        MalformedJSON: it is not JSON, or not an object.
    """
    try:
        value = json.loads(
            text if text.strip() else "null",
            parse_constant=_refuse_constant,
            object_pairs_hook=members,
        )
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at").lower() + json_hint(text, error.pos)
        message = f"invalid JSON at line {error.lineno}, column {error.colno}: {problem}"
        raise MalformedJSON(message) from error
    except (RecursionError, ValueError) as error:
        raise MalformedJSON("exceeded what can be read: too deep, or a number too long") from error
    if not isinstance(value, dict | None):
        raise MalformedJSON("expected a JSON object")
    return value or {}


def _refuse_constant(name: str) -> None:
    raise MalformedJSON(f"invalid JSON: {name} is not a value")

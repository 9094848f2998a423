"""JSON output in the form that scripts written for Consul expect."""

import json
from typing import Final

_ESCAPES: Final = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)


def to_json(value: object, *, indent: int | str | None = 4) -> str:
    """``value`` as Go's encoder writes it: ``<``, ``>`` and ``&`` escaped, other text as it is."""
    separators = (",", ":") if indent is None else None
    text = json.dumps(value, indent=indent, ensure_ascii=False, separators=separators)
    return text.translate(_ESCAPES)

"""Regular expressions with Go's syntax, matched in linear time by RE2."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

_ESCAPE: Final = re.compile(rb"\\Q.*?(?:\\E|\Z)|\\(.)", re.DOTALL)


def matcher(pattern: str, *, size_bytes: int) -> Callable[[str], bool]:
    """Compiles ``pattern`` to a function that reports whether a text contains a match.

    ``size_bytes`` bounds the memory of the compiled pattern. ``(?<name>x)`` is accepted.

    Raises:
        ValueError: the pattern is invalid or too large.
    """
    search = _compiled(pattern, size_bytes=size_bytes, captures=False).search
    # a record may contain a lone surrogate, whose bytes RE2 matches as no character
    return lambda text: search(text.encode(errors="surrogatepass")) is not None


def groups(pattern: str, *, size_bytes: int) -> Callable[[str], tuple[str, ...] | None]:
    """Like :func:`matcher`, but finds the match and its groups (empty if unused), or ``None``."""
    search = _compiled(pattern, size_bytes=size_bytes, captures=True).search

    def found(text: str) -> tuple[str, ...] | None:
        match = search(text.encode(errors="surrogatepass"))
        if match is None:
            return None
        parts = (match.group(), *match.groups())
        return tuple((part or b"").decode(errors="surrogateescape") for part in parts)

    return found


def _compiled(pattern: str, *, size_bytes: int, captures: bool) -> Any:
    import re2  # saves 2.5 MB in a client agent that is given no pattern

    raw = pattern.encode(errors="surrogateescape")
    if any(escape[1] == b"C" for escape in _ESCAPE.finditer(raw)):  # RE2 has it, Go does not
        raise ValueError("invalid regular expression: \\C is not supported")
    options = re2.Options()
    options.log_errors = False
    options.never_capture = not captures
    options.max_mem = size_bytes
    try:
        return re2.compile(raw, options)
    except re2.error as error:
        reason = error.args[0].decode(errors="backslashreplace")
        raise ValueError(f"invalid regular expression: {reason}") from None

"""URL paths and queries. Source: Go's ``net/url``, ``path``, ``ServeMux`` and ``strconv``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, quote_plus

from lictor.error_codes import ErrorCode
from lictor.registry.errors import RegistryError
from lictor.registry.limits import input_limits

from . import strconv

_PATH_SAFE: Final = "/$&+,:;=@!'()*~"

MAX_QUOTED: Final = 8192
"""Maximum characters of input that an error message echoes."""


class BadEscape(ValueError):
    """A percent sign is not followed by two hexadecimal digits."""


class BadNumber(RegistryError):
    """An invalid number in the query."""

    code = ErrorCode.INVALID_REQUEST


class Query:
    """Query parameters. A name may repeat, and its values stay in order."""

    __slots__ = ("_values", "names", "raw")

    def __init__(self, raw: str, values: dict[str, list[str]]) -> None:
        self.raw = raw
        self._values = values
        self.names = values.keys()

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def get(self, name: str) -> str:
        """The first value of ``name``; empty when there is none."""
        values = self._values.get(name)
        return values[0] if values else ""

    def all(self, name: str) -> list[str]:
        """Every value of ``name``."""
        return self._values.get(name, [])

    def any(self, *names: str) -> bool:
        """Whether one of ``names`` is present, whatever its value."""
        return not self.names.isdisjoint(names)

    def encoded(self, *, without: Iterable[str] = ()) -> str:
        """The query string, sorted by name."""
        dropped = frozenset(without)
        return "&".join(
            f"{quote_plus(name, safe='~')}={quote_plus(value, safe='~')}"
            for name, values in sorted(self._values.items())
            if name not in dropped
            for value in values
        )


def parse_query(raw: str) -> Query:
    """The parameters of ``raw``, separated by ``&`` or ``;``.

    Raises:
        BadEscape: a percent escape is broken.
        TooLarge: there are too many.
    """
    values: dict[str, list[str]] = {}
    if raw:
        parts = raw.replace(";", "&").split("&", input_limits.QUERY_PARAMETERS.maximum)
        input_limits.QUERY_PARAMETERS.check(len(parts))
        is_escaped = "%" in raw or "+" in raw
        for part in parts:
            if part:
                name, _, value = part.partition("=")
                if is_escaped:
                    name, value = _unescape(name), _unescape(value)
                values.setdefault(name, []).append(value)
    return Query(raw, values)


def _unescape(text: str) -> str:
    if "+" in text:
        text = text.replace("+", " ")
    return decode_path(text) if "%" in text else text


def decode_path(raw: str) -> str:
    """Decodes the percent escapes of ``raw``; bytes that are not UTF-8 become surrogates.

    Raises:
        BadEscape: an escape is malformed.
    """
    if "%" not in raw:
        return raw
    encoded = raw.encode("utf-8", "surrogateescape")
    # as \\xNN, which a codec resolves ten times faster than urllib does percent escapes
    escaped = encoded.replace(b"\\", b"\\\\").replace(b"%", b"\\x")
    try:
        octets = escaped.decode("unicode_escape")
    except UnicodeDecodeError:
        raise BadEscape(raw) from None
    return octets.encode("latin-1").decode("utf-8", "surrogateescape")


def encode_path(path: str) -> str:
    """Encodes ``path`` for a ``Location`` header."""
    return quote(path, safe=_PATH_SAFE, errors="surrogateescape")


def clean_path(path: str) -> str:
    """``path`` without empty, ``.`` and ``..`` segments; a final slash stays."""
    if "//" not in path and "/." not in path:
        return path if path.startswith("/") else f"/{path}"
    segments: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            del segments[-1:]
        elif segment not in {"", "."}:
            segments.append(segment)
    cleaned = "/" + "/".join(segments)
    return f"{cleaned}/" if path.endswith("/") and segments else cleaned


def is_printable(text: str) -> bool:
    """Whether every character is printable; bytes that are not UTF-8 count as printable."""
    if text.isascii():
        return text.isprintable()
    return all(char.isprintable() or "\udc80" <= char <= "\udcff" for char in text)


def path_problem(name: str) -> str:
    """Why a path cannot end in ``name``, in words; empty if it can."""
    if not is_printable(name):
        return f"the character U+{ord(next(c for c in name if not is_printable(c))):04X}"
    if clean_path(f"/{name}") != f"/{name}":
        return 'a leading or double slash, or a "." or ".." segment'
    return ""


def id_warning(noun: str, id_: str) -> str:
    """The warning for a service or check whose ID no path can end in; otherwise empty."""
    problem = path_problem(id_)
    return problem and (
        f"the {noun} ID {quoted(id_)} has {problem}, which a URL's path cannot hold:"
        " most clients cannot update or deregister it"
    )


def parse_bool(text: str) -> bool | None:
    """``text`` as Go's ``ParseBool`` reads it; ``None`` for anything else."""
    return strconv.BOOLEANS.get(text)


def parse_uint(text: str, *, bits: int = 64) -> int:
    """Parses an unsigned integer.

    Raises:
        BadNumber: it is malformed, or overflows ``bits``.
    """
    if not (text.isascii() and text.isdigit()):
        message = f"{quoted(text)} is not an unsigned integer"
        raise BadNumber(message)
    # Python refuses to convert very long numbers, which are out of range anyway
    digits = text.lstrip("0") or "0"
    if len(digits) > 20 or int(digits) >= 1 << bits:
        message = f"{quoted(text)} does not fit in {bits} bits"
        raise BadNumber(message)
    return int(digits)


def parse_int(text: str) -> int:
    """``text`` as Go's ``Atoi`` reads it.

    Raises:
        BadNumber: it is no number, or does not fit in 64 bits.
    """
    digits = text[1:] if text[:1] in {"-", "+"} else text
    if not (digits.isascii() and digits.isdigit()):
        message = f"{quoted(text)} is not an integer"
        raise BadNumber(message)
    digits = digits.lstrip("0") or "0"
    number = 0 if len(digits) > 19 else int(f"-{digits}" if text[0] == "-" else digits)
    if len(digits) > 19 or not -(1 << 63) <= number < 1 << 63:
        message = f"{quoted(text)} does not fit in 64 bits"
        raise BadNumber(message)
    return number


def quoted(text: str) -> str:
    """``text`` as Go's ``%q`` prints it; a very long one is cut."""
    shown = strconv.quoted(text[:MAX_QUOTED])
    return f'{shown[:-1]}..."' if len(text) > MAX_QUOTED else shown

"""Request path normalization. If permissions match on paths, the normalized path is also forwarded.

Pure. So that two spellings of a path cannot get different verdicts, needless escapes are decoded,
``//``, ``.`` and ``..`` are resolved, and hex digits are upper-cased. A path that applications
interpret differently is ambiguous, and is refused if permissions match on paths.

Source: RFC 3986, section 6.2.2; Envoy's normalize_path and merge_slashes.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

import msgspec

from lictor.connect.errors import ConnectError

_PLAIN: Final = re.compile(r"/[A-Za-z0-9_/-]*")
"""Already normalized, unless it contains ``//``."""

_UNFIT: Final = re.compile(r'[^!"$-~]')
"""Anything but visible ASCII, and ``#``."""

_ESCAPE: Final = re.compile(r"%(..?)?", re.DOTALL)
_HEX: Final = frozenset("0123456789abcdefABCDEF")
_UNESCAPED: Final = frozenset(
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~!$&'()*+,=:@"
)
"""Characters that need no escape; excludes ``;``, at which some servers cut a path."""

_EXCLUDED: Final = re.compile(r'["<>\[\]^`{|}]')
"""Characters that must be escaped, although some clients send them raw."""

_AMBIGUOUS: Final = re.compile(r"%2F|%5C|%3B|%25|[\\;]")

_DOT_SEGMENT: Final = re.compile(r"(?:^|[/\\]|%2f|%5c)(?:\.|%2e){1,2}(?:$|[/\\;]|%2f|%5c|%3b)")

BAD_REWRITE: Final = "the rewritten path would have a dot segment"


class BadTarget(ConnectError):
    """The request target is invalid; the client is at fault."""


class Target(msgspec.Struct, frozen=True):
    """A normalized request target."""

    path: str
    query: str = ""
    """Unchanged, with its question mark."""
    authority: str = ""
    """From an absolute-form target; overrides the Host header."""
    ambiguous: bool = False
    """Whether an application might interpret it as another path."""
    moved: bool = False
    """Whether dot or empty segments were resolved, so that the raw path may route differently."""
    raw: str = ""
    """The path as it was written; empty if that is ``path``."""

    @property
    def text(self) -> str:
        """The target with the normalized path."""
        return self.path + self.query

    @property
    def as_written(self) -> str:
        """The target with the path that the client wrote."""
        return (self.raw or self.path) + self.query


def read(target: str, *, method: str, lenient: bool = False) -> Target:
    """Parse and normalize the target of a request line.

    With ``lenient``, a path with an invalid escape is returned unchanged, as ambiguous.

    Raises:
        BadTarget: it is invalid.
    """
    if target == "*":
        if method != "OPTIONS":
            raise BadTarget("the target * is only valid for OPTIONS")
        return Target("*")
    authority = ""
    if not target.startswith("/"):
        authority, target = _absolute(target)
    if _UNFIT.search(target):
        raise BadTarget("the target must be visible ASCII without a fragment")
    path, mark, query = target.partition("?")
    if _PLAIN.fullmatch(path) and "//" not in path:
        return Target(path, mark + query, authority)
    try:
        decoded = _decoded(path)
    except BadTarget:
        if not lenient:
            raise
        return Target(path, mark + query, authority, ambiguous=True)
    normal = _resolved(decoded)
    ambiguous = bool(_AMBIGUOUS.search(normal))
    raw = "" if path == normal else path
    return Target(normal, mark + query, authority, ambiguous, moved=normal != decoded, raw=raw)


def _absolute(target: str) -> tuple[str, str]:
    """The authority of an absolute-form target, and the rest."""
    scheme, found, rest = target.partition("://")
    if not found or scheme.lower() not in {"http", "https"}:
        raise BadTarget("the target must be a path or an http:// URL")
    end = min((at for mark in "/?" if (at := rest.find(mark)) >= 0), default=len(rest))
    authority, target = rest[:end], rest[end:]
    if not authority or "@" in authority:
        raise BadTarget("invalid authority in the target")
    if not target.startswith("/"):
        target = f"/{target}"
    return authority, target


def normalized(path: str) -> str:
    """A path or prefix from a rule, with its escapes spelled as in a normalized path."""
    try:
        return _decoded(path)
    except BadTarget:
        return path


@lru_cache(maxsize=1024)
def spellings(path: str) -> tuple[str, ...]:
    """A path or prefix from a rule, and its form in a normalized request if that differs."""
    escaped = _UNFIT.sub(
        lambda found: "%" + found[0].encode(errors="replace").hex("%").upper(), path
    )
    return tuple(dict.fromkeys((path, normalized(escaped))))


def leaves_prefix(prefix: str, rest: str) -> bool:
    """Whether ``rest``, appended to ``prefix``, brings a segment that can be read as a dot segment.

    An application may take a backslash or an escaped slash for a slash, cut a segment at ``;``, or
    decode twice.
    """
    if "." not in rest and "%" not in rest:
        return False
    joined = prefix.rpartition("/")[2] + rest
    return _DOT_SEGMENT.search(joined.lower().replace("%25", "%")) is not None


def _decoded(path: str) -> str:
    return _ESCAPE.sub(_unescaped, _EXCLUDED.sub(lambda found: f"%{ord(found[0]):X}", path))


def _unescaped(match: re.Match[str]) -> str:
    digits = match[1] or ""
    if len(digits) < 2 or not _HEX.issuperset(digits):
        raise BadTarget("invalid percent-encoding")
    code = int(digits, 16)
    if code < 0x20 or code == 0x7F:
        raise BadTarget("an escaped control character")
    return chr(code) if chr(code) in _UNESCAPED else f"%{digits.upper()}"


def _resolved(path: str) -> str:
    """Resolve empty and dot segments; ``..`` at the root stays at the root."""
    resolved: list[str] = []
    segments = path.split("/")[1:]
    for segment in segments:
        if segment == "..":
            if resolved:
                resolved.pop()
        elif segment not in {"", "."}:
            resolved.append(segment)
    within = segments[-1] in {"", ".", ".."}
    return "/" + "/".join(resolved) + ("/" if within and resolved else "")

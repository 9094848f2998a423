"""Path patterns, and matching of HTTP permissions against them. Pure.

A pattern replaces identifier-like segments with :data:`IDENTIFIER`: ``/users/17/orders`` becomes
``/users/:id/orders``. :data:`ANY_PATH` stands for every path. A permission therefore matches all
paths of a pattern, none, or an unknown part.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from lictor.connect.records import Record

from .paths import spellings
from .permissions import HTTPPermission, Permission, Request

IDENTIFIER: Final = ":id"
ANY_PATH: Final = "*"
MAX_PATH: Final = 256
"""Characters; a longer path becomes ``ANY_PATH``."""

MAX_SEGMENT: Final = 40
"""Characters; a longer segment is an identifier, such as a token."""

_IDENTIFIER: Final = re.compile(r"[0-9]+|(?=[a-fA-F-]*[0-9])[0-9a-fA-F-]{8,}")
"""Numbers and long hexadecimal strings: UUIDs, digests, dates."""
_CREDENTIAL: Final = re.compile(r"(;|%3[bB]).*=|:.*@")
"""A parameter such as a session ID, or a user's password. Flows are stored, so they omit these."""


class Seen(Record, frozen=True, kw_only=True):
    """What a flow records of its requests."""

    method: str
    """Empty for any."""
    path: str
    """A pattern."""

    @property
    def is_exact(self) -> bool:
        """Whether it stands for one path."""
        return self.path != ANY_PATH and IDENTIFIER not in self.path.split("/")


def pattern_of(path: str) -> str:
    """The pattern of ``path``, without its query. Idempotent."""
    path = path.partition("?")[0]
    if len(path) > MAX_PATH or not path.startswith("/") or not path.isprintable():
        return ANY_PATH
    return _without_identifiers(path)


@lru_cache(maxsize=1024)
def _without_identifiers(path: str) -> str:
    return "/".join(IDENTIFIER if _is_identifier(part) else part for part in path.split("/"))


def _is_identifier(part: str) -> bool:
    return len(part) > MAX_SEGMENT or bool(_IDENTIFIER.fullmatch(part) or _CREDENTIAL.search(part))


def matches(http: HTTPPermission, seen: Seen) -> bool | None:
    """Whether ``http`` matches the requests of ``seen``; ``None`` if that is unknown."""
    if http.methods and seen.method and seen.method not in http.methods:
        return False
    on_path = _path_matches(http, seen)
    # flows record no headers, and a connection has no method
    unknown = http.header or (http.methods and not seen.method)
    return None if on_path and unknown else on_path


def possible_matches(permissions: tuple[Permission, ...], seen: Seen) -> Iterator[int | None]:
    """Every result that ``first_match`` could return for a request like ``seen``."""
    for position, permission in enumerate(permissions):
        if permission.http is None:
            continue
        http = permission.http
        if permission.action != "allow":  # it also matches its path as requests spell it
            exact, prefix = spellings(http.path_exact)[-1], spellings(http.path_prefix)[-1]
            http = replace(http, path_exact=exact, path_prefix=prefix)
        found = matches(http, seen)
        if found is not False:
            yield position
        if found:
            return
    yield None


def _path_matches(http: HTTPPermission, seen: Seen) -> bool | None:
    if not (http.path_exact or http.path_prefix or http.path_regex):
        return True
    if seen.is_exact:
        on_path = HTTPPermission(
            path_exact=http.path_exact, path_prefix=http.path_prefix, path_regex=http.path_regex
        )
        return on_path.matches(Request(method=seen.method, path=seen.path))
    if seen.path == ANY_PATH:
        return None
    if http.path_exact and pattern_of(http.path_exact) != seen.path:
        return False
    known = "/".join(_before_identifiers(seen.path))
    if not http.path_prefix or known.startswith(http.path_prefix):
        return None if http.path_exact or http.path_regex else True
    return None if http.path_prefix.startswith(known) else False


def _before_identifiers(pattern: str) -> Iterator[str]:
    """The segments up to the first identifier, which is yielded as empty."""
    for part in pattern.split("/"):
        if part == IDENTIFIER:
            yield ""
            return
        yield part

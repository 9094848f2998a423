"""The HTTP (L7) permissions of an intention.

Pure; shared by the built-in proxy, dry runs and explanations. Envoy evaluates them itself. Regular
expressions are RE2, as in Envoy, and run in linear time; invalid ones are refused on write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final

import msgspec

from lictor.connect.records import Record

from .jwt_config import JWTRequirement

METHODS: Final = frozenset(
    {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"}
)
MAX_REGEX: Final = 1024
MAX_PATTERN_BYTES: Final = 1024 * 1024
"""Memory limit of a compiled expression."""

MAX_SUBJECT: Final = 8192 * 1024
"""Characters of a path or header value; a longer one matches no expression.

Equals the highest ``MaxRequestHeadersKB``, so that a long path cannot bypass a deny rule.
"""

AMBIGUOUS: Final = "the path is ambiguous, and permissions match on it"

AMBIGUOUS_FIELD: Final = "a header name is ambiguous, and permissions match on it"


class HeaderPermission(Record, frozen=True, kw_only=True):
    """A condition on a header; exactly one matcher is set."""

    name: str
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    contains: str = ""
    regex: str = ""
    invert: bool = False
    ignore_case: bool = False

    @property
    def matchers(self) -> int:
        """How many matchers are set."""
        given = (self.present, self.exact, self.prefix, self.suffix, self.contains, self.regex)
        return sum(map(bool, given))

    def matches(self, headers: Mapping[str, str]) -> bool:
        """Whether ``headers`` (lower-case names) satisfy the condition."""
        value = headers.get(self.name.lower())
        return (value is not None and self._holds(value)) != self.invert

    def _holds(self, value: str) -> bool:
        if self.present:
            return True
        if self.regex:
            return _matches(self.regex, value)
        fold = str.lower if self.ignore_case else str
        value = fold(value)
        if self.exact:
            return value == fold(self.exact)
        if self.prefix:
            return value.startswith(fold(self.prefix))
        if self.suffix:
            return value.endswith(fold(self.suffix))
        return fold(self.contains) in value


class HTTPPermission(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match."""

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    header: tuple[HeaderPermission, ...] = ()
    methods: tuple[str, ...] = ()

    def matches(self, request: Request) -> bool:
        """Whether ``request`` satisfies the conditions."""
        path = request.path.partition("?")[0]
        if self.path_exact and path != self.path_exact:
            return False
        if self.path_prefix and not path.startswith(self.path_prefix):
            return False
        if self.path_regex and not _matches(self.path_regex, path):
            return False
        if self.methods and request.method.upper() not in self.methods:
            return False
        if not self.header:
            return True
        headers: dict[str, str] = {}
        for name, value in request.headers:
            key = name.lower()
            headers[key] = f"{headers[key]},{value}" if key in headers else value
        return all(header.matches(headers) for header in self.header)


class Permission(Record, frozen=True, kw_only=True):
    """One permission; the first match decides."""

    action: str
    http: HTTPPermission | None = None
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """Required of a request that this permission allows."""


class Request(Record, frozen=True, kw_only=True):
    """The request attributes that permissions match on."""

    method: str
    path: str
    headers: tuple[tuple[str, str], ...] = ()
    """The values of a repeated header are joined by commas, as in Envoy."""


def first_match(permissions: tuple[Permission, ...], request: Request) -> int | None:
    """The index of the first permission that matches ``request``, or ``None``."""
    for position, permission in enumerate(permissions):
        if permission.http is not None and permission.http.matches(request):
            return position
    return None


def match_on_path(permissions: Iterable[Permission]) -> bool:
    """Whether any permission matches on the path."""
    return any(
        one.http is not None
        and (one.http.path_exact or one.http.path_prefix or one.http.path_regex)
        for one in permissions
    )


def fields_of(permissions: Iterable[Permission]) -> dict[str, str]:
    """The header names that permissions match on, keyed by their spelling with hyphens only."""
    names = [
        field.name.lower()
        for one in permissions
        if one.http is not None
        for field in one.http.header
    ]
    return {name.replace("_", "-"): name for name in names}


def has_lookalike(headers: Iterable[tuple[str, str]], fields: Mapping[str, str]) -> bool:
    """Whether one of ``headers`` differs from one of ``fields`` only by underscores for hyphens.

    Some applications treat ``X_User`` as ``X-User``, as CGI does, and others do not.
    """
    names = (name.lower() for name, _ in headers)
    return any(fields.get(name.replace("_", "-"), name) != name for name in names)


def is_pattern(expression: str) -> bool:
    """Whether ``expression`` is a valid regular expression."""
    return _compiled(expression) is not None


@lru_cache(maxsize=256)
def _compiled(expression: str) -> Callable[[str], object] | None:
    import re2  # only loaded if a permission has a regex

    if len(expression) > MAX_REGEX:
        return None
    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = MAX_PATTERN_BYTES
    try:
        match: Callable[[str], object] = re2.compile(expression, options).fullmatch
    except (re2.error, UnicodeEncodeError):
        return None
    return match


def _matches(expression: str, text: str) -> bool:
    """Whether the whole ``text`` matches, as in Envoy."""
    fullmatch = _compiled(expression)
    if fullmatch is None or len(text) > MAX_SUBJECT:
        return False
    try:
        return fullmatch(text) is not None
    except UnicodeEncodeError:  # a lone surrogate
        return False

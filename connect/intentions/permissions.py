"""The HTTP (L7) permissions of an intention.

Pure; shared by the built-in proxy, dry runs and explanations. Envoy evaluates them itself. Regular
expressions are RE2, as in Envoy, and run in linear time; invalid ones are refused on write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

import msgspec

from lictor.connect.records import Record
from lictor.runtime.gil import share_gil

from .jwt_config import JWTRequirement
from .overrides import overrides_of
from .paths import spellings

Headers: TypeAlias = tuple[tuple[str, str], ...]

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

OVERRIDDEN: Final = "a header overrides the path or the method, and permissions match on that"

AMBIGUOUS_FIELD: Final = "a header name is ambiguous, and permissions match on it"

AMBIGUOUS_VALUE: Final = (
    "a header is repeated or its value is ambiguous, and permissions match on it"
)
MAX_ITEMS: Final = 256
"""Comma-separated items of a header whose value permissions compare."""

PSEUDO_HEADERS: Final = frozenset({":authority", ":method", ":path"})
"""Those that mean the same on every data plane."""

JOINED_HEADERS: Final = frozenset({
    "accept", "accept-encoding", "access-control-request-headers", "access-control-request-method",
    "access-control-request-private-network", "authentication", "authorization", "cache-control",
    "cdn-loop", "content-encoding", "content-type", "grpc-accept-encoding", "if-match",
    "if-modified-since", "if-none-match", "if-range", "if-unmodified-since", "origin", "pragma",
    "proxy-status", "referer", "user-agent", "via", "x-client-trace-id", "x-forwarded-for",
    "x-forwarded-host", "x-request-id",
})  # fmt: skip
"""Envoy joins the lines of these while it parses, so no filter can tell that they were repeated."""


class HeaderPermission(Record, frozen=True, kw_only=True):
    """A condition on a header; exactly one matcher is set.

    Fields as in :class:`~lictor.connect.discovery.traffic_entries.HeaderMatch`.
    """

    name: str
    """Required. A header, or ``:authority``, ``:method`` or ``:path``. Give it exactly one of the
    comparisons below.
    """
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    contains: str = ""
    """Matches a value that has this text anywhere."""
    regex: str = ""
    invert: bool = False
    ignore_case: bool = False
    """Ignore the case of ASCII letters in the value."""

    @property
    def matchers(self) -> int:
        """How many matchers are set."""
        given = (self.present, self.exact, self.prefix, self.suffix, self.contains, self.regex)
        return sum(map(bool, given))

    @property
    def is_enforceable(self) -> bool:
        """Whether every data plane knows the header. Earlier releases stored any name."""
        return self.name[:1] != ":" or self.name.lower() in PSEUDO_HEADERS

    def matches(self, headers: Mapping[str, str], *, denies: bool | None = None) -> bool:
        """Whether ``headers`` (lower-case names) satisfy the condition.

        ``denies`` is the action of a permission, and ``None`` for a route. A value that a
        permission keeps out is also looked for in the header's other readings.
        """
        if denies is not None and not self.is_enforceable:
            return denies
        name = self.name.lower()
        if (value := headers.get(name)) is None:
            return self.invert
        holds = self._holds(value)
        if not holds and denies is not None and denies != self.invert:
            holds = any(map(self._holds, _readings(name, value)))
        return holds != self.invert

    def _holds(self, value: str) -> bool:
        if self.present:
            return True
        if self.regex:
            return _matches(self.regex, value)
        fold = _lower if self.ignore_case else str
        value = fold(value)
        if self.exact:
            return value == fold(self.exact)
        if self.prefix:
            return value.startswith(fold(self.prefix))
        if self.suffix:
            return value.endswith(fold(self.suffix))
        return fold(self.contains) in value


def _lower(text: str) -> str:
    """Only ASCII letters have a case, as in Envoy."""
    if text.isascii():
        return text.lower()
    return text.encode(errors="surrogatepass").lower().decode(errors="surrogatepass")


def _readings(name: str, value: str) -> set[str]:
    """The items of a list; for a host, also in lower case, and without port and final dot."""
    items = {each.strip(" \t") for each in value.split(",")} - {""} if "," in value else set()
    if name in {"host", ":authority"}:
        for host in [_lower(each) for each in items or (value,)]:
            start, colon, port = host.rpartition(":")
            bare = start if colon and not port.strip("0123456789") else host
            items |= {host, bare.removesuffix(".")}
    return items


class HTTPPermission(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match.

    Fields as in :class:`~lictor.connect.discovery.traffic_entries.HTTPMatch`.
    """

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    header: tuple[HeaderPermission, ...] = ()
    methods: tuple[str, ...] = ()

    def matches(self, request: Request, *, denies: bool | None = None) -> bool:
        """Whether ``request`` satisfies the conditions; ``denies`` as for a header."""
        path = request.path.partition("?")[0]
        exact, prefix = self.path_exact, self.path_prefix
        if exact and path not in (spellings(exact) if denies else (exact,)):
            return False
        if prefix and not path.startswith(spellings(prefix) if denies else prefix):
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
        headers.setdefault(":path", request.path)
        headers[":method"] = request.method
        if "host" in headers:
            headers[":authority"] = headers["host"]
        return all(header.matches(headers, denies=denies) for header in self.header)


class Permission(Record, frozen=True, kw_only=True):
    """One permission; the first match decides."""

    action: str
    """Required. ``allow`` or ``deny``, for the requests that match."""
    http: HTTPPermission | None = None
    """Required. Conditions on the request. All that are set must hold."""
    jwt: JWTRequirement | None = msgspec.field(name="JWT", default=None)
    """A JSON Web Token that a request must also carry if this permission allows it."""


class Request(Record, frozen=True, kw_only=True):
    """The request attributes that permissions match on."""

    method: str
    """The request method, in upper case."""
    path: str
    """The normalized path."""
    headers: tuple[tuple[str, str], ...] = ()
    """Pairs of a header's name and value.

    As text: see :func:`as_text`. The values of a repeated header are joined by commas.
    """


def as_text(headers: Headers) -> Headers:
    """``headers``, whose bytes were read as Latin-1, with their values read as UTF-8 like rules."""
    if all(value.isascii() for _, value in headers):
        return headers
    return tuple((k, v.encode("latin-1").decode(errors="surrogateescape")) for k, v in headers)


def first_match(permissions: tuple[Permission, ...], request: Request) -> int | None:
    """The index of the first permission that matches ``request``, or ``None``."""
    for position, permission in enumerate(permissions):
        denies = permission.action != "allow"
        if permission.http is not None and permission.http.matches(request, denies=denies):
            return position
    return None


def match_on_path(permissions: Iterable[Permission]) -> bool:
    """Whether any permission matches on the path."""
    return any(
        http.path_exact
        or http.path_prefix
        or http.path_regex
        or any(each.name.lower() == ":path" for each in http.header)
        for one in permissions
        if (http := one.http) is not None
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


class Inspection(NamedTuple):
    """The headers that one caller's permissions look at."""

    fields: dict[str, str]
    """As in :func:`fields_of`."""
    compared: frozenset[str]
    """The lower-case names of those whose values count."""
    overrides: frozenset[str]
    """The override headers to drop. One that a permission matches on is left to the permissions."""

    @classmethod
    def of(cls, permissions: tuple[Permission, ...]) -> Inspection:
        """The inspection that ``permissions`` need."""
        conditions = (each for one in permissions if one.http for each in one.http.header)
        names = (each.name.lower() for each in conditions if not each.present)
        compared = frozenset("host" if name == ":authority" else name for name in names)
        fields = fields_of(permissions)
        by_method = ":method" in fields or any(one.http and one.http.methods for one in permissions)
        overrides = overrides_of(path=match_on_path(permissions), method=by_method)
        return cls(fields, compared, overrides.difference(fields))

    def joined(self, headers: Headers) -> Headers:
        """``headers`` with one line for each of the compared ``JOINED_HEADERS``."""
        for name in self.compared & JOINED_HEADERS:
            values = [value for key, value in headers if key.lower() == name]
            if len(values) > 1:
                others = (each for each in headers if each[0].lower() != name)
                headers = (*others, (name, ",".join(filter(None, values))))
        return headers

    def refusal(self, headers: Headers) -> str:
        """Why the application might read ``headers`` differently from the permissions, if so."""
        if has_lookalike(headers, self.fields):
            return AMBIGUOUS_FIELD
        seen = set()
        for key, value in headers:
            if (name := key.lower()) in self.compared:
                if name in seen or value.count(",") >= MAX_ITEMS or not _is_utf8(value):
                    return AMBIGUOUS_VALUE
                if name == "host" and any(each in value for each in ",@%"):
                    return AMBIGUOUS_VALUE
                seen.add(name)
        return ""


def _is_utf8(value: str) -> bool:
    try:
        value.encode()
    except UnicodeEncodeError:  # an invalid byte is held as a surrogate
        return False
    return True


def is_pattern(expression: str) -> bool:
    """Whether ``expression`` is a valid regular expression."""
    return compiled_pattern(expression) is not None


@lru_cache(maxsize=256)
def compiled_pattern(expression: str) -> Callable[[str], object] | None:
    """The function that matches a whole text; ``None`` if ``expression`` is invalid."""
    import re2  # only loaded if a permission has a regex

    if len(expression) > MAX_REGEX:
        return None
    share_gil()
    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = MAX_PATTERN_BYTES
    try:
        match: Callable[[str], object] = re2.compile(expression, options).fullmatch
    except re2.error, UnicodeEncodeError:
        return None
    return match


def _matches(expression: str, text: str) -> bool:
    """Whether the whole ``text`` matches, as in Envoy."""
    fullmatch = compiled_pattern(expression)
    if fullmatch is None or len(text) > MAX_SUBJECT:
        return False
    try:
        return fullmatch(text) is not None
    except UnicodeEncodeError:  # a lone surrogate
        return False

"""The route table and the router that matches paths to routes.

Paths match as in Go's ``ServeMux``: a route's path is exact, or ends in one ``{name}`` that takes
the rest of the path, slashes included and possibly empty. The longest route wins. One more segment
may follow the ``{name}``, as in ``{query}/execute``; such a route wins over the one without it.

Invariants
    I1  Routes with the same path have different methods and the same name for the rest.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import groupby
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    TypeAlias,
    TypedDict,
    Unpack,
    get_args,
)

import msgspec

from lictor.registry.acl.authorizer import Resource
from lictor.registry.errors import RegistryError

from .parameters import COMMON, OPTIONS, UNLISTED, Parameter
from .response_types import response_types
from .route_options import AUDIT_ALL, NO_QUIRKS, NO_READ_OPTIONS, Audit, ConsulQuirks, Reads

if TYPE_CHECKING:
    from .outcomes import Outcome
    from .pagination import Listing

Handler = Callable[[Any], "Outcome | Awaitable[Outcome]"]
"""Takes a ``Request``. That refers to its route, so this module cannot import it."""


Forward: TypeAlias = Literal["all", "reads", "none", "body"]

PUBLIC: Final = "public"
"""The ``acl`` of a route that needs no permission."""

_PERMISSIONS: Final = {f"{r}:{access}" for r in get_args(Resource) for access in ("read", "write")}


@dataclass(frozen=True, slots=True)
class Route:
    """One method and path, with its handler and options."""

    method: str
    path: str
    handler: Handler
    group: RouteTable
    returns: tuple[object, ...]
    """The types of a successful response, from the handler's return annotation."""
    errors: Mapping[int, object] = field(default_factory=dict)
    """By status, the types of the error responses that are not always plain text."""
    since: str = "1.8"
    """The Consul version that introduced it; ``lictor`` for a Lictor extension."""

    # -- authorization
    acl: str = ""
    """The required permissions, as ``resource:access`` and comma-separated; empty for none."""
    local_acl: bool = False
    """Whether the agent authorizes it locally; the handler can then use ``Request.authorizer``."""
    acl_optional: bool = False
    """Whether some bodies need no write rule: a transaction can read, a query can be unnamed."""
    in_primary: bool = False
    """Whether the primary datacenter may authorize a write, with its own policies."""
    gate: Callable[[Any], None] | None = None
    """A check of every request; its error precedes the handler's."""

    # -- the request
    query: tuple[str, ...] = ()
    """The query parameters that its handler reads; see :attr:`RouteTable.parameters`."""
    body: object = None
    """The type of its JSON body, or ``bytes`` for any content."""
    body_limit: str = "max_body_size"
    """The name of the setting that limits the body size."""
    streams_body: bool = False
    """Whether the handler reads the body as a stream, without a size limit."""
    namespaced: bool = True
    """Whether it rejects a namespace; some Consul 1.8 endpoints never check for one."""
    forward: Forward = "none"
    """Which requests ``?dc`` sends to another datacenter. With ``body``, its field does that."""

    # -- reads
    reads: Reads = NO_READ_OPTIONS
    listing: Listing | None = None
    """How its list is paginated and filtered; ``None`` if it returns no list."""
    endless: bool = False
    """Whether it streams until the client leaves, so that a half-close ends it."""

    # -- rate limits and the audit log
    rate_limited: bool = True
    """Off for agent-local endpoints, and for those needed to inspect and repair a cluster."""
    read_only: bool = False
    """Whether it counts as a read, and is not audited, although it is not a GET."""
    transaction: bool = False
    """Whether the verbs in its body make it a read or a write, and a denial is a 409."""
    audit: Audit = AUDIT_ALL

    # -- Consul's headers and errors
    quirks: ConsulQuirks = NO_QUIRKS
    reword: Callable[[RegistryError], RegistryError] | None = None
    """Replaces an error before it is sent."""

    needs_admission: bool = field(init=False)
    """Whether something precedes its handler even if a request has no options."""
    arguments: frozenset[str] = field(init=False)
    """The parameters in ``query`` that concern only its handler."""

    def __post_init__(self) -> None:
        needed = self.local_acl or self.streams_body or self.gate is not None
        object.__setattr__(self, "needs_admission", needed or self.reads.last_known)
        arguments = frozenset(self.query).difference(OPTIONS, UNLISTED, ["hash"])  # it blocks
        object.__setattr__(self, "arguments", arguments)

    @property
    def needs_token(self) -> bool:
        """Whether it refuses a token that does not exist."""
        return bool(self.acl) or self.path in {"/v1/acl/token/self", "/v1/lictor/acl/explain"}

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (self.handler.__doc__ or "").partition("\n")[0]

    @property
    def has_history(self) -> bool:
        """Whether it takes ``?at``."""
        return self.reads.history and self.method == "GET"

    @property
    def is_forwarded(self) -> bool:
        """Whether ``?dc`` sends it to another datacenter."""
        if self.forward == "reads":
            return self.reads.blocking or self.method == "GET"
        return self.forward == "all"


class Options(TypedDict, total=False):
    """The optional fields of :class:`Route`, as keyword arguments."""

    errors: Mapping[int, object]
    since: str
    local_acl: bool
    acl_optional: bool
    in_primary: bool
    gate: Callable[[Any], None]
    query: tuple[str, ...]
    body: object
    body_limit: str
    streams_body: bool
    namespaced: bool
    forward: Forward
    reads: Reads
    listing: Listing
    endless: bool
    rate_limited: bool
    read_only: bool
    transaction: bool
    audit: Audit
    quirks: ConsulQuirks
    reword: Callable[[RegistryError], RegistryError]


class RouteTable:
    """The routes of one API group. Use it as a decorator to add one."""

    def __init__(
        self,
        name: str = "other",
        parameters: Mapping[str, Parameter] | None = None,
        **defaults: Unpack[Options],
    ) -> None:
        """``defaults`` are the options of each route that does not give its own."""
        self.name = name
        """The group's name in metrics."""
        self.parameters = {**COMMON, **(parameters or {})}
        """The query parameters that its routes may name."""
        self.rows: list[Route] = []
        self._defaults = defaults

    def __call__[HandlerT: Handler](
        self, method: str, path: str, *, acl: str, **own: Unpack[Options]
    ) -> Callable[[HandlerT], HandlerT]:
        """Register the decorated handler for ``method`` and ``path``.

        Raises:
            ValueError: ``acl`` is neither permissions nor ``public``, or a parameter is unknown.
            TypeError: the handler's return annotation does not give the response type.
        """
        options = self._defaults | own
        if acl != PUBLIC and not _PERMISSIONS.issuperset(acl.split(",")):
            raise ValueError(f'{method} {path}: acl must be "resource:access" or "{PUBLIC}"')
        if unknown := set(options.get("query", ())).difference(self.parameters):
            raise ValueError(f"{method} {path}: its table does not describe {sorted(unknown)}")
        permissions = "" if acl == PUBLIC else acl

        def add(handler: HandlerT) -> HandlerT:
            returns = response_types(handler)
            self.rows.append(
                Route(method, path, handler, self, returns, acl=permissions, **options)
            )
            return handler

        return add


@dataclass(frozen=True, slots=True)
class Endpoint:
    """All methods of one path."""

    path: str
    """Without the ``{name}`` that ends it."""
    rest: str
    """The name of the rest of the path; empty when the path is exact."""
    suffix: str = ""
    """What follows the rest of the path, with its slash."""
    methods: dict[str, Route] = field(default_factory=dict)

    @property
    def allow(self) -> str:
        """The ``Allow`` header: the methods in route order, as Consul lists them."""
        return ",".join(["OPTIONS", *self.methods])


class Match(msgspec.Struct, frozen=True):
    """The result of routing: an endpoint and the rest of the path."""

    endpoint: Endpoint
    rest: str


class Router:
    """Finds the endpoint of a cleaned, decoded path."""

    def __init__(self, tables: Iterable[RouteTable]) -> None:
        self.rows = [row for table in tables for row in table.rows]
        self._exact: dict[str, Endpoint] = {}
        self._subtrees: dict[str, Endpoint] = {}
        self._suffixed: dict[str, dict[str, Endpoint]] = {}
        for row in self.rows:
            base, brace, name = row.path.partition("{")
            name, _, suffix = name.partition("}")
            if suffix:
                table, key = self._suffixed.setdefault(base, {}), suffix
            else:
                table, key = (self._subtrees if brace else self._exact), base
            endpoint = table.setdefault(key, Endpoint(base, name, suffix))
            assert row.method not in endpoint.methods, f"two rows for {row.method} {row.path}"
            endpoint.methods[row.method] = row
        self._longest_subtree = _longest_pattern(frozenset(self._subtrees))
        slashless = {path[:-1] for path in self._subtrees if path.endswith("/")}
        self.lacking_slash = frozenset(slashless.difference(self._exact))
        """The paths that have no exact route, but name a subtree once a slash is added."""

    def find(self, path: str) -> Match | None:
        """The most specific endpoint that matches ``path``."""
        if path in self._exact:
            return Match(self._exact[path], "")
        found = self._longest_subtree.match(path)
        if found is None:
            return None
        base = found[0]
        rest = path.removeprefix(base)
        if base in self._suffixed:
            for suffix, longer in self._suffixed[base].items():
                if path.endswith(suffix):
                    return Match(longer, rest.removesuffix(suffix))
        return Match(self._subtrees[base], rest)


@lru_cache(maxsize=4)  # the agents of one process, as in tests, have the same routes
def _longest_pattern(texts: frozenset[str]) -> re.Pattern[str]:
    return re.compile(_longest_of(texts))


def _longest_of(texts: Iterable[str]) -> str:
    """A pattern that matches the longest of ``texts``. As a trie, it tries few of them."""
    branches = [
        re.escape(first) + _longest_of([text[1:] for text in group]) if first else ""
        for first, group in groupby(sorted(texts, reverse=True), key=lambda text: text[:1])
    ]
    return branches[0] if len(branches) == 1 else f"(?:{'|'.join(branches) or '(?!)'})"

"""The route table and the router that matches paths to routes.

Paths match as in Go's ``ServeMux``: a route's path is exact, or ends in one ``{name}`` that takes
the rest of the path, slashes included and possibly empty. The longest route wins. One more segment
may follow the ``{name}``, as in ``{query}/execute``; such a route wins over the one without it.

Invariants
    I1  Routes with the same path have different methods and the same name for the rest.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar

import msgspec

if TYPE_CHECKING:
    from .outcomes import Outcome
    from .request import Request

Handler = Callable[["Request"], "Outcome | Awaitable[Outcome]"]
HandlerT = TypeVar("HandlerT", bound=Handler)


@dataclass(frozen=True, slots=True)
class Route:
    """One method and path, with its handler and options."""

    method: str
    path: str
    handler: Handler
    acl: str
    """The required permission, as ``resource:access``; empty for none."""
    blocking: bool
    """Whether it takes all read options, and the dispatcher blocks on ``?index``."""
    waits: bool
    """Whether it supports ``?index`` at all: if it is not ``blocking``, its handler waits."""
    cacheable: bool
    """Whether ``?cached`` is honored."""
    reads_options: bool
    """Whether read options are validated although they are unused, as in Consul."""
    namespaced: bool
    """Whether it rejects a namespace; some Consul 1.8 endpoints never check for one."""
    body_limit: str
    """The name of the setting that limits the body size."""
    streams_body: bool
    """Whether the handler reads the body as a stream, without a size limit."""
    local_acl: bool
    """Whether the agent authorizes it locally; the handler can then use ``Request.authorizer``."""
    group: RouteTable
    since: str
    """The Consul version that introduced it; ``lictor`` for a Lictor extension."""

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (self.handler.__doc__ or "").partition("\n")[0]


class RouteTable:
    """The routes of one API group. Use it as a decorator to add one."""

    def __init__(
        self,
        name: str = "other",
        *,
        shows_consistency: bool = False,
        index_on_failure: bool = False,
        checks_method: bool = False,
        gate: Callable[[Request], None] | None = None,
    ) -> None:
        self.name = name
        """The group's name in metrics."""
        self.rows: list[Route] = []
        self.shows_consistency = shows_consistency
        """Whether reads return ``X-Consul-Effective-Consistency``."""
        self.index_on_failure = index_on_failure
        """Whether a failed read still carries index headers, as Consul 1.8's do."""
        self.checks_method = checks_method
        """Whether Consul's handlers check the method themselves, which affects errors."""
        self.gate = gate
        """A check of every request in the group; its error precedes the handler's."""

    def __call__(
        self,
        method: str,
        path: str,
        *,
        acl: str = "",
        blocking: bool = False,
        waits: bool = False,
        cacheable: bool = False,
        reads_options: bool = False,
        namespaced: bool = True,
        body_limit: str = "max_body_size",
        streams_body: bool = False,
        local_acl: bool = False,
        since: str = "1.8",
    ) -> Callable[[HandlerT], HandlerT]:
        """Register the decorated handler for ``method`` and ``path``."""

        def add(handler: HandlerT) -> HandlerT:
            self.rows.append(
                Route(
                    method=method,
                    path=path,
                    handler=handler,
                    acl=acl,
                    blocking=blocking,
                    waits=waits or blocking,
                    cacheable=cacheable,
                    reads_options=reads_options,
                    namespaced=namespaced,
                    body_limit=body_limit,
                    streams_body=streams_body,
                    local_acl=local_acl,
                    group=self,
                    since=since,
                )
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
                place, key = self._suffixed.setdefault(base, {}), suffix
            else:
                place, key = (self._subtrees if brace else self._exact), base
            endpoint = place.setdefault(key, Endpoint(base, name, suffix))
            assert row.method not in endpoint.methods, f"two rows for {row.method} {row.path}"
            endpoint.methods[row.method] = row
        longest_first = sorted(self._subtrees, key=len, reverse=True)
        self._longest_subtree = re.compile("|".join(map(re.escape, longest_first)) or "(?!)")
        slashless = {path[:-1] for path in self._subtrees if path.endswith("/")}
        self.lacks_slash = slashless.difference(self._exact).__contains__
        """Whether a path has no exact route, but names a subtree once a slash is added."""

    def find(self, path: str) -> Match | None:
        """The most specific endpoint that matches ``path``."""
        endpoint = self._exact.get(path)
        if endpoint is not None:
            return Match(endpoint, "")
        found = self._longest_subtree.match(path)
        if found is None:
            return None
        base, rest = found[0], path[found.end() :]
        if base in self._suffixed:
            for suffix, longer in self._suffixed[base].items():
                if path.endswith(suffix):
                    return Match(longer, rest.removesuffix(suffix))
        return Match(self._subtrees[base], rest)

"""Drains a TCP service's filter chains if a denied caller keeps a connection open.

:mod:`.resources.revocation` closes a connection only when its caller sends. The access logs tell
which are still open, and Envoy's only way to close those is to replace their whole filter chain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

import structlog

from .resource import JSON, LISTENER, Built, Definition, Part
from .resources import revocation
from .resources.authorization import Destination

log = structlog.get_logger("xds")

GRACE: Final = 3.0
"""Seconds for a denied caller to send or hang up, and for the log entry of that to arrive."""
MARKED: Final = 0.5
"""Seconds for which a chain is replaced. It then returns to what a restarted agent would build."""
MAX_CONNECTIONS: Final = 10_000


class SilentCallers:
    """The open inbound TCP connections of one proxy, and the drains that they have caused."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, str], str] = {}
        """The caller, by service and remote address."""
        self._denied_since: dict[tuple[str, str], float] = {}
        self._tables: dict[str, revocation.Table] = {}
        self._marked: set[str] = set()
        self._marked_at = 0.0

    def opened(self, service: str, address: str, caller: str) -> None:
        """Note a connection; the oldest is forgotten if there are too many."""
        self._open[service, address] = caller
        if len(self._open) > MAX_CONNECTIONS:
            del self._open[next(iter(self._open))]

    def closed(self, service: str, address: str) -> None:
        """Note the end of a connection."""
        self._open.pop((service, address), None)

    def next_check(self, latest: float) -> float:
        """When :meth:`check` is due, if that is before ``latest``."""
        return min(self._marked_at + MARKED, latest) if self._marked else latest

    def check(self, *, now: float) -> bool:
        """Whether the result of :meth:`applied` has changed."""
        if self._marked:
            if now >= self._marked_at + MARKED:
                self._marked = set()
            return not self._marked
        self._denied_since = {
            key: self._denied_since.get(key, now)
            for key, caller in self._open.items()
            if (table := self._tables.get(key[0])) and table.closes(caller)
        }
        due = {key[0] for key, since in self._denied_since.items() if now - since >= GRACE}
        if due:
            log.warning("draining to close a denied caller's connection", services=sorted(due))
            self._marked, self._marked_at = due, now
            self._open = {key: caller for key, caller in self._open.items() if key[0] not in due}
        return bool(due)

    def applied(self, parts: Iterable[Part]) -> Iterator[Part]:
        """``parts``, with a mark on the filter chains of each drained service."""
        drains = {Destination(each, "tcp").resource("connections") for each in self._marked}
        for part in parts:
            if part.build is revocation.runtime:
                tables = (each for each in part.arguments if isinstance(each, revocation.Table))
                self._tables = {each.service: each for each in tables}
            marks = drains and not part.transition
            yield Part(part.key, _marked, (part, drains)) if marks else part


def _marked(part: Part, drains: set[str]) -> Built:
    def mark(chain: JSON) -> JSON:
        found = any(each.get("name") in drains for each in chain.get("filters") or ())
        metadata = {"filter_metadata": {"lictor": {"drained": True}}}
        return chain | {"metadata": metadata} if found else chain

    for built in part.build(*part.arguments):
        if isinstance(built, Definition) and built.type_url == LISTENER:
            chains = [mark(each) for each in built.config.get("filter_chains") or ()]
            yield replace(
                built, config=built.config | {"filter_chains": chains} if chains else built.config
            )
        else:
            yield built

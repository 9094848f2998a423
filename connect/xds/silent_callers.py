"""Drains a TCP service's filter chains if a denied caller keeps a connection open. Sans-IO.

:mod:`.resources.revocation` closes a connection only when its caller sends. The access logs tell
which are still open, and Envoy's only way to close those is to replace their whole filter chain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from .resource import JSON, LISTENER, Built, Definition, Part
from .resources import revocation
from .resources.authorization import Destination

GRACE: Final = 3.0
"""Seconds for a denied caller to send or hang up, and for the log entry of that to arrive."""
MAX_CONNECTIONS: Final = 10_000


class SilentCallers:
    """The open inbound TCP connections of one proxy, and the drains that they have caused."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, str], str] = {}
        """The caller, by service and remote address."""
        self._denied_since: dict[tuple[str, str], float] = {}
        self._tables: dict[str, revocation.Table] = {}
        self._drains: dict[str, int] = {}

    def opened(self, service: str, address: str, caller: str) -> None:
        """Note a connection; the oldest is forgotten if there are too many."""
        self._open[service, address] = caller
        if len(self._open) > MAX_CONNECTIONS:
            del self._open[next(iter(self._open))]

    def closed(self, service: str, address: str) -> None:
        """Note the end of a connection."""
        self._open.pop((service, address), None)

    def check(self, *, now: float) -> bool:
        """Whether a service must be drained, which the next :meth:`applied` does."""
        self._denied_since = {
            key: self._denied_since.get(key, now)
            for key, caller in self._open.items()
            if (table := self._tables.get(key[0])) and table.closes(caller)
        }
        due = {key[0] for key, since in self._denied_since.items() if now - since >= GRACE}
        for service in due:
            self._drains[service] = self._drains.get(service, 0) + 1
        if due:
            self._open = {key: caller for key, caller in self._open.items() if key[0] not in due}
        return bool(due)

    def applied(self, parts: Iterable[Part]) -> Iterator[Part]:
        """``parts``, with a new mark on the filter chains of each drained service."""
        drains = {
            Destination(service, "tcp").resource("connections"): count
            for service, count in self._drains.items()
        }
        for part in parts:
            if part.build is revocation.runtime:
                tables = (each for each in part.arguments if isinstance(each, revocation.Table))
                self._tables = {each.service: each for each in tables}
            marks = drains and not part.transition
            yield Part(part.key, _marked, (part, drains)) if marks else part


def _marked(part: Part, drains: dict[str, int]) -> Built:
    def mark(chain: JSON) -> JSON:
        count = sum(drains.get(each.get("name"), 0) for each in chain.get("filters") or ())
        metadata = {"filter_metadata": {"lictor": {"drains": count}}}
        return chain | {"metadata": metadata} if count else chain

    for built in part.build(*part.arguments):
        if isinstance(built, Definition) and built.type_url == LISTENER:
            chains = [mark(each) for each in built.config.get("filter_chains") or ()]
            yield replace(
                built, config=built.config | {"filter_chains": chains} if chains else built.config
            )
        else:
            yield built

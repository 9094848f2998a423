"""Follows the open connections and HTTP streams of callers that intentions deny. Sans-IO.

:mod:`..resources.revocation` closes a connection when its caller sends. For an HTTP service it must
first learn which denied callers have a stream, so Envoy lists its streams after each change of the
denied. If a denied caller stays silent, Envoy's parent closes its socket. Where that does not
happen, Envoy's only way to close is to replace the filter chain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from math import inf
from typing import Final, cast

import structlog

from lictor.connect.xds.resource import JSON, LISTENER, Built, Definition, Part
from lictor.connect.xds.resources import revocation

log = structlog.get_logger("xds")

GRACE: Final = 4.0
"""Seconds for a denied caller's connection to be closed, and for its log entry to arrive."""
MARKED: Final = 0.5
"""Seconds for which a chain is replaced. It then returns to what a restarted agent would build."""
PROBE_TIME: Final = 5.0
"""Seconds for which Envoy lists its open connections and HTTP streams."""
PROBE_INTERVAL: Final = 0.25
MAX_CONNECTIONS: Final = 10_000


class DeniedCallers:
    """The open inbound connections and streams of one proxy, and the drains that they cause."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, str], str] = {}
        """The caller, by service and connection. Of HTTP streams, only those of denied callers."""
        self._denied_since: dict[tuple[str, str], float] = {}
        """Infinite once the connection's filter chain has been drained."""
        self._tables: dict[str, revocation.Table] = {}
        self._streaming: frozenset[tuple[str, str]] = frozenset()
        self._peers: frozenset[str] = frozenset()
        self._probe_until: float | None = None
        self._marked: set[str] = set()
        self._marked_at = 0.0

    @property
    def follows_streams(self) -> bool:
        """Whether log entries of HTTP requests can matter."""
        return self._probe_until is not None or bool(self._streaming)

    @property
    def tables(self) -> Iterable[revocation.Table]:
        """One for each service that the proxy serves."""
        return self._tables.values()

    def opened(self, service: str, connection: str, caller: str) -> None:
        """Note a connection or a stream; the oldest is forgotten if there are too many."""
        table = self._tables.get(service)
        if table is not None and table.is_http and not table.closes(caller):
            return
        self._open[service, connection] = caller
        if len(self._open) > MAX_CONNECTIONS:
            del self._open[next(iter(self._open))]

    def closed(self, service: str, connection: str) -> None:
        """Note the end of a connection or a stream."""
        self._open.pop((service, connection), None)

    def next_check(self, *, now: float, latest: float) -> float:
        """When :meth:`check` is due, if that is before ``latest``."""
        is_busy = self._marked or self._peers or self._probe_until is not None
        return min(now + PROBE_INTERVAL, latest) if is_busy else latest

    def follow(self, parts: Iterable[Part], *, now: float) -> None:
        """Take the intentions from the proxy's newest ``parts``."""
        before = self._tables
        for part in parts:
            if part.build is revocation.runtime:
                tables = cast("tuple[revocation.Table, ...]", part.arguments[0])
                self._tables = {each.service: each for each in tables}
        if before and (relinked := before.keys() ^ self._tables.keys()):
            # the end of a connection goes unnoticed while its service is not linked
            self._open = {key: each for key, each in self._open.items() if key[0] not in relinked}
        for name, table in self._tables.items():
            # a deny may have been written while Envoy had no stream
            unknown = revocation.Table(name, others_stay=True, exceptions=frozenset())
            if table.closes_more_than(before.get(name, unknown)):
                self._probe_until = now + PROBE_TIME

    def check(self, *, now: float) -> bool:
        """Whether the result of :meth:`applied` has changed."""
        before = (self._streaming, self._peers, self._probe_until, self._marked)
        self._denied_since = {
            key: self._denied_since.get(key, now)
            for key, caller in self._open.items()
            if (table := self._tables.get(key[0])) and table.closes(caller)
        }
        http = {name for name, table in self._tables.items() if table.is_http}
        for key in [key for key in self._open.keys() - self._denied_since if key[0] in http]:
            del self._open[key]  # allowed again
        self._streaming = frozenset(
            (key[0], caller) for key, caller in self._open.items() if key[0] in http
        )
        if self._probe_until is not None and now >= self._probe_until:
            self._probe_until = None
        if not self._marked:
            self._drain(now)
        elif now >= self._marked_at + MARKED:
            self._marked = set()
        self._peers = frozenset(
            key[1].partition("/")[0] for key, since in self._denied_since.items() if since < inf
        )
        return (self._streaming, self._peers, self._probe_until, self._marked) != before

    def _drain(self, now: float) -> None:
        due = {key[0] for key, since in self._denied_since.items() if now - since >= GRACE}
        if due:
            log.warning("draining to close a denied caller's connection", services=sorted(due))
            self._marked, self._marked_at = due, now
            self._denied_since |= {key: inf for key in self._denied_since if key[0] in due}

    def applied(self, parts: Iterable[Part]) -> Iterator[Part]:
        """``parts``, with the streaming callers, and a mark on the chains of drained services."""
        drains = set(map(revocation.filter_name, self._marked))
        for part in parts:
            if part.build is revocation.runtime:
                state = (self._streaming, self._probe_until is not None, self._peers)
                yield Part(part.key, part.build, (*part.arguments, *state))
            elif drains and not part.transition:
                yield Part(part.key, _marked, (part, drains))
            else:
                yield part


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

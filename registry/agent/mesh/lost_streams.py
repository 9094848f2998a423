"""Follows the Envoys that may still run, but have lost their stream.

Once its lease has expired, such an Envoy refuses every caller. Its port stays open, so its own
check passes. The agent therefore counts the lease too, and then gives the proxy a failing check.
The ends of the leases are stored, because an Envoy may not reconnect after a restart of the agent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

import structlog

from lictor.connect.traffic.telemetry import StreamStatus
from lictor.registry.agent.local_state import LocalState
from lictor.registry.model.records import CRITICAL
from lictor.runtime.interfaces import Clock

from .proxy_listeners import ProxyListeners

log = structlog.get_logger("agent")

CHECK_PREFIX: Final = "_proxy_lease:"
INTERVAL: Final = 1.0
REPORT_AFTER: Final = 30.0
"""Seconds within which an Envoy reconnects, or the check of a stopped one fails."""
LOG_INTERVAL: Final = 20.0
SAVE_INTERVAL: Final = 60.0
"""Seconds between two writes while leases are only renewed."""
MAX_NAMED: Final = 4
EXPIRED: Final = "Envoy has had no xDS stream for too long, and refuses all callers"


@dataclass(slots=True)
class _Lost:
    status: StreamStatus | None
    """``None`` if the agent has restarted since."""
    since: float
    expires: float


class LostStreams:
    """Forgets a proxy once it is back, is deregistered, or no longer listens."""

    def __init__(
        self,
        local: LocalState,
        listeners: ProxyListeners,
        clock: Clock,
        save: Callable[[dict[str, int]], None],
    ) -> None:
        """``save`` stores when each lease ends, in Unix seconds."""
        self._local = local
        self._listeners = listeners
        self._clock = clock
        self._lost: dict[str, _Lost] = {}
        self._logged_at = -inf
        self._connected: dict[str, float] = {}
        """The length of the lease of each Envoy that has a stream."""
        self._save = save
        self._saved: set[str] = set()
        self._saved_at = -inf
        listeners.on_claim = self.forget  # a built-in proxy may have replaced an Envoy

    @property
    def has_leases(self) -> bool:
        """Whether any lease is stored."""
        return bool(self._saved)

    def restore(self, ends: Mapping[str, int]) -> None:
        """Take what was saved. Each Envoy gets time to reconnect, even if its lease has ended."""
        now, wall = self._clock.now(), self._clock.wall()
        self._saved = set(ends)
        for proxy_id, end in ends.items():
            self._lost[proxy_id] = _Lost(None, now, now + max(end - wall, REPORT_AFTER))

    def connected(self, proxy_id: str, *, lease: float) -> None:
        """An Envoy has a stream. It would serve for ``lease`` seconds without one."""
        self.forget(proxy_id)
        self._connected[proxy_id] = lease

    def lost(self, status: StreamStatus, *, expires: float) -> None:
        """The last stream of a proxy has ended. It refuses callers from the time ``expires``."""
        self._connected.pop(status.proxy_id, None)
        self._lost[status.proxy_id] = _Lost(status, self._clock.now(), expires)

    def renewed(self, proxy_id: str, seconds: float) -> None:
        """A lease was renewed without a stream, since no server could check the token."""
        if (lost := self._lost.get(proxy_id)) is not None:
            lost.since = self._clock.now()
            lost.expires = max(lost.expires, lost.since + seconds)

    def forget(self, proxy_id: str) -> None:
        """The proxy has a stream again, or no Envoy runs for it."""
        self._lost.pop(proxy_id, None)
        self._set_problem(proxy_id, "")

    def statuses(self) -> Iterator[StreamStatus]:
        """The last streams of the proxies that should have reconnected by now."""
        return (status for each in self._overdue() if (status := self._lost[each].status))

    async def run(self) -> None:
        """Keep the checks current until cancelled. Those from before a restart stay."""
        for check_id, check in self._local.checks.items():
            if check.rules is None and check_id.startswith(CHECK_PREFIX):
                self._lost[check.record.service_id] = _Lost(None, -inf, -inf)
        while True:
            await self._clock.sleep(INTERVAL)
            self._step(self._clock.now())

    def _step(self, now: float) -> None:
        for proxy_id, lost in list(self._lost.items()):
            if self._has_stopped(proxy_id):
                self.forget(proxy_id)
            else:
                self._set_problem(proxy_id, EXPIRED if now >= lost.expires else "")
        self._save_if_due(now)
        # the line repeats, and so reaches `lictor doctor` as a condition
        if now >= self._logged_at + LOG_INTERVAL and (names := self._overdue()):
            self._logged_at, more = now, len(names) - MAX_NAMED
            log.warning(
                "proxy has lost its xDS stream",
                service=", ".join(names[:MAX_NAMED]) + (f" and {more} more" if more > 0 else ""),
                fix="restore Envoy's path to the gRPC port, such as Nomad's client",
            )

    def _save_if_due(self, now: float) -> None:
        left = self._connected | {id_: max(it.expires - now, 0) for id_, it in self._lost.items()}
        wall = self._clock.wall()
        ends = {id_: int(wall + seconds) for id_, seconds in left.items() if seconds < inf}
        if ends.keys() != self._saved or (ends and now >= self._saved_at + SAVE_INTERVAL):
            self._saved, self._saved_at = set(ends), now
            self._save(ends)

    def _overdue(self) -> list[str]:
        now, lost = self._clock.now(), self._lost.items()
        return sorted(name for name, it in lost if now >= min(it.since + REPORT_AFTER, it.expires))

    def _has_stopped(self, proxy_id: str) -> bool:
        """Whether it is gone or its port is closed. A new Envoy listens only with a stream."""
        return proxy_id not in self._local.services or any(
            each.has_run and (each.record.type, each.record.status) == ("tcp", CRITICAL)
            for each in self._local.checks_of(proxy_id)
        )

    def _set_problem(self, proxy_id: str, problem: str) -> None:
        check_id, proxy = CHECK_PREFIX + proxy_id, self._local.services.get(proxy_id)
        if proxy is not None and (problem or check_id in self._local.checks):
            self._listeners.set_check(check_id, proxy, problem, None)

"""Logs the local proxies whose token is refused. They cannot report that themselves.

The line repeats while a proxy keeps trying, and so reaches ``lictor doctor`` as a condition.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final

import structlog

from lictor.connect.traffic.telemetry import REPORT_INTERVAL
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

TRUSTED_FOR: Final = 3 * REPORT_INTERVAL
"""Seconds after an accepted report in which a refusal must be of some other caller."""
REMEMBERED_FOR: Final = 45.0
"""Seconds. Envoy tries again within 30."""
LOG_INTERVAL: Final = 8.0
MAX_NAMED: Final = 4


class ProxyRefusals:
    """Anybody can claim a proxy's ID, so a refusal counts only while that proxy does not report."""

    def __init__(self, clock: Clock, is_proxy: Callable[[str], bool]) -> None:
        """``is_proxy`` says whether a proxy with that ID is registered with this agent."""
        self._clock = clock
        self._is_proxy = is_proxy
        self._accepted: OrderedDict[str, float] = OrderedDict()
        """When each proxy last reported, the earliest first."""
        self._refused: dict[str, float] = {}
        self._logged_at = -inf

    def accepted(self, proxy_id: str) -> None:
        """The servers have accepted a report of this proxy."""
        now, accepted = self._clock.now(), self._accepted
        while accepted and now >= next(iter(accepted.values())) + TRUSTED_FOR:
            accepted.popitem(last=False)
        if self._is_proxy(proxy_id):
            accepted[proxy_id] = now
            accepted.move_to_end(proxy_id)
        self._refused.pop(proxy_id, None)

    def refused(self, proxy_id: str, reason: str) -> None:
        """The token of a caller with this proxy ID is unknown, or lacks ``service:write``."""
        now, accepted_at = self._clock.now(), self._accepted.get(proxy_id)
        is_reporting = accepted_at is not None and now < accepted_at + TRUSTED_FOR
        if is_reporting or not self._is_proxy(proxy_id):
            return
        self._refused[proxy_id] = now
        if now < self._logged_at + LOG_INTERVAL:
            return
        self._logged_at = now
        self._refused = {it: at for it, at in self._refused.items() if now < at + REMEMBERED_FOR}
        names, more = sorted(self._refused)[:MAX_NAMED], len(self._refused) - MAX_NAMED
        log.error(
            "proxy token refused",
            service=", ".join(names) + (f" and {more} more" if more > 0 else ""),
            error=reason,
            fix="give the proxy a token that has service:write",
        )

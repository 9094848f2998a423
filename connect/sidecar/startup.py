"""Decides when a proxy process has started, for its service manager."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from lictor.connect.proxy.worker.listeners import PUBLIC
from lictor.runtime.interfaces import Clock

POLL_INTERVAL: Final = 0.1
PARTIAL_AFTER: Final = 15.0
"""Seconds after which a process that serves only in part counts as started. Otherwise systemd would
restart it again and again for one bad upstream or service, and interrupt the others."""

Statuses: TypeAlias = Callable[[], Sequence[Mapping[str, Any]] | None]
"""Gives the body of ``/ready`` for each proxy; ``None`` until the proxies are known."""


async def wait_until_started(clock: Clock, statuses: Statuses) -> None:
    """Return when all proxies are ready, or one has served for :data:`PARTIAL_AFTER`."""
    idle_at = clock.now()
    while clock.now() < idle_at + PARTIAL_AFTER:
        await clock.sleep(POLL_INTERVAL)
        found = statuses()
        if found is not None and all(each["Ready"] for each in found):
            return
        if not any(map(_serves, found or ())):
            idle_at = clock.now()


def _serves(status: Mapping[str, Any]) -> bool:
    workers = status.get("Workers", {}).values()
    listens = any(each["Listening"] and PUBLIC not in each["Failing"] for each in workers)
    return listens and not (status["Closed"] or status["CredentialError"])

"""Reconnects a client agent whose gossip pool has declared every server failed.

Serf tries one random failed member every 30 s, which is too rare when no request can be served.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from typing import Final

import structlog

from lictor.registry.config import Listen
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.server_tags import server_info
from lictor.runtime.interfaces import Runtime

log = structlog.get_logger("cluster")

MIN_INTERVAL: Final = 1.0
"""Mean seconds between two attempts in a small cluster."""

TARGET_RATE: Final = 16.0
"""Attempts per second over all agents: each one exchanges the whole member list."""


async def reconnect_to_servers(pool: Pool, live: Callable[[], Sized], runtime: Runtime) -> None:
    """Join one failed server after another while there is no ``live`` one, until cancelled."""
    attempts = runtime.rng.getrandbits(16)
    while True:
        interval = max(MIN_INTERVAL, pool.size / TARGET_RATE)
        await runtime.clock.sleep(interval * runtime.rng.uniform(0.5, 1.5))
        if live():
            continue
        failed = [
            Listen(each.address, each.port).text
            for each in pool.members()
            if each.status is MemberStatus.FAILED
            and server_info(each.name, each.address, each.tags)
        ]
        if failed:
            attempts += 1
            try:
                await pool.join([failed[attempts % len(failed)]], ignore_old=False)
            except MembershipError as error:
                log.debug("server not rejoined", error=str(error))

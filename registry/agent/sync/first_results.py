"""The first results of the checks after a start of the agent.

Checks start out critical. Syncing that would take healthy instances out of discovery, although they
have kept serving while the agent restarted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Set
from typing import Final

from lictor.registry.agent.checks.kinds import RUN
from lictor.registry.agent.checks.runner import Runner
from lictor.registry.agent.local_state import LocalState
from lictor.runtime.interfaces import Clock

from .anti_entropy import AntiEntropy

SYNC_DELAY: Final = 3.0
"""Seconds that the first sync waits for the results."""
PROBE_TIMEOUT: Final = 30.0
"""Seconds for which a slower probe keeps its earlier status in the catalog."""
MAX_HEARTBEAT_TTL: Final = 30.0
"""Seconds. A check with a longer TTL is unlikely to be renewed before the first sync."""
POLL_INTERVAL: Final = 0.1


class FirstResults:
    """Runs the checks that proxies depend on, and keeps their initial status out of the catalog."""

    def __init__(
        self,
        local: LocalState,
        runner: Runner,
        sync: AntiEntropy,
        clock: Clock,
        *,
        all_checks: bool,
    ) -> None:
        """With ``all_checks``, it also runs those that no proxy depends on."""
        self._local = local
        self._runner = runner
        self._sync = sync
        self._clock = clock
        self._kinds = _mesh_checks(local)
        if all_checks:
            self._kinds = {id_: each.record.type for id_, each in local.checks.items()}
        self._probed = asyncio.Event()

    async def probe(self) -> None:
        """Run each check once. Have it and its aliases synced as soon as it has a result."""
        local, clock = self._local, self._clock
        local.first_probes = {id_ for id_, kind in self._kinds.items() if kind in RUN}
        withheld = set(filter(local.awaits_first_probe, local.checks))
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_probes())
            while withheld:
                await clock.wait(self._probed, until=clock.now() + POLL_INTERVAL)
                for check_id in sorted(it for it in withheld if not local.awaits_first_probe(it)):
                    withheld.remove(check_id)
                    self._sync.updated(check_id)
                    self._sync.request()

    async def _run_probes(self) -> None:
        try:
            await self._runner.run_now(self._kinds, timeout=PROBE_TIMEOUT)
        finally:
            self._local.first_probes = set()
            self._probed.set()

    async def wait(self, was_serving: Set[str]) -> None:
        """Wait briefly for the probes, and for heartbeats of the TTL checks in ``was_serving``."""
        clock, until = self._clock, self._clock.now() + SYNC_DELAY
        if not RUN.keys().isdisjoint(self._kinds.values()):
            await clock.wait(self._probed, until=until)
        alive = was_serving & self._kinds.keys()
        while clock.now() < until and any(self._awaits_heartbeat(it, until) for it in alive):
            await clock.sleep(POLL_INTERVAL)

    def _awaits_heartbeat(self, check_id: str, until: float) -> bool:
        """Whether a restored short TTL has run out, or will by ``until``."""
        check = self._local.checks.get(check_id)
        if check is None or not check.record.service_id or not 0 < check.ttl <= MAX_HEARTBEAT_TTL:
            return False
        return not check.has_run or check.ttl_at is None or check.ttl_at <= until


def _mesh_checks(local: LocalState) -> dict[str, str]:
    """The type of each check of the proxies, of their services and of their node, by ID."""
    proxies = [each.record for each in local.services.values() if each.record.kind]
    meshed = {name for one in proxies for name in (one.id, one.proxy.destination_service_id, "")}
    checks = (each.record for each in local.checks.values())
    return {each.check_id: each.type for each in checks if each.service_id in meshed}

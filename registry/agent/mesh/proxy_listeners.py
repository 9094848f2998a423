"""Stores the owners of the proxies' addresses, and fails a service that lacks one of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from lictor.connect.listener_claims import ListenerClaim
from lictor.registry.agent.definitions import health_check
from lictor.registry.agent.effects import Effects
from lictor.registry.agent.local_state import LocalService, LocalState
from lictor.registry.agent.persistence import Persistence
from lictor.registry.model.definitions import CheckRules
from lictor.runtime.interfaces import Clock

from .listener_owners import OwnedListeners, decide

CHECK_TYPE: Final = "listeners"
SWEEP_INTERVAL: Final = 30.0
"""Seconds. What was not in use for a whole interval is removed."""
MAX_OUTPUT: Final = 1024


class ProxyListeners:
    """Applies the rulings of :func:`~.listener_owners.decide`."""

    def __init__(
        self, local: LocalState, effects: Effects, files: Persistence | None, clock: Clock
    ) -> None:
        self._local = local
        self._effects = effects
        self._files = files
        self._clock = clock
        self._owned: dict[str, OwnedListeners] = {}
        self._claimants: set[str] = set()
        self._confirmed_checks: set[str] = set()
        """Since the last sweep, like the claimants."""
        self._is_used = asyncio.Event()
        self.on_claim: Callable[[str], None] = lambda _: None
        """Gets the ID of each claimant. Only the built-in proxy makes claims."""

    def restore(self, owned: Iterable[OwnedListeners]) -> None:
        """Take the records from the data directory."""
        self._owned = {each.proxy_id: each for each in owned}

    async def claim(self, claim: ListenerClaim, *, token: str) -> list[str]:
        """For each listener of a registered proxy, its other owner; empty if it is granted."""
        services = self._local.services
        ruling = decide(claim, self._owned, services)
        self.on_claim(claim.proxy_id)
        self._claimants.add(claim.proxy_id)
        self._is_used.set()
        for each in ruling.changed:
            self._owned[each.proxy_id] = each
            self._save(each.proxy_id)
        proxy, problem = services[claim.proxy_id], "; ".join(ruling.problems)[:MAX_OUTPUT]
        self.set_check(f"_proxy_listeners:{claim.proxy_id}", proxy, problem, token)
        service = services.get(proxy.record.proxy.destination_service_id)
        if service is not None and service.record.name == claim.service:
            self.set_check(f"_service_listeners:{claim.proxy_id}", service, problem, token)
        if ruling.changed:  # a full disk must not keep a proxy from starting; the write is retried
            await self._effects.flush_or_log()
        return ruling.owners

    async def run_sweeps(self) -> None:
        """Remove the records of deregistered proxies and the checks of stopped ones."""
        local = self._local
        while True:
            if not (self._owned or self._check_ids()):
                self._is_used.clear()
                await self._is_used.wait()
            self._claimants, self._confirmed_checks = set(), set()
            await self._clock.sleep(SWEEP_INTERVAL)
            for proxy_id in sorted(self._owned.keys() - local.services.keys() - self._claimants):
                del self._owned[proxy_id]
                self._save(proxy_id)
            now = self._clock.now()
            for check_id in sorted(self._check_ids() - self._confirmed_checks):
                self._effects.apply(local.remove_check(check_id, now=now), now=now)
            await self._effects.flush_or_log()

    def _check_ids(self) -> set[str]:
        return {id_ for id_, each in self._local.checks.items() if each.record.type == CHECK_TYPE}

    def _save(self, proxy_id: str) -> None:
        if self._files is not None:
            self._files.save_listeners(proxy_id, self._owned.get(proxy_id))

    def set_check(
        self, check_id: str, service: LocalService, problem: str, token: str | None
    ) -> None:
        """Give ``service`` a critical check for ``problem``, or none if that is empty.

        The check is removed unless this is repeated within each :data:`SWEEP_INTERVAL`.
        """
        local, now = self._local, self._clock.now()
        self._confirmed_checks.add(check_id)
        self._is_used.set()
        known = local.checks.get(check_id)
        if problem == (known.record.notes if known and known.record.type == CHECK_TYPE else ""):
            return
        self._effects.authorized(service.record.id, token)
        self._effects.apply(local.remove_check(check_id, now=now), now=now)
        if problem:
            rules = CheckRules(name="Proxy listeners", notes=problem)
            check = health_check(
                check_id, rules, CHECK_TYPE, node=local.node, service=service.record
            )
            check = replace(check, output=problem)
            events = local.add_check(check, None, now=now, token=service.token, source="local")
            self._effects.apply(events, now=now)

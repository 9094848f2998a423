"""Runs the checks of a dry run of config entries, each within a time limit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.connect.intentions.plan import Plan
from lictor.registry.backend.interface import Backend
from lictor.registry.errors import RegistryError, TooLarge
from lictor.registry.http.api.intentions.plan import MAX_DRAFT, no_intentions, plan_of
from lictor.registry.http.api.intentions.usage import since_of
from lictor.registry.http.routing.request import LARGE_BODY, Request
from lictor.registry.model.apply import NewDeadEnd
from lictor.registry.model.questions.mesh import ListIntentions
from lictor.registry.model.records import ServiceIntentions
from lictor.registry.review.dead_ends import ROUTING_KINDS, check_routing
from lictor.registry.review.draft import PROXY_DEFAULTS, SERVICE_DEFAULTS, Changes, Draft
from lictor.registry.review.entries import check_entries
from lictor.registry.review.facts import FactReader
from lictor.registry.review.intentions import check_enforcement, may_deny, remarks_on_calls
from lictor.registry.review.protocols import check_protocols
from lictor.registry.rpc.timeouts import within
from lictor.remarks import Remark

RECENT: Final = 3600
"""Seconds of traffic that a change of intentions is checked against, without ``?since``."""
URGENT_TIMEOUT: Final = 3.0
"""Seconds for the checks of one destination's intentions: a deny must not wait for them."""
TIMEOUT: Final = 30.0
"""Seconds for the checks of any other draft."""


class Review:
    """The checks of ``changes``, which the servers of the ``primary`` datacenter would accept."""

    def __init__(self, request: Request, primary: Backend, changes: Changes) -> None:
        self._request = request
        self._draft = Draft(changes, request.authorizer, request.config.datacenter)
        is_large = len(request.body) > LARGE_BODY  # the checks of one entry report no work
        self._compute: Callable[[Any], Coroutine[object, None, Any]] = (
            request.offload if is_large else request.context.workers.run
        )
        self._reader = FactReader(request.server, primary, self._compute)
        is_preview = "since" in request.query
        is_urgent = len(changes) == 1 and self._draft.has(INTENTIONS) and not is_preview
        self._timeout = URGENT_TIMEOUT if is_urgent else TIMEOUT
        now = int(request.context.runtime.clock.wall())
        self._since = since_of(request) if is_preview else now - RECENT
        self.dead_ends: list[NewDeadEnd] = []
        self.traffic: Plan | None = None

    async def remarks(self) -> list[Remark]:
        """Run the checks, which also set :attr:`dead_ends` and :attr:`traffic`."""
        draft, run = self._draft, self._reader.run
        checks = {}
        if draft.has(*ROUTING_KINDS):
            checks["for dead ends"] = self._check_routing()
        if draft.has(SERVICE_DEFAULTS, PROXY_DEFAULTS):
            checks["against the protocols of the traffic"] = run(partial(check_protocols, draft))
        envoy_warnings = self._request.context.envoy_warnings
        checks["against other entries"] = run(partial(check_entries, draft, envoy_warnings))
        if draft.has(INTENTIONS):
            checks["against live traffic"] = self._check_calls()
            checks["against the proxies"] = run(partial(check_enforcement, draft))
        found = await asyncio.gather(*(self._limited(*each) for each in checks.items()))
        return list(dict.fromkeys(remark for remarks in found for remark in remarks))

    async def _limited(
        self, what: str, check: Coroutine[object, None, list[Remark]]
    ) -> list[Remark]:
        clock, late = self._request.context.runtime.clock, f"it took over {self._timeout:g}s"
        try:
            return await within(clock, self._timeout, check, late=late)
        except RegistryError as error:
            return [Remark(level="warning", text=f"the change was not checked {what}: {error}")]

    async def _check_routing(self) -> list[Remark]:
        remarks, self.dead_ends = await self._reader.run(partial(check_routing, self._draft))
        return remarks

    async def _check_calls(self) -> list[Remark]:
        request = self._request
        drafted = {
            name: entry if isinstance(entry, ServiceIntentions) else no_intentions(name)
            for (kind, name), entry in self._draft.changes.items()
            if kind == INTENTIONS
        }
        if len(drafted) > MAX_DRAFT:
            raise TooLarge(f"it has more than {MAX_DRAFT} destinations")
        for entry in drafted.values():
            request.require("intentions", entry.name, "read")
        stored = await request.server.read(ListIntentions())
        plan = await plan_of(request, stored, drafted, since=self._since)
        remarks: list[Remark] = await self._compute(
            lambda: remarks_on_calls(plan, may_deny=may_deny(stored.value, drafted))
        )
        self.traffic = plan
        return remarks

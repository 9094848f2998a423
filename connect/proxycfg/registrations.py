"""Follows the sidecar registrations of an agent. The list cannot block, so it is polled.

Invariants
    R1  A sidecar is removed only when the agent confirms it: not because a request failed, or
        because ACLs hide it.
"""

from __future__ import annotations

from typing import Final

from lictor.connect.records import Record
from lictor.runtime.interfaces import Clock

from .agent_api import GRACE, NOT_FOUND, Agent, AgentFailure, AgentRefusal

PATH: Final = "/v1/agent/services"
OWN_PROXY: Final = "lictor-own-proxy"
"""A key in the metadata of a sidecar that has a process of its own, as ``lictor run`` starts."""
RESTART_GRACE: Final = 30.0
"""Seconds for a sidecar to be registered again after the agent was unreachable."""


class _Proxy(Record, frozen=True, kw_only=True):
    destination_service_name: str = ""
    destination_service_id: str = ""
    local_service_port: int = 0
    local_service_socket_path: str = ""
    upstreams: list[object] | None = None
    mode: str = ""

    @property
    def is_sidecar(self) -> bool:
        """False for the registration that ``connect proxy -register`` makes for itself."""
        app = self.destination_service_id or self.local_service_socket_path
        return bool(app or self.local_service_port or self.upstreams or self.mode)


class _Service(Record, frozen=True, kw_only=True):
    kind: str = ""
    meta: dict[str, str] | None = None
    proxy: _Proxy | None = None


class Registrations:
    """The sidecars of ``agent`` that match ``expression``, a filter."""

    def __init__(self, agent: Agent, clock: Clock, expression: str) -> None:
        self._agent = agent
        self._clock = clock
        self._query = {"filter": expression} if expression else {}
        self._keep_until: dict[str, float] = {}
        self._missing: set[str] = set()
        self.sidecars: dict[str, str] = {}
        """The name of each one's service, by proxy ID."""
        self.is_filtered = False
        """Whether ACLs hide some of the agent's services."""

    async def refresh(self) -> None:
        """Update :attr:`sidecars`.

        Raises:
            AgentFailure: the list cannot be read; nothing has changed.
        """
        # Before the list: a sidecar that ACLs show again only after it would seem deselected.
        now = self._clock.now()
        due = [each for each in sorted(self._missing) if self._keep_until.get(each, now) <= now]
        gone = {proxy_id for proxy_id in due if await self._is_gone(proxy_id)}
        try:
            reply = await self._agent.request("GET", PATH, self._query, timeout=GRACE)
            services = reply.decode(dict[str, _Service])
        except AgentFailure:
            self._keep_until = dict.fromkeys(self.sidecars, self._clock.now() + RESTART_GRACE)
            raise
        self.is_filtered = reply.is_filtered
        listed = {
            proxy_id: each.proxy.destination_service_name
            for proxy_id, each in services.items()
            if each.kind == "connect-proxy" and each.proxy and each.proxy.is_sidecar
            if OWN_PROXY not in (each.meta or {})
        }
        self._keep_until = {
            proxy_id: until
            for proxy_id, until in self._keep_until.items()
            if until > now and proxy_id not in listed
        }
        # missing twice in a row, so that deregistering and registering again interrupts nothing
        for proxy_id in gone - listed.keys():
            del self.sidecars[proxy_id]
        self._missing = self.sidecars.keys() - listed.keys()
        self.sidecars |= listed

    async def _is_gone(self, proxy_id: str) -> bool:
        """Whether a sidecar that the list lacks is deregistered, or no longer selected (R1)."""
        try:
            path = f"/v1/agent/service/{proxy_id}"
            await self._agent.request("GET", path, {"as-registered": ""}, timeout=GRACE)
        except AgentFailure as failure:
            return isinstance(failure, AgentRefusal) and failure.status == NOT_FOUND
        return True

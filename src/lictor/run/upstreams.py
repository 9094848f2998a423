"""Decides whether a call to each upstream would succeed, without making one."""

from __future__ import annotations

from typing import Any, Final, Protocol
from urllib.parse import unquote

import structlog

from lictor.client.errors import PermissionDenied
from lictor.client.http.messages import Query
from lictor.connect.proxycfg.snapshot import Snapshot, Upstream

MAX_SEARCHED: Final = 32
"""Services that one search for a cycle reads."""

log = structlog.get_logger("run")


class Reader(Protocol):
    """Reads from the agent."""

    async def get(self, path: str, query: Query | None = None) -> Any:
        """The JSON at ``path``. Raises AgentError."""


class Upstreams:
    """The upstreams of ``service``. No service can be waiting for a job."""

    def __init__(self, agent: Reader, service: str, *, is_job: bool) -> None:
        self._agent = agent
        self._service = service
        self._is_job = is_job
        self._cyclic: set[str] = set()

    async def obstacle(self, snapshot: Snapshot, *, is_outage: bool = False) -> str:
        """The upstreams that do not work, and why; empty if all do. Raises AgentError.

        During an outage their intentions can be neither read nor changed, so they do not count.
        """
        found = [
            f"the upstream {each.name}: {why}"
            for each in snapshot.upstreams
            if not each.implicit and (why := await self._problem(each, is_outage=is_outage))
        ]
        return "; ".join(found)

    async def _problem(self, upstream: Upstream, *, is_outage: bool) -> str:
        clusters = [upstream.serving] if upstream.serving else upstream.clusters.values()
        targets = sorted({_service_of(it.identity) for each in clusters for it in each.endpoints})
        if not targets:
            if not self._is_job and await self._waits_for_us(upstream):
                return ""
            return "it has no healthy instance in the mesh that the token may read"
        for target in targets:
            if is_outage or await self._may_call(target):
                return ""
        return f"the intentions or the label lictor.allow deny {self._service} => {targets[0]}"

    async def _may_call(self, target: str) -> bool:
        """False only if every call is known to be denied."""
        pair = {"source": self._service, "destination": target}
        try:
            if (await self._agent.get("/v1/connect/intentions/check", pair))["Allowed"]:
                return True
            query = {"by": "destination", "name": target}
            matches = await self._agent.get("/v1/connect/intentions/match", query)
        except PermissionDenied:
            return True
        rules = matches.get(target) or []
        deciding = next(
            (rule for rule in rules if rule["SourceName"] in {self._service, "*"}), None
        )
        if deciding and deciding.get("Action") == "deny":
            return False
        # with either, it depends on the request
        return bool(deciding and deciding.get("Permissions")) or any(
            rule.get("JWT") for rule in rules
        )

    async def _waits_for_us(self, upstream: Upstream) -> bool:
        """Whether ``upstream`` leads back to our service, through services that are all down."""
        if upstream.name in self._cyclic:
            return True
        identities = (each.identity for each in upstream.clusters.values() if each.identity)
        names = sorted({upstream.name, *map(_service_of, identities)})
        for searched, name in enumerate(names):  # it grows
            if self._service in names:
                log.info("not waiting for an upstream that needs us", upstream=upstream.name)
                self._cyclic.add(upstream.name)
                return True
            if searched < MAX_SEARCHED:
                names.extend(sorted(await self._awaited_by(name, upstream.datacenter) - {*names}))
        return False

    async def _awaited_by(self, name: str, datacenter: str) -> set[str]:
        try:
            rows = await self._agent.get(f"/v1/health/connect/{name}", {"dc": datacenter or None})
        except PermissionDenied:  # the search goes on through the services that the token may read
            return set()
        if any(all(it["Status"] != "critical" for it in row["Checks"]) for row in rows):
            return set()
        proxies = (row["Service"].get("Proxy") or {} for row in rows)
        return {it["DestinationName"] for each in proxies for it in each.get("Upstreams") or ()}


def _service_of(identity: str) -> str:
    return unquote(identity.rpartition("/svc/")[2])

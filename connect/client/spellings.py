"""The spelling of a service that is called by host name, which HTTP clients put in lower case.

Identities are always compared exactly. A host name stands for a service with capitals only if all
instances in the catalog have that one spelling, and no peer has ever proved the lower-case name.
"""

from __future__ import annotations

import msgspec

from lictor.connect.proxycfg.agent_api import Agent, AgentFailure
from lictor.connect.proxycfg.agent_responses import ServiceEntry

from .errors import NotReached


class Spellings:
    """Asks the catalog only after a peer's name has differed in case alone."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._proved: set[str] = set()
        self._doubted: set[str] = set()
        self._known: dict[tuple[str, str], str] = {}

    def saw(self, expected: str, presented: str) -> None:
        """Note the service in a peer's valid certificate."""
        self._proved.add(presented)
        if presented != expected and presented.lower() == expected.lower():
            self._doubted.add(expected.lower())

    async def of(self, name: str, datacenter: str, timeout: float) -> str:
        """The service that the lower-case ``name`` stands for.

        Raises:
            NotReached: the agent had to be asked, and failed.
        """
        if name in self._proved:
            return name
        if name in self._doubted:
            found = await self._registered(name, datacenter, timeout)
            self._known[name, datacenter] = found.pop() if len(found) == 1 else name
            self._doubted.discard(name)
        return self._known.get((name, datacenter), name)

    async def _registered(self, name: str, datacenter: str, timeout: float) -> set[str]:
        path, query = f"/v1/health/connect/{name}", {"dc": datacenter} if datacenter else {}
        try:
            reply = await self._agent.request("GET", path, query, timeout=timeout)
            entries = msgspec.json.decode(reply.body, type=list[ServiceEntry])
        except (AgentFailure, msgspec.DecodeError) as error:
            raise NotReached(f"the spelling of {name} is unknown: {error}") from error
        services = (entry.service for entry in entries)
        names = ((s.proxy and s.proxy.destination_service_name) or s.service for s in services)
        return {each for each in names if each.lower() == name}

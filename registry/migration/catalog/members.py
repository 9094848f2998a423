"""The members of both gossip pools, and the removal of those that have changed sides."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import msgspec
import structlog
from msgspec.structs import replace

from lictor.registry.cluster.reconciler import ALIVE
from lictor.registry.errors import RegistryError
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member
from lictor.registry.migration.consul import ConsulClient, ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.model.records import Record
from lictor.runtime.tasks import TaskSet

from .ownership import Presence

log = structlog.get_logger("migration")

TIMEOUT: Final = 3.0
"""Seconds for which one server's list of members is awaited."""
SILENT_PAUSE: Final = 10.0
"""Seconds for which a server that did not respond is left out, if another one does."""

_ALIVE: Final = 1
_GONE: Final = frozenset({3, 4})
"""The statuses "left" and "failed"."""


class LictorMembers:
    """Lictor's members by their names in lower case, as of the last :meth:`refresh`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._members: dict[str, Member] = {}
        self._changed: dict[str, None] = {}
        self.tasks = TaskSet()

    def refresh(self) -> None:
        """Read the pool."""
        before, members = self._members, dict[str, Member]()
        for member in self._context.members():
            if member.status in ALIVE or member.name.lower() not in members:
                members[member.name.lower()] = member
        self._members = members
        for name, member in members.items():
            if (known := before.pop(name, None)) is None or known.status is not member.status:
                self._changed[name] = None
        self._changed |= dict.fromkeys(before)

    def take_changed(self) -> list[str]:
        """The members that have come, gone or changed their status since the last call."""
        self.refresh()
        changed, self._changed = self._changed, {}
        return list(changed)

    def presence(self, name: str) -> Presence:
        """Whether the agent ``name`` is alive."""
        if (member := self._members.get(name)) is None:
            return "unknown"
        return "alive" if member.status in ALIVE else "gone"

    def node_id(self, name: str) -> str:
        """The node ID of the agent ``name``; empty if it is no member."""
        return self._members[name].tags.get("id", "") if name in self._members else ""

    def is_server(self, name: str) -> bool:
        """Whether the member ``name`` is a server."""
        return name in self._members and self._members[name].tags.get("role") == "consul"

    def prune(self, name: str) -> None:
        """Begin to remove the client agent ``name``, if it has failed or left."""
        self.refresh()
        if self.presence(name) == "gone" and not self.is_server(name):
            self.tasks.start(self._prune(self._members[name].name))

    async def _prune(self, name: str) -> None:
        try:
            await self._context.force_leave(name, prune=True)
        except MembershipError as error:  # the other members reap it in the end
            log.warning("force-leave failed", member=name, error=str(error))


class _ConsulMember(Record, frozen=True):
    name: str
    status: int
    tags: dict[str, str] | None = None

    @property
    def can_be_pruned(self) -> bool:
        """Consul would also prune a live member, for good, and take a server out of Raft."""
        return self.status in _GONE and (self.tags or {}).get("role") != "consul"


class ConsulMembers:
    """Consul's members. Each server has a list of its own, so all of them are asked."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self._clients: dict[str, ConsulClient] = {}
        self._silent_until: dict[str, float] = {}
        self._lists: dict[str, dict[str, _ConsulMember]] = {}
        self._lock = asyncio.Lock()
        self._calls = 0
        self._calls_served = 0

    def close(self) -> None:
        """Close the connections. A later call opens new ones."""
        while self._clients:
            self._clients.popitem()[1].close()

    async def presence(self, name: str) -> Presence:
        """Whether any server has ``name`` as alive now. Concurrent calls share their requests.

        Raises:
            RegistryError: no server responded.
        """
        call = self._calls = self._calls + 1
        async with self._lock:
            if self._calls_served < call:
                served = self._calls
                await self._read_all()
                self._calls_served = served
        found = [members[name] for members in self._lists.values() if name in members]
        if not found:
            return "unknown"
        return "gone" if all(member.can_be_pruned for member in found) else "alive"

    async def is_server(self, name: str) -> bool:
        """Whether the member ``name`` is a server. Raises as :meth:`presence` does."""
        await self.presence(name)
        found = (members[name] for members in self._lists.values() if name in members)
        return any((member.tags or {}).get("role") == "consul" for member in found)

    def joined_id(self, name: str) -> str:
        """The node ID of ``name``, if every server had it as alive at the last :meth:`presence`."""
        found = [members.get(name) for members in self._lists.values()]
        ids = {(it.tags or {}).get("id", "") if it and it.status == _ALIVE else "" for it in found}
        return ids.pop() if len(ids) == 1 else ""

    async def prune(self, name: str) -> bool:
        """Remove ``name`` from each server that knows it; ``False`` if it is not gone.

        The others may ignore one server's gossip, and a later prune would delete the node's copy.
        """
        asked: set[str] = set()
        while await self.presence(name) == "gone":
            knowing = (url for url, it in self._lists.items() if name in it and url not in asked)
            if (url := next(knowing, None)) is None:
                break
            asked.add(url)
            member = self._lists[url][name].name
            target = f"/v1/agent/force-leave/{quote(member, safe='')}?prune=1"
            response = await self._client(url).request("PUT", target)
            has_failed = response.status != HTTPStatus.OK and await self.presence(name) == "gone"
            if has_failed and name in self._lists.get(url, {name}):
                raise ConsulRefused(f'Consul kept its member "{member}": {response.summary}')
        if asked:
            log.info("member pruned from Consul", member=name)
        return bool(asked)

    async def _read_all(self) -> None:
        addresses, now = self._context.migration.consul.addresses, self._clock.now()
        urls = [url for url in addresses if self._silent_until.get(url, now) <= now] or addresses
        results = await asyncio.gather(*map(self._read, urls))
        lists = {url: it for url, it in zip(urls, results, strict=True) if not isinstance(it, str)}
        if not lists:
            self._silent_until.clear()
            raise ConsulRefused("; ".join(map(str, results)))
        self._silent_until |= {url: now + SILENT_PAUSE for url in urls if url not in lists}
        self._lists = lists

    async def _read(self, url: str) -> dict[str, _ConsulMember] | str:
        """One server's members, or why they are not known."""
        try:
            response = await self._client(url).read("/v1/agent/members", timeout=TIMEOUT)
            members = msgspec.json.decode(response.body, type=list[_ConsulMember])
        except (RegistryError, msgspec.DecodeError) as error:
            return str(error)
        members.sort(key=lambda member: not member.can_be_pruned)  # of equal names, the live one
        return {it.name.lower(): it for it in members} or "the migration's token sees no members"

    def _client(self, url: str) -> ConsulClient:
        access = replace(self._context.migration.consul, addresses=(url,))
        if url not in self._clients:
            self._clients[url] = ConsulClient(self._context.runtime, access)
        self._clients[url].configure(access)
        return self._clients[url]

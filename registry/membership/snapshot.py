"""The gossip snapshot: known members and Lamport clocks, persisted across restarts.

It lets a restarted agent rejoin without a join address, unless it had left gracefully.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Annotated, Final

import msgspec
import structlog

from lictor.runtime.interfaces import Runtime

from .events import Member, MemberStatus

log = structlog.get_logger("membership")

FORMAT: Final = 1
MAX_MEMBERS: Final = 1024
"""Limit on the members in the file; a rejoin needs far fewer."""

MAX_BYTES: Final = 1024 * 1024
"""Size limit for reading the file."""

WRITE_DELAY: Final = 0.5
"""Seconds by which a write is delayed, to batch changes."""

RETRY: Final = 10.0


Time = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class MemberAddress(msgspec.Struct, frozen=True, array_like=True):
    """A member's name and address."""

    name: str
    host: str
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]


class GossipSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The file's content."""

    format: int = FORMAT
    left: bool = False
    """Whether the agent had left its pool."""

    clock: Time = 0
    event_clock: Time = 0
    query_clock: Time = 0
    members: Annotated[tuple[MemberAddress, ...], msgspec.Meta(max_length=MAX_MEMBERS)] = ()
    """The other members, live ones first."""


def members_to_persist(members: list[Member], own: str, rng: Random) -> tuple[MemberAddress, ...]:
    """The members to persist: live ones, then failed ones; a sample if there are too many."""
    chosen: list[MemberAddress] = []
    for status in (MemberStatus.ALIVE, MemberStatus.FAILED):
        addresses = [
            MemberAddress(member.name, member.address, member.port)
            for member in members
            if member.status is status and member.name != own
        ]
        remaining = MAX_MEMBERS - len(chosen)
        chosen += addresses if len(addresses) <= remaining else rng.sample(addresses, remaining)
    return tuple(chosen)


class SnapshotFile:
    """The snapshot file of one pool: mode 0600, atomically replaced."""

    def __init__(self, runtime: Runtime, path: Path) -> None:
        self._disk = runtime.disk
        self._clock = runtime.clock
        self._path = path
        self._changed = asyncio.Event()
        self._written: GossipSnapshot | None = None

    def read(self) -> GossipSnapshot | None:
        """The snapshot; ``None`` if it is missing or unreadable."""
        try:
            content = self._disk.read(self._path)
            if len(content) > MAX_BYTES:
                raise msgspec.DecodeError(f"{len(content)} bytes")
            known = msgspec.json.decode(content, type=GossipSnapshot)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:  # invalid UTF-8 is not a msgspec error
            log.warning("gossip snapshot ignored", path=str(self._path), error=str(error))
            return None
        if known.format != FORMAT:
            log.warning("gossip snapshot ignored", path=str(self._path), error="format")
            return None
        return known

    def touch(self) -> None:
        """Schedule a write."""
        self._changed.set()

    async def write_changes(self, current: Callable[[], GossipSnapshot]) -> None:
        """Write what is ``current`` whenever something changed, until cancelled."""
        while True:
            await self._clock.wait(self._changed, until=None)
            await self._clock.sleep(WRITE_DELAY)
            self._changed.clear()
            if not await self.write(current()):
                self._changed.set()
                await self._clock.sleep(RETRY)

    async def write(self, known: GossipSnapshot) -> bool:
        """Write ``known`` if it has changed; return whether the file is current."""
        if known == self._written:
            return True
        content, path = msgspec.json.encode(known), self._path
        try:
            await self._disk.run_aside(lambda: self._disk.write_atomic(path, content, mode=0o600))
        except OSError as error:
            log.warning("failed to write gossip snapshot", path=str(path), error=str(error))
            return False
        self._written = known
        return True

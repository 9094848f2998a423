"""Members, and the events that a pool delivers to the application."""

from __future__ import annotations

from enum import Enum, IntEnum
from typing import TypeAlias, override

import msgspec

from .addresses import Address


class MemberStatus(IntEnum):
    """A member's status; the numbers are those of Consul's API."""

    NONE = 0
    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4

    @override
    def __str__(self) -> str:
        return self.name.lower()


class Member(msgspec.Struct, frozen=True):
    """The local view of one member."""

    name: str
    address: str
    port: int
    tags: dict[str, str]
    status: MemberStatus
    protocol_min: int = 0
    protocol_max: int = 0
    protocol_cur: int = 0
    delegate_min: int = 0
    delegate_max: int = 0
    delegate_cur: int = 0


class MemberChange(Enum):
    """What happened to a member."""

    JOIN = "member-join"
    LEAVE = "member-leave"
    FAILED = "member-failed"
    UPDATE = "member-update"
    REAP = "member-reap"


class MemberEvent(msgspec.Struct, frozen=True):
    """A member joined, left, failed, was updated or was reaped."""

    change: MemberChange
    member: Member


class UserEvent(msgspec.Struct, frozen=True):
    """A user event that a member fired."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool


class QueryReceived(msgspec.Struct, frozen=True):
    """An incoming query; ``Pool.respond`` answers it, until ``deadline``."""

    ltime: int
    id: int
    name: str
    payload: bytes
    source_node: str
    source: Address
    relay_factor: int
    deadline: float


class NameConflict(msgspec.Struct, frozen=True):
    """A node at ``claimed`` uses the name of the member at ``held``; one must be renamed."""

    name: str
    held: Address
    claimed: Address
    is_unanswered: bool = False
    """Whether gossip has the local node at ``claimed``, and it does not answer there."""


Event: TypeAlias = MemberEvent | UserEvent | QueryReceived | NameConflict

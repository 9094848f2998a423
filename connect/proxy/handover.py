"""The messages with which a proxy passes its listening sockets to another. Pure.

Processes of different releases exchange them, so a name never changes, and a new field has a
default. ``docs/reference/formats.md`` describes the protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec

VERSION: Final = 1
ADMIN: Final = "admin"
"""The listener of ``-admin-addr``, which belongs to no proxy ID."""


class Hello(msgspec.Struct, frozen=True, tag="hello"):
    """A successor's first request; the reply is :class:`State` or :class:`Refused`."""

    versions: tuple[int, ...] = (VERSION,)


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The predecessor does not accept this successor."""

    reason: str


class State(msgspec.Struct, frozen=True, tag="state"):
    """What a predecessor still serves."""

    proxies: dict[str, tuple[str, ...]]
    """By proxy ID, what fails there already, and so may also fail in a successor."""
    replaced: bool = False
    version: int = VERSION


class Borrow(msgspec.Struct, frozen=True, tag="borrow"):
    """Asks for the sockets of a listener. The lender goes on accepting."""

    listener: str
    address: str
    proxy_id: str = ""
    service: str = ""


class Sockets(msgspec.Struct, frozen=True, tag="sockets"):
    """The reply to :class:`Borrow`. It carries the descriptors, if there are any."""

    listener: str
    address: str


class TakeOver(msgspec.Struct, frozen=True, tag="take-over"):
    """The successor serves these proxy IDs; the reply is :class:`State`."""

    proxies: tuple[str, ...]


Message: TypeAlias = Hello | Refused | State | Borrow | Sockets | TakeOver

_decoder: Final[msgspec.json.Decoder[Message]] = msgspec.json.Decoder(Message)


def encode(message: Message) -> bytes:
    """The packet for ``message``."""
    return msgspec.json.encode(message)


def decode(packet: bytes) -> Message:
    """The message in ``packet``. Raises ValueError."""
    return _decoder.decode(packet)


def share_of[T](sockets: Sequence[T], worker: int, workers: int) -> Sequence[T]:
    """The sockets for one worker, such that each socket has a worker and each worker a socket."""
    return sockets[worker % len(sockets) :: workers] if sockets else ()

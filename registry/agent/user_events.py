"""User events: wire format, filters, and the buffer of recent events.

Gossip delivers an event to every agent, and each applies the filters itself.

Source: the wire format of Consul's user events, as observed.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final
from uuid import UUID

import msgspec

from lictor.registry.compat.regexp import matcher
from lictor.registry.errors import Refused
from lictor.registry.model.records import NodeService, Record

PREFIX: Final = "consul:event:"
"""Prefix of user event names in gossip, which separates them from internal events."""

VERSION: Final = 1
BUFFER_SIZE: Final = 256
"""Size of the buffer of recent events. Source: Consul."""

PATTERN_BYTES: Final = 1024 * 1024
"""Memory limit of one compiled filter."""

Matches = Callable[[str], bool]


class UserEvent(Record, frozen=True, kw_only=True):
    """One event. The filters are regular expressions; empty ones let everything through."""

    id: str
    name: str
    payload: bytes | None = None
    node_filter: str = ""
    service_filter: str = ""
    tag_filter: str = ""
    version: int = VERSION
    ltime: int = msgspec.field(name="LTime", default=0)
    """Lamport time of its delivery; 0 in the response to firing it."""


class EventResponse(Record, frozen=True, kw_only=True):
    """An event as ``/v1/event`` returns it, with every field."""

    id: str
    """A UUID that the agent gave the event."""
    name: str
    """The name that it was fired under."""
    payload: bytes | None
    """The body that it was fired with."""
    node_filter: str
    """The ``?node`` that it was fired with."""
    service_filter: str
    """The ``?service`` that it was fired with."""
    tag_filter: str
    """The ``?tag`` that it was fired with."""
    version: int
    """The version of the event format."""
    ltime: int = msgspec.field(name="LTime")
    """Its Lamport time, a counter that orders events."""


class _OnWire(msgspec.Struct, frozen=True, omit_defaults=True):
    """The gossip payload of a user event."""

    id: str = msgspec.field(name="ID")
    name: str = msgspec.field(name="n")
    node_filter: str = msgspec.field(name="nf", default="")
    payload: bytes = msgspec.field(name="p", default=b"")
    service_filter: str = msgspec.field(name="sf", default="")
    tag_filter: str = msgspec.field(name="tf", default="")
    version: int = msgspec.field(name="v", default=0)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_OnWire)


def shown(event: UserEvent) -> EventResponse:
    """``event`` as ``/v1/event`` shows it."""
    return EventResponse(
        id=event.id,
        name=event.name,
        payload=event.payload,
        node_filter=event.node_filter,
        service_filter=event.service_filter,
        tag_filter=event.tag_filter,
        version=event.version,
        ltime=event.ltime,
    )


def encode(event: UserEvent) -> bytes:
    """``event`` as gossip carries it."""
    return _encoder.encode(
        _OnWire(
            id=event.id,
            name=event.name,
            node_filter=event.node_filter,
            payload=event.payload or b"",
            service_filter=event.service_filter,
            tag_filter=event.tag_filter,
            version=event.version,
        )
    )


def decode(payload: bytes, *, ltime: int) -> UserEvent | None:
    """The event in ``payload``; ``None`` if it is malformed or of an unsupported version."""
    try:
        sent = _decoder.decode(payload)
        UUID(sent.id)
    except msgspec.DecodeError, ValueError:
        return None
    if sent.version > VERSION:
        return None
    return UserEvent(
        id=sent.id,
        name=sent.name,
        payload=sent.payload or None,
        node_filter=sent.node_filter,
        service_filter=sent.service_filter,
        tag_filter=sent.tag_filter,
        version=sent.version,
        ltime=ltime,
    )


def check_filters(event: UserEvent) -> None:
    """Raise Refused for an invalid filter."""
    if event.tag_filter and not event.service_filter:
        raise Refused("?tag selects among the instances of a service, so it needs ?service")
    for kind, pattern in (
        ("node", event.node_filter),
        ("service", event.service_filter),
        ("tag", event.tag_filter),
    ):
        try:
            _compiled(pattern)
        except ValueError as error:
            raise Refused(f"?{kind}: {error}") from error


def _compiled(pattern: str) -> Matches:
    return matcher(pattern, size_bytes=PATTERN_BYTES) if pattern else lambda _: True


def filters_match(event: UserEvent, node: str, services: Iterable[NodeService]) -> bool:
    """Whether the event's filters match ``node`` and its ``services``; invalid ones never do."""
    try:
        if not _compiled(event.node_filter)(node):
            return False
        if not event.service_filter:
            return True
        named, tagged = _compiled(event.service_filter), _compiled(event.tag_filter)
    except ValueError:
        return False
    return any(
        named(service.name) and (not event.tag_filter or any(map(tagged, service.tags or ())))
        for service in services
    )


def index_of(event: UserEvent) -> int:
    """The 64-bit blocking query index of ``event``. Source: observed on Consul 1.8."""
    bits = UUID(event.id).int
    return (bits >> 64) ^ (bits & 0xFFFF_FFFF_FFFF_FFFF)


class RecentEvents:
    """The most recent events that matched this agent, oldest first."""

    def __init__(self, size: int = BUFFER_SIZE) -> None:
        self._events: deque[UserEvent] = deque(maxlen=size)
        self._changed = asyncio.Event()

    def add(self, event: UserEvent) -> None:
        """Append ``event``, and wake blocking queries."""
        self._events.append(event)
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    @property
    def changed(self) -> asyncio.Event:
        """Set when the next event has come."""
        return self._changed

    def named(self, name: str) -> list[UserEvent]:
        """Those called ``name``; all if that is empty."""
        return [event for event in self._events if name in {"", event.name}]

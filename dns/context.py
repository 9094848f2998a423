"""The inputs of one resolution."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer

from .codec.names import Name
from .codec.records import Record
from .trace import NO_TRACE, Trace


class Context(msgspec.Struct, frozen=True):
    """The resolver's view of the registry, the clock and the client."""

    ask: Callable[[Question], Answer]
    """Reads the registry. Its errors propagate from :meth:`~.resolver.Resolver.resolve`."""
    ask_remote: Callable[[Question, str], Answer | None]
    """Reads another datacenter's registry; returns ``None`` if there is no route."""
    datacenters: Callable[[], Sequence[str]]
    """Returns the names of all datacenters, nearest first, or raises as above."""
    order: Callable[[Sequence[Any]], Sequence[Any]]
    """Puts instances in the order in which they are answered."""
    wall: float
    """Seconds since the Unix epoch."""
    enough: int
    """Answers after which the resolver may stop: more would be truncated anyway."""
    outside: Mapping[tuple[Name, int], Sequence[Record]]
    """Records from recursors for out-of-zone names, by lower-cased name and type."""
    client: str = ""
    """The client's address; empty if unknown."""
    trace: Trace = NO_TRACE
    """Receives every decision."""


class DNSQuestion(msgspec.Struct, frozen=True):
    """The question being resolved: the client's, or a CNAME target."""

    name: Name
    qtype: int
    chain: tuple[Name, ...] = ()
    """The lower-cased aliases that led to this name."""
    subnet_bits: int = 0
    """Prefix length of the EDNS client subnet."""
    subnet: str = ""
    """Network address of the EDNS client subnet."""

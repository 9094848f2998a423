"""The response of ``/v1/lictor/dns/explain``, which the DNS server builds."""

from __future__ import annotations

import msgspec

from .records import Record


class ConsideredInstance(Record, frozen=True, kw_only=True):
    """An instance that the resolver considered, and the outcome."""

    node: str
    id: str = msgspec.field(name="ServiceID")
    service: str
    address: str
    port: int
    status: str
    """The worst of its checks."""
    answered: bool
    reason: str = ""
    """Why it is left out."""
    record: str = ""
    """Its record in the answer section."""


class DNSExplanation(Record, frozen=True, kw_only=True):
    """A question, how it was parsed, and its reply."""

    name: str
    type: str
    transport: str
    """``udp`` or ``tcp``."""
    kind: str
    """The kind of lookup that the name was parsed as."""
    lookup: dict[str, str]
    """The parsed parts of the name."""
    rcode: str
    reason: str
    notes: tuple[str, ...]
    """Other decisions of the resolver."""
    ttl: int | None = msgspec.field(name="TTL")
    """Seconds; ``None`` if there are no answers."""
    ttl_rule: str = msgspec.field(name="TTLRule")
    size: int
    """Bytes of the reply."""
    max_size: int
    """Size limit of the reply in bytes."""
    truncated: bool
    """Whether TC is set, so that the client retries over TCP."""
    index: int
    """The highest index of the state that was read."""
    considered: tuple[ConsideredInstance, ...]
    answers: tuple[str, ...]
    authority: tuple[str, ...]
    additional: tuple[str, ...]

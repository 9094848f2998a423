"""The response of ``/v1/lictor/dns/explain``, which the DNS server builds."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from lictor.connect.records import Record  # not .records, which would slow the CLI's start

CauseCode: TypeAlias = Literal[
    "",
    "critical-check",
    "datacenter",
    "dns-token-denied",
    "dns-token-missing",
    "dns-token-unknown",
    "domain",
    "maintenance",
    "name-form",
    "no-ingress",
    "no-sidecar",
    "no-virtual-address",
    "not-visible",
    "only-passing",
    "port",
    "query-filter",
    "query-token",
    "read-failed",
    "record-type",
    "tag",
    "unknown-address",
    "unknown-node",
    "unknown-query",
    "unknown-service",
    "unusable-name",
]


class ConsideredInstance(Record, frozen=True, kw_only=True):
    """An instance that the resolver considered, and the outcome."""

    node: str
    """The node that the instance runs on."""
    id: str = msgspec.field(name="ServiceID")
    """The instance's ID on that node."""
    service: str
    """The service name that clients look up."""
    address: str
    """The address that DNS would return for it."""
    port: int
    """The port that an SRV record would have."""
    status: str
    """The worst of its checks."""
    answered: bool
    """Whether it is in the answer."""
    reason: str = ""
    """Why it is left out."""
    record: str = ""
    """Its record in the answer section."""


class DNSExplanation(Record, frozen=True, kw_only=True):
    """A question, how it was parsed, and its reply."""

    name: str
    """The domain name that was asked for."""
    type: str
    """The record type that was asked for."""
    transport: str
    """``udp`` or ``tcp``."""
    kind: str
    """The kind of lookup that the name was parsed as."""
    lookup: dict[str, str]
    """The parsed parts of the name."""
    rcode: str
    """The response code, such as ``NOERROR`` or ``NXDOMAIN``."""
    reason: str
    """Why the reply has that code, in words."""
    cause: CauseCode = ""
    """The kind of that reason, if the reply has no answer and its cause was found."""
    fix: str = ""
    """What to do about the cause."""
    unseen: str = ""
    """Why a real query may get another reply, such as records that the caller may not read."""
    notes: tuple[str, ...]
    """Other decisions of the resolver."""
    ttl: int | None = msgspec.field(name="TTL")
    """Seconds for which the answer may be cached; ``null`` if there is none."""
    ttl_rule: str = msgspec.field(name="TTLRule")
    """The setting that the TTL comes from."""
    size: int
    """Bytes of the reply."""
    max_size: int
    """Size limit of the reply in bytes."""
    truncated: bool
    """Whether TC is set, so that the client retries over TCP."""
    index: int
    """The highest index of the state that was read; 0 with ``Unseen``."""
    considered: tuple[ConsideredInstance, ...]
    """The instances that were looked at, also those that were left out."""
    answers: tuple[str, ...]
    """The records of the answer section, as text."""
    authority: tuple[str, ...]
    """The records of the authority section."""
    additional: tuple[str, ...]
    """The records of the additional section."""

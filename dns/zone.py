"""Parses a query name into a :class:`Lookup`. Pure.

A name is read from the right. The first kind label (``service``, ``node``, ...) splits it into the
subject on its left and the datacenter on its right. Characters are not validated.
"""

from __future__ import annotations

from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address
from typing import Final, TypeAlias

import msgspec

from .codec.records import AXFR, IXFR

Labels: TypeAlias = tuple[str, ...]
"""Lower-cased, leftmost first."""


class Zone(msgspec.Struct, frozen=True):
    """The domains that this agent is authoritative for, and its datacenter and node."""

    domain: Labels
    alt_domain: Labels
    """Empty when there is none."""
    datacenter: str
    node: str
    """The agent's node name."""


class Lookup(msgspec.Struct, frozen=True):
    """What a question asks for."""


class OutOfZone(Lookup, frozen=True):
    """A name outside the zone, for the recursors."""


class NoSuchName(Lookup, frozen=True):
    """An in-zone name that cannot exist."""

    reason: str


class ZoneLookup(Lookup, frozen=True):
    """The zone apex, which has the SOA and NS records."""


class EmptyLookup(Lookup, frozen=True):
    """An empty non-terminal, such as ``service.consul``. It exists if its datacenter does."""

    datacenter: str = ""


class TransferLookup(Lookup, frozen=True):
    """A zone transfer, which is not supported."""


class ServiceLookup(Lookup, frozen=True):
    """The instances of a service or, with ``connect``, its mesh-capable endpoints."""

    name: str
    tag: str = ""
    """All labels before the service, joined by dots, as in Consul."""
    datacenter: str = ""
    connect: bool = False
    port: str = ""
    """The name of a port, which the instances must have."""


class IngressLookup(Lookup, frozen=True):
    """The ingress gateways that expose a service."""

    name: str
    datacenter: str = ""


class VirtualLookup(Lookup, frozen=True):
    """The virtual address of a service."""

    name: str


class QueryLookup(Lookup, frozen=True):
    """A prepared query by name or id."""

    name: str
    datacenter: str = ""


class NodeLookup(Lookup, frozen=True):
    """A node."""

    name: str
    datacenter: str = ""


class AddrLookup(Lookup, frozen=True):
    """An address encoded in the name."""

    address: IPv4Address | IPv6Address


class ReverseLookup(Lookup, frozen=True):
    """A reverse (PTR) lookup."""

    address: str
    """Empty for a name that is not a whole address."""
    network: bool = False
    """Whether the name is the beginning of an address, so that others may be below it."""


NO_KIND: Final = NoSuchName("the name has no kind label, such as service")
BAD_DATACENTER: Final = NoSuchName("the labels after the kind are not a datacenter")
BAD_ADDRESS: Final = NoSuchName("the label before addr is not a hexadecimal address")


def parse(labels: Labels, qtype: int, zone: Zone) -> Lookup:
    """What ``labels`` ask for. Only a zone transfer depends on ``qtype``."""
    domain = domain_of(labels, zone)
    if not domain:
        return _reverse(labels) if labels[-2:] in _REVERSE_ZONES else OutOfZone()
    if qtype in (AXFR, IXFR):
        return TransferLookup()
    inner = labels[: -len(domain)]
    for at in range(len(inner) - 1, -1, -1):
        label = inner[at]
        if (kind := KINDS.get(label)) is not None:
            return kind(inner[:at], inner[at + 1 :]) if at else _empty(inner[1:], BAD_DATACENTER)
        if label.startswith("_"):
            return _service(inner[: at + 1], inner[at + 1 :])
    return _empty(inner, NO_KIND) if inner else ZoneLookup()


def subject_length(labels: Labels, zone: Zone) -> int:
    """How many of ``labels`` :func:`parse` takes for the subject; 0 outside the zone."""
    domain = domain_of(labels, zone)
    for at in reversed(range(len(labels) - len(domain) if domain else 0)):
        if labels[at] in KINDS or labels[at].startswith("_"):
            return at + (labels[at] not in KINDS)
    return 0


def domain_of(labels: Labels, zone: Zone) -> Labels:
    """The domain of ``zone`` that contains ``labels``, the longer if both do; else empty."""
    one, other = zone.domain, zone.alt_domain
    for domain in (one, other) if len(one) >= len(other) else (other, one):
        if domain and labels[-len(domain) :] == domain:
            return domain
    return ()


def _empty(suffixes: Labels, otherwise: NoSuchName) -> Lookup:
    """The lookup of a name that consists of a kind label, a datacenter, or both."""
    if suffixes in (("dc",), ("port",)) or (len(suffixes) == 3 and suffixes[0] in ("dc", "port")):
        suffixes = suffixes[1:]
    datacenter = _datacenter(_port(suffixes)[1])
    return otherwise if datacenter is None else EmptyLookup(datacenter)


def _datacenter(suffixes: Labels) -> str | None:
    """The datacenter named after the kind label; empty for the local one, ``None`` if invalid.

    Source: Consul's ``.<dc>`` and, since 1.12, ``.<dc>.dc``.
    """
    match suffixes:
        case ():
            return ""
        case (datacenter,) | (datacenter, "dc"):
            return datacenter
        case _:
            return None


def _port(suffixes: Labels) -> tuple[str, Labels]:
    """The name in the pair ``<name>.port``, if any, and the other labels. Since Consul 1.22."""
    match suffixes:
        case (port, "port"):
            return port, ()
        case (port, "port", datacenter, "dc") | (datacenter, "dc", port, "port"):
            return port, (datacenter,)
        case _:
            return "", suffixes


def _service(parts: Labels, suffixes: Labels) -> Lookup:
    port, suffixes = _port(suffixes) if suffixes else ("", ())
    datacenter = _datacenter(suffixes)
    if datacenter is None:
        return BAD_DATACENTER
    if len(parts) == 2 and parts[0].startswith("_") and parts[1].startswith("_"):
        # RFC 2782 form; any protocol but tcp is a tag
        tag = "" if parts[1] == "_tcp" else parts[1][1:]
        return ServiceLookup(parts[0][1:], tag, datacenter, port=port)
    return ServiceLookup(parts[-1], ".".join(parts[:-1]), datacenter, port=port)


def _connect(parts: Labels, suffixes: Labels) -> Lookup:
    datacenter = _datacenter(suffixes)
    if datacenter is None:
        return BAD_DATACENTER
    return ServiceLookup(parts[-1], "", datacenter, connect=True)


def _ingress(parts: Labels, suffixes: Labels) -> Lookup:
    datacenter = _datacenter(suffixes)
    if datacenter is None:
        return BAD_DATACENTER
    return IngressLookup(parts[-1], datacenter)


def _virtual(parts: Labels, suffixes: Labels) -> Lookup:
    return BAD_DATACENTER if suffixes else VirtualLookup(parts[-1])


def _query(parts: Labels, suffixes: Labels) -> Lookup:
    datacenter = _datacenter(suffixes)
    if datacenter is None:
        return BAD_DATACENTER
    if len(parts) > 1 and parts[0].startswith("_") and parts[-1].startswith("_"):
        # RFC 2782 form, since 1.13; the protocol is ignored
        return QueryLookup(".".join(parts[:-1])[1:], datacenter)
    return QueryLookup(".".join(parts), datacenter)


def _node(parts: Labels, suffixes: Labels) -> Lookup:
    datacenter = _datacenter(suffixes)
    if datacenter is None:
        return BAD_DATACENTER
    return NodeLookup(".".join(parts), datacenter)


_HEX: Final = frozenset("0123456789abcdef")


def _addr(parts: Labels, _: Labels) -> Lookup:
    """Parse an ``addr`` name; the datacenter is ignored."""
    if len(parts) != 1 or len(parts[0]) not in (8, 32) or not _HEX.issuperset(parts[0]):
        return BAD_ADDRESS
    octets = bytes.fromhex(parts[0])
    return AddrLookup(IPv4Address(octets) if len(octets) == 4 else IPv6Address(octets))


KINDS: Final[dict[str, Callable[[Labels, Labels], Lookup]]] = {
    "service": _service,
    "connect": _connect,
    "ingress": _ingress,
    "virtual": _virtual,
    "query": _query,
    "node": _node,
    "addr": _addr,
}
"""The parser for each kind label. It gets the labels to the left (at least one) and right."""


_REVERSE_ZONES: Final = (("in-addr", "arpa"), ("ip6", "arpa"))
_OCTETS: Final = frozenset(map(str, range(256)))


def _reverse(labels: Labels) -> ReverseLookup:
    """Parse a name in one of the reverse zones."""
    parts = labels[:-2][::-1]
    is_v4 = labels[-2] == "in-addr"
    whole, valid = (4, _OCTETS) if is_v4 else (32, _HEX)
    if len(parts) > whole or not valid.issuperset(parts):
        return ReverseLookup("")
    if len(parts) < whole:
        return ReverseLookup("", network=True)
    if is_v4:
        return ReverseLookup(".".join(parts))
    return ReverseLookup(str(IPv6Address(bytes.fromhex("".join(parts)))))

"""Resolves configured addresses and templates to IP addresses. The caller lists interfaces."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from typing import Final

from lictor.registry.errors import InvalidConfig

from .agent import Listen
from .templates import Interfaces, InvalidAddress, fill

_PRIVATE: Final = tuple(
    ipaddress.ip_network(block)
    for block in (
        "10.0.0.0/8",
        "100.64.0.0/10",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "fc00::/7",
        "fe80::/10",
    )
)
"""Private networks. Source: Consul, ``ipaddr``; RFC 6890."""


class MissingAddress(InvalidConfig):
    """The host lacks an address that the configuration needs. Its network may not be up yet."""


def expand(text: str, interfaces: Interfaces) -> list[str]:
    """Expands the templates in ``text`` and splits it into canonical addresses (``fd00::1``).

    Raises:
        InvalidAddress: a template cannot be expanded.
    """
    return [_plain(address) for address in fill(text, interfaces).split()]


def _plain(address: str) -> str:
    """The canonical form of an IP address; anything else is unchanged."""
    if not is_ip(address):
        return address
    ip = ipaddress.ip_address(address)
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return str(mapped or ip)


def _addresses(interfaces: Interfaces) -> list[str]:
    return [found.address for found in interfaces()]


def _v4(addresses: Iterable[str]) -> list[str]:
    return [address for address in addresses if ":" not in address]


def is_private(address: str) -> bool:
    """Whether ``address`` is in a private network."""
    ip = ipaddress.ip_address(address)
    return any(ip in block for block in _PRIVATE if block.version == ip.version)


def is_public(address: str) -> bool:
    """Whether ``address`` is neither private nor local to this host."""
    ip = ipaddress.ip_address(address)
    return not (ip.is_loopback or ip.is_unspecified or ip.is_link_local or is_private(address))


def is_ip(address: str) -> bool:
    """Whether ``address`` is an IP address, without a zone."""
    try:
        ipaddress.ip_address(address)
    except ValueError:
        return False
    return "%" not in address


def is_any(address: str) -> bool:
    """Whether ``address`` is a wildcard address."""
    return ipaddress.ip_address(address).is_unspecified


def one_ip(text: str, interfaces: Interfaces) -> str:
    """The single IP address that ``text`` expands to; empty if there is none.

    Raises:
        InvalidAddress: there are several, or it is not an IP address.
    """
    found = expand(text, interfaces)
    if len(found) > 1:
        raise InvalidAddress(f"expected one address, but got {' '.join(found)}")
    if found and not is_ip(found[0]):
        raise InvalidAddress(f'"{found[0]}" is not an IP address')
    return found[0] if found else ""


def detect_advertised(bind: str, interfaces: Interfaces) -> str:
    """Picks the address to advertise when ``bind`` is a wildcard.

    Raises:
        MissingAddress: there is no candidate.
        InvalidAddress: there is more than one.
    """
    if ":" in bind:
        family, found = (
            "public IPv6",
            [a for a in _addresses(interfaces) if ":" in a and is_public(a)],
        )
    else:
        family, found = "private IPv4", [a for a in _v4(_addresses(interfaces)) if is_private(a)]
    if not found:
        raise MissingAddress(
            f"this host has no {family} address to advertise; set bind_addr or advertise_addr"
        )
    if len(found) > 1:
        raise InvalidAddress(
            f"this host has several {family} addresses; choose one in bind_addr or advertise_addr"
        )
    return found[0]


def listen_at(hosts: Sequence[str], port: int) -> tuple[Listen, ...]:
    """A listen address for each of ``hosts``; none if ``port`` is disabled."""
    if port <= 0:
        return ()
    return tuple(
        Listen(host.removeprefix("unix://"), 0)
        if host.startswith("unix://")
        else Listen(host, port)
        for host in hosts
    )

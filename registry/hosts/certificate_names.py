"""Decides which host names and addresses a host's certificate has."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from lictor.registry.model.hosts import Host

MAX_CLAIMS: Final = 8
DEFAULT_DOMAIN: Final = "consul"
_DNS_NAME: Final = re.compile(r"[\w-]+(\.[\w-]+)*", re.ASCII)


class CertificateNames(NamedTuple):
    """What a certificate has besides its role's name and loopback."""

    names: list[str]
    addresses: list[str]


def valid_addresses(claimed: Sequence[str]) -> list[str]:
    """The first few of ``claimed``, without those that are not the IP address of a host."""
    return list(dict.fromkeys(filter(None, map(_normalized, claimed[:MAX_CLAIMS]))))


def certificate_names(
    host: Host, claimed: Sequence[str], *, source: str, members: Mapping[str, str], domain: str
) -> CertificateNames:
    """What the record of ``host`` has, and the ``claimed`` addresses that are evidently its own.

    A server is believed, since it has the CA's key. A client agent gets the address that it calls
    from (``source``), unless another member has that; on loopback the source can be any address.
    ``members`` has the address of each live member by its name.
    """
    wanted, own = valid_addresses(claimed), set(valid_addresses([source]))
    if any(ip_address(each).is_loopback for each in own):
        own = {each for each in wanted if ip_address(each).is_loopback}
    taken = {address for name, address in members.items() if name != host.name}
    recorded = {each: _normalized(each) for each in host.addresses}
    addresses = [address for address in recorded.values() if address]
    addresses += [each for each in wanted if host.server or each in own - taken]
    names = [name for name, address in recorded.items() if not address]
    return CertificateNames([name for name in names if not _is_role(name, domain)], addresses)


def name_constraints(domain: str = DEFAULT_DOMAIN, hosts: Iterable[Host] = ()) -> list[str]:
    """The DNS names, with all below them, that a new root needs for ``hosts`` and invited ones.

    IP addresses stay unconstrained, because a later host can have any.
    """
    names = (each for host in hosts for each in host.addresses if not _normalized(each))
    needed = (DEFAULT_DOMAIN, "localhost", domain.strip("."), *names)
    return sorted(filter(_DNS_NAME.fullmatch, {it.lower().removeprefix("*.") for it in needed}))


def is_permitted(name: str, constraints: Sequence[str]) -> bool:
    """Whether a root with ``constraints`` may sign for ``name``. Source: RFC 5280, 4.2.1.10."""
    suffixes = tuple(f".{each.lower().lstrip('.')}" for each in constraints)
    return not suffixes or f".{name.lower()}".endswith(suffixes)


def _is_role(name: str, domain: str) -> bool:
    """Whether ``name`` could match that of the servers of some datacenter."""
    first, _, rest = name.lower().rstrip(".").partition(".")
    return (first == "server" or "*" in first) and rest.endswith(f".{domain.strip('.').lower()}")


def _normalized(text: str) -> str:
    """The usual form of a host's IP address; empty for anything else."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    return "" if address.is_unspecified or "%" in text else str(address)

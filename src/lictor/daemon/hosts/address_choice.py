"""Which addresses an enrolled host without ``bind_addr`` may take, and in which order. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

import msgspec

from lictor.registry.config.enrolled import may_move
from lictor.registry.config.templates import InterfaceAddress


class LastAddress(msgspec.Struct, frozen=True):
    """The address that the agent last ran at, and the host's other addresses at that time."""

    address: str
    interface: str = ""
    """The network interface that had the address; empty if the interface is unknown."""
    others: dict[str, str] = msgspec.field(default_factory=dict)
    """The host's other addresses, each with its network interface."""


class Candidate(NamedTuple):
    """An address that the host has now, and at which the agent might run."""

    address: str
    is_standby: bool = False
    """Whether the host already had this address or interface while it ran at its last address.

    The last address may then only be late in coming up, so the agent waits before it switches.
    """
    is_successor: bool = False
    """Whether the address has the last address's interface or subnet, as a new DHCP lease does."""


def observed(address: str, present: Sequence[InterfaceAddress]) -> LastAddress:
    """Build the record of an agent at ``address``, on a host with the addresses ``present``."""
    others = {each.address: each.interface for each in present}
    return LastAddress(address, others.pop(address, ""), others)


def inferred(
    enrolled_at: str, certified: Sequence[str], present: Sequence[InterfaceAddress]
) -> LastAddress:
    """Infer a host's last address, if none is stored, from the addresses in its certificate."""
    known = [each for each in certified if not ip_address(each).is_loopback]
    if enrolled_at in known or not known:
        return LastAddress(enrolled_at)
    here = {each.address for each in present}
    return LastAddress(next((each for each in (*known, enrolled_at) if each in here), known[0]))


def candidates(
    last: LastAddress, enrolled_at: str, sources: Sequence[str], present: Sequence[InterfaceAddress]
) -> list[Candidate]:
    """List the addresses at which the agent might run, with the best address first.

    ``sources`` has the host's own address on the route to each server.
    """
    here, old = {each.address: each for each in present}, ip_address(last.address)
    if last.address in here:
        if last.address in sources:
            return [Candidate(last.address)]
        # A host that has left a tunnel returns to it. The order is the same in a running agent.
        first = [enrolled_at] if enrolled_at in sources else []
        kept = [Candidate(each) for each in (*first, last.address)]
    else:
        kept = []
    other_interfaces = set(last.others.values()) - {last.interface}
    found = []
    for each in sorted(present, key=lambda it: it.address not in sources):
        subnet = ip_network((each.ip, each.size), strict=False)
        is_successor = each.ip.version == old.version and (
            each.interface == last.interface or old in subnet
        )
        is_usable = each.is_forwardable and may_move(enrolled_at, each.address)
        is_wanted = each.address in sources or (is_successor and not kept)
        if is_usable and is_wanted and Candidate(each.address) not in kept:
            is_standby = each.address in last.others or each.interface in other_interfaces
            is_elsewhere = each.interface in other_interfaces
            found.append(Candidate(each.address, is_standby, is_successor and not is_elsewhere))
    return kept + sorted(found, key=lambda it: it.is_standby)

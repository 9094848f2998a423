"""Holds back calls to a new container until it is known to be unlabelled, or its ports are closed.

Docker starts a container before anybody can enter its network. But its veth is new at each start,
so a rule on the host's bridges can drop the calls to every veth that the parent has not released.
The rule works only while a lease runs in the kernel, so a failed Lictor blocks nothing for long.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from typing import Final

from lictor.connect.firewall import netlink
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.rules import SYN

from .control import HOLD_LEASE

MAX_UNCLAIMED: Final = 20.0
"""Seconds after which a veth of no listed container is released, such as that of a build."""
ENGINE_VETH: Final = re.compile(r"veth([0-9a-f]{7}|[0-9]{1,4})")
"""The names that Docker and Podman choose. Other programs' links are released at once."""


def hold_table(name: str) -> str:
    """The commands that replace the table ``name``. It holds nothing until it gets a lease."""
    lines = [hold_deletion(name), f"table bridge {name} {{"]
    lines += ["set lease { type ether_type; flags timeout; }", "set released { type iface_index; }"]
    sent, answers = [], []
    for family, kind in (("ip", "ipv4_addr"), ("ip6", "ipv6_addr")):
        flow = f"{kind} . inet_service . {kind} . inet_service"
        lines.append(
            f"set sent_{family} {{ type {flow}; flags dynamic; timeout 10s; size 65535; }}"
        )
        there = f"{family} saddr . udp sport . {family} daddr . udp dport"
        back = f"{family} daddr . udp dport . {family} saddr . udp sport"
        sent.append(f"update @sent_{family} {{ {there} }}")
        answers.append(f"{back} @sent_{family} accept")
    chains = {
        # bridges track no connections, and a new container needs the answers to its DNS queries
        "from_held": sent,
        "to_held": [
            f"{SYN} drop",  # the caller tries again after a second
            *answers,
            "udp dport 0-65535 drop",  # later fragments have no port, and are useless alone
            "meta l4proto != { 1, 6, 17, 58 } drop",  # all but ICMP, TCP, UDP and ICMPv6
        ],
    }
    for chain, rules in chains.items():
        lines += [f"chain {chain} {{", *rules, "}"]
    for hook, side, chain in (
        ("prerouting", "iif", "from_held"),
        ("forward", "oif", "to_held"),  # from a neighbor
        ("output", "oif", "to_held"),  # from the host, or through it
    ):
        held = f'meta {side} != @released {side}name "veth*" meta protocol @lease jump {chain}'
        lines += [f"chain {hook} {{ type filter hook {hook} priority filter;", held, "}"]
    return "\n".join([*lines, "}"])


def hold_deletion(name: str) -> str:
    """The commands that delete the table ``name``, if it exists."""
    return f"add table bridge {name}\ndelete table bridge {name}"


class Hold:
    """The hold of the sync ``owner``. Methods raise FirewallError or OSError."""

    def __init__(self, owner: str) -> None:
        self._name = f"lictor-hold-{re.sub('[^a-z0-9]', '', owner)[:64]}"
        self._firewall = Nftables()
        self.changes = netlink.link_changes()
        """Readable after a link has changed; then call :meth:`update`."""
        self._released = {link.number for link in _veths()}
        """What ran before this process is not starting."""
        self._held_since: dict[int, float] = {}
        self._installed: frozenset[int] | None = None

    def update(
        self,
        networks: Callable[[], tuple[Set[int], Set[int]]],
        *,
        now: float,
        renew: bool = False,
    ) -> None:
        """Release what may be called, and with ``renew`` extend the lease.

        ``networks`` gives the IDs of the networks that may be called, and of those that must not.
        """
        netlink.discard_messages(self.changes)
        links = _veths()
        self._released &= {link.number for link in links}
        held = [link for link in links if link.number not in self._released]
        callable_networks, open_units = networks() if held else ((), ())
        earlier, self._held_since = self._held_since, {}
        for link in held:
            since = earlier.get(link.number, now)
            is_unclaimed = now > since + MAX_UNCLAIMED and link.peer_network not in open_units
            is_foreign = not ENGINE_VETH.fullmatch(link.name)
            if link.peer_network in callable_networks or is_unclaimed or is_foreign:
                self._released.add(link.number)
            else:
                self._held_since[link.number] = since
        if renew or self._installed not in {None, frozenset(self._released)}:
            self._install(renew=renew)

    def close(self) -> None:
        """Lift the hold."""
        with suppress(FirewallError):  # the lease ends it too
            self._firewall.run(hold_deletion(self._name))
        self._firewall.close()
        self.changes.close()

    def _install(self, *, renew: bool) -> None:
        released = self._replacement("released", sorted(self._released))
        protocols = (f"{protocol} timeout {HOLD_LEASE * 1000:.0f}ms" for protocol in ("ip", "ip6"))
        lease = self._replacement("lease", protocols) if renew else ""
        if self._installed is not None:
            with suppress(FirewallError):  # a flush on the host has removed the table
                self._firewall.run(lease + ("" if self._installed == self._released else released))
                self._installed = frozenset(self._released)
                return
        self._firewall.run(f"{hold_table(self._name)}\n{lease}{released}")
        self._installed = frozenset(self._released)

    def _replacement(self, name: str, elements: Iterable[object]) -> str:
        text = ", ".join(map(str, elements))
        addition = f"add element bridge {self._name} {name} {{ {text} }}\n" if text else ""
        return f"flush set bridge {self._name} {name}\n{addition}"


def _veths() -> list[netlink.Link]:
    return [link for link in netlink.links() if link.name.startswith("veth")]

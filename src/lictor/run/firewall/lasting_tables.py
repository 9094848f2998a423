"""Manages *lasting tables*: firewall tables that keep a port closed while ``lictor run`` is down.

As a program, this module is the *keeper* of one run's lasting table, and the run's only process
with CAP_NET_ADMIN. The keeper puts the table back after a flush, and removes it once the run's own
program has ended, also if the run was killed. Without ``-close-port``, it also removes the table
while the program listens only on loopback. The keeper takes no orders: a byte on its standard input
only says that the run has ended cleanly. Each line of its output is a warning for the run's log.

While a run has a lasting table, a route lets its sidecar dial the program from :data:`SOURCE`.
"""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from lictor.connect.firewall import netlink, rules
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.sources import FIXED_SOURCES
from lictor.runtime.linux.addresses import own_addresses
from lictor.runtime.linux.capabilities import has_net_admin
from lictor.runtime.linux.tcp_table import local_addresses
from lictor.shell import command_line

NEEDS: Final = "it needs Linux 5.13, nftables 1.0, and CAP_NET_ADMIN for this network"
SOURCE: Final = FIXED_SOURCES[0]
STAYS_CLOSED: Final = 3
"""The keeper's exit code if it leaves the table in place."""
REPAIR_INTERVAL: Final = 2.0
END_INTERVAL: Final = 0.2
"""Seconds between two checks whether the program of a killed ``lictor run`` has ended."""


def settle(use: rules.PortUse) -> list[str]:
    """Remove obsolete firewall tables, and close the port if ``use`` asks for it without a program.

    Such a port belongs to a program that ``lictor run`` does not start. Returns notes for the
    operator on ports that are open again or stay closed. Raises FirewallError.
    """
    if not has_net_admin():  # the library would write its own complaint to standard error
        raise FirewallError("Operation not permitted")
    with closing(Nftables()) as firewall:
        listing = firewall.run("list tables inet")
        obsolete = rules.obsolete_tables(listing, use, _is_listening)
        commands = list(map(rules.deletion, obsolete))
        # A run that holds the port has its own lasting table, or is too old to work with one.
        is_held = use.port in rules.owned_ports(listing)
        if use.is_closed and not use.has_program and not is_held and is_needed(use):
            install(firewall, lambda addresses: "\n".join([*commands, _closing(use, addresses)]))
        elif commands:
            firewall.run("\n".join(commands))
    notes = []
    for name, port, claimant in rules.lasting_tables(listing):
        if name in obsolete:
            set_route(port, is_present=False)
        is_former = claimant == use.claimant and bool(use.unit)
        if not (use.is_closed if port == use.port else not is_former):
            stays = f"stays closed; to open it, run `{opening_command(name)}`"
            notes.append(f"Port {port} {'is open again' if name in obsolete else stays}")
    return notes


def is_needed(use: rules.PortUse) -> bool:
    """Whether the port of ``use`` needs a lasting table, by what listens there now."""
    return rules.needs_lasting_table(_hosts(use.port), is_required=use.is_required)


def install(firewall: Nftables, commands: Callable[[rules.OwnAddresses], str]) -> None:
    """Run ``commands`` as one transaction, without ``fib`` if necessary. Raises FirewallError."""
    try:
        firewall.run(commands(None))
    except FirewallError:  # a kernel without CONFIG_NFT_FIB_INET; any other cause fails again
        firewall.run(commands(own_addresses()))


def _closing(use: rules.PortUse, addresses: rules.OwnAddresses) -> str:
    """Commands that add the lasting table, but fail where no run could get through it."""
    trial = rules.owned_name(use.port, os.getpid())
    owned = rules.owned_table(trial, use.port, addresses, users={os.geteuid()})
    lasting = rules.lasting_table(use.lasting_name, use.port, addresses)
    return f"{owned}\ndelete table inet {trial}\n{lasting}"


def opening_command(name: str) -> str:
    """The ``nft`` command with which an operator removes the table ``name``, and opens its port."""
    return command_line("nft delete table inet {}", name)


def existing() -> list[str]:
    """Name the tables that keep ports closed between runs; none without access to the firewall."""
    try:
        return [name for name, _, _ in rules.lasting_tables(_run("list tables inet"))]
    except FirewallError:
        return []


def remove(name: str) -> None:
    """Remove the table ``name``, if it exists. Raises FirewallError."""
    _run(rules.deletion(name))


def _is_listening(port: int) -> bool:
    return bool(_hosts(port))


def _hosts(port: int) -> list[str]:
    return [host for host, _ in local_addresses([port])]


def set_route(port: int, *, is_present: bool) -> None:
    """Add or remove the route for :data:`SOURCE` that belongs to ``port``."""
    with suppress(OSError):  # without the route, the sidecar dials from an address of the host
        (netlink.allow_source if is_present else netlink.disallow_source)(SOURCE, port)


def _run(commands: str) -> str:
    """Run nftables ``commands``, and return their output.

    Each call opens a new connection, because the library's cache does not notice when the kernel
    removes a table that a socket owned.
    """
    with closing(Nftables()) as firewall:
        return firewall.run(commands)


def _content(name: str) -> str:
    try:
        return _run(f"list table inet {name}")
    except FirewallError:  # it is missing; any other cause also fails the repair
        return ""


class _Keeper:
    """Maintains the lasting table ``name`` of the run whose owned table is ``owned``."""

    def __init__(self, owned: str, name: str, port: int, *, is_required: bool) -> None:
        self._owned, self._name, self._port = owned, name, port
        self._is_required = is_required
        self._is_needed = True
        self._expected = ""
        self._addresses: list[str] = []

    def keep(self, *, has_program: bool) -> None:
        """Repair the table until the run ends, and remove what is then no longer needed."""
        self._repair()
        while not select.select([0], [], [], REPAIR_INTERVAL)[0]:
            self._repair()
        was_killed = True
        with suppress(ConnectionResetError):  # killed before it read a warning
            was_killed = not os.read(0, 1)
        self._repair()
        while has_program and was_killed and self._owned in self._holders():
            time.sleep(END_INTERVAL)
        if not set(self._holders()) - {self._owned}:  # no other run has taken over
            set_route(self._port, is_present=False)
            if has_program and not _is_listening(self._port):
                remove(self._name)

    def _holders(self) -> list[str]:
        return rules.owned_tables(_run("list tables inet"), self._port)

    def _repair(self) -> None:
        if hosts := _hosts(self._port):  # a program that is down counts as it was last seen
            self._is_needed = rules.needs_lasting_table(hosts, is_required=self._is_required)
        set_route(self._port, is_present=self._is_needed)
        found = _content(self._name)
        if not self._is_needed:
            self._expected = ""
            if found:
                remove(self._name)
            return
        is_damaged = bool(self._expected) and found != self._expected
        has_moved = "fib " not in found and own_addresses() != self._addresses
        if is_damaged or has_moved or not self._expected:
            self._addresses = own_addresses()
            with closing(Nftables()) as firewall:
                install(firewall, lambda own: rules.lasting_table(self._name, self._port, own))
            self._expected = _content(self._name)
        if is_damaged and found != self._expected:
            with suppress(BrokenPipeError):  # the run was killed
                os.write(1, b"the table was removed or changed, and has been put back\n")


def _main(owned: str, name: str, port: str, has_program: str, is_required: str = "True") -> int:
    keeper = _Keeper(owned, name, int(port), is_required=is_required == "True")
    keeper.keep(has_program=has_program == "True")
    return STAYS_CLOSED if _content(name) else 0


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))

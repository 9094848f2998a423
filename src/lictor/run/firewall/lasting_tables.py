"""Manages *lasting tables*: firewall tables that keep a port closed while ``lictor run`` is down.

As a program, this module is the *keeper* of one run's lasting table, and the run's only process
with CAP_NET_ADMIN. The keeper puts the table back after a flush, and removes it once the run's own
program has ended, also if the run was killed. The keeper takes no orders: a byte on its standard
input only says that the run has ended cleanly. Each line of its output is a warning for the run's
log.
"""

from __future__ import annotations

import os
import select
import sys
import time
from contextlib import closing, suppress
from typing import Final

from lictor.connect.firewall import rules
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.runtime.linux.tcp_table import local_addresses
from lictor.shell import command_line

NEEDS: Final = "it needs Linux 5.13, nftables 1.0, and CAP_NET_ADMIN for this network"
REPAIR_INTERVAL: Final = 2.0
END_INTERVAL: Final = 0.2
"""Seconds between two checks whether the program of a killed ``lictor run`` has ended."""


def settle(use: rules.PortUse) -> list[str]:
    """Remove obsolete firewall tables, and close the port if ``use`` asks for it without a program.

    Such a port belongs to a program that ``lictor run`` does not start. Returns notes for the
    operator on ports that are open again or stay closed. Raises FirewallError.
    """
    with closing(Nftables()) as firewall:
        listing = firewall.run("list tables inet")
        obsolete = rules.obsolete_tables(listing, use, _is_listening)
        commands = list(map(rules.deletion, obsolete))
        # A run that holds the port has its own lasting table, or is too old to work with one.
        if use.is_closed and not use.has_program and use.port not in rules.owned_ports(listing):
            commands.append(rules.lasting_table(use.lasting_name, use.port))
        if commands:
            firewall.run("\n".join(commands))
    notes = []
    for name, port, claimant in rules.lasting_tables(listing):
        is_former = claimant == use.claimant and bool(use.unit)
        if not (use.is_closed if port == use.port else not is_former):
            stays = f"stays closed; to open it, run `{opening_command(name)}`"
            notes.append(f"Port {port} {'is open again' if name in obsolete else stays}")
    return notes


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
    return any(local_addresses([port]))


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


def _keep(owned: str, name: str, port: int, *, has_program: bool) -> None:
    expected = ""

    def repair() -> None:
        nonlocal expected
        found = _content(name)
        if not found or found != expected:
            _run(rules.lasting_table(name, port))
            expected = _content(name)
        if found != expected:
            with suppress(BrokenPipeError):  # the run was killed
                os.write(1, b"the table was removed or changed, and has been put back\n")

    repair()
    while not select.select([0], [], [], REPAIR_INTERVAL)[0]:
        repair()
    was_killed = True
    with suppress(ConnectionResetError):  # killed before it read a warning
        was_killed = not os.read(0, 1)
    repair()
    while has_program and was_killed and f" {owned}\n" in _run("list tables inet"):
        time.sleep(END_INTERVAL)
    is_replaced = was_killed and port in rules.owned_ports(_run("list tables inet"))
    if has_program and not is_replaced and not _is_listening(port):
        remove(name)


if __name__ == "__main__":
    _keep(sys.argv[1], sys.argv[2], int(sys.argv[3]), has_program=sys.argv[4] == "True")

"""``-close-port``: only our own user, and so the sidecar, can connect to the program.

The rules are in a table that belongs to a socket. The kernel lets no other socket change or flush
it, and removes it with the socket's last descriptor. We, the program and its watchdog each have
one. So the rules need no repair and no cleanup, and no process keeps the privilege.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Final

import structlog

from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.rules import closed_ports_table
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.linux.capabilities import drop_net_admin
from lictor.runtime.supervision import hold_until_children_end

from .options import RunFailed
from .sockets import is_loopback, is_own_host

NO_PRIVILEGE: Final = (
    "-close-port needs the capability CAP_NET_ADMIN. Use the unit lictor-run@, run as root, give"
    " your own unit AmbientCapabilities=CAP_NET_ADMIN, or give a container --user=root and"
    " --cap-add=NET_ADMIN"
)

log = structlog.get_logger("run")


class PortCloser:
    """Leaves CAP_NET_ADMIN to one thread, until that has closed a port. Methods raise RunFailed.

    Create it before any other thread or process starts.
    """

    def __init__(self) -> None:
        self._privileged = ThreadPoolExecutor(1)
        self._privileged.submit(
            signal.pthread_sigmask, signal.SIG_BLOCK, signal.valid_signals()
        ).result()
        if not drop_privilege():
            raise RunFailed(NO_PRIVILEGE)
        try:
            Nftables().close()  # before the wait for the agent
        except FirewallError as error:
            raise RunFailed(f"-close-port cannot use the firewall; {error}") from error

    def close_port(self, address: Address, upstreams: Iterable[Address]) -> None:
        """Close the port on all addresses, until we and our children have ended.

        Other users could call as our service through the loopback ports of ``upstreams``. Those are
        closed too, unless we are root, whose programs often change their user.
        """
        private = [
            (host, it.port)
            for it in upstreams
            if os.geteuid() and not it.path and is_loopback(it.host)
            for host in (("127.0.0.1", "::1") if it.host == "localhost" else (it.host,))
        ]
        if not is_own_host(address.host):
            raise RunFailed(f"-close-port cannot close {address}, which is not on this host")
        try:
            with self._privileged:
                owner = self._privileged.submit(_install, address.port, private).result()
        except FirewallError as error:
            needs = "it needs Linux 5.13, nftables 1.0, and CAP_NET_ADMIN for this network"
            raise RunFailed(f"-close-port failed: {error}; {needs}") from error
        os.set_inheritable(owner, True)  # noqa: FBT003
        hold_until_children_end(owner)  # some programs close the descriptors that they inherit
        log.info("port closed", port=address.port)


def drop_privilege() -> bool:
    """Withhold CAP_NET_ADMIN from our children; return whether we had it. Raises RunFailed."""
    try:
        return drop_net_admin()
    except OSError as error:
        raise RunFailed(f"cannot give up CAP_NET_ADMIN: {error}") from error


def _install(port: int, upstreams: list[tuple[str, int]]) -> int:
    stem = f"lictor-port-{port}-"
    name = f"{stem}{os.getpid()}"  # a saved copy of the ruleset must not collide with a later run
    with closing(Nftables()) as firewall:
        if stem in firewall.run("list tables inet"):
            raise RunFailed(f"port {port} is closed by another lictor run, or by its program")
        firewall.run(closed_ports_table(name, [str(port)], user=os.geteuid(), upstreams=upstreams))
        return os.dup(firewall.descriptor)

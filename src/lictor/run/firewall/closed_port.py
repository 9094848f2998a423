"""``-close-port``: only the user of ``lictor run``, and so the sidecar, can reach the program.

The firewall rule is in an nftables table that a socket owns. The kernel lets no other socket change
or flush that table, and removes it when the socket's last descriptor closes. ``lictor run``, the
program and the program's watchdog each have a descriptor. Afterwards a second table, the *lasting
table*, keeps the port closed. The *keeper* process in ``lasting_tables.py`` maintains it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from typing import Final, TypeVar

import structlog

from lictor.connect.firewall import rules
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.proxycfg.snapshot import Address
from lictor.process.interpreter import python_command
from lictor.run.options import RunFailed, RunPlan
from lictor.run.registration import require_unused
from lictor.run.sockets import is_loopback, is_own_host, listening_hosts
from lictor.runtime.linux.capabilities import drop_net_admin
from lictor.runtime.supervision import hold_until_children_end
from lictor.runtime.tasks import cancel_and_wait

from . import lasting_tables
from .lasting_tables import NEEDS

T = TypeVar("T")

KEEPER_TIMEOUT: Final = 10.0
"""Seconds to wait at the end of a run for the process that maintains the lasting table."""
NO_PRIVILEGE: Final = (
    "-close-port needs the capability CAP_NET_ADMIN. Use the unit lictor-run@, run as root, give"
    " your own unit AmbientCapabilities=CAP_NET_ADMIN, or give a container --user=root and"
    " --cap-add=NET_ADMIN"
)

log = structlog.get_logger("run")


class PortCloser:
    """Closes the program's port in the firewall. Methods raise RunFailed.

    The constructor drops CAP_NET_ADMIN except in one thread, which lasts until :meth:`finish`. So
    create the object before any other thread or process starts.
    """

    def __init__(self, plan: RunPlan) -> None:
        self._plan = plan
        self._use = rules.PortUse(
            port=0,
            is_closed=True,
            has_program=bool(plan.command),
            service=plan.name,
            unit=plan.unit,
        )
        self._privileged = ThreadPoolExecutor(1)
        self._privileged.submit(  # the keeper inherits this mask
            signal.pthread_sigmask, signal.SIG_BLOCK, signal.valid_signals()
        ).result()
        if not drop_privilege():
            raise RunFailed(NO_PRIVILEGE)
        try:
            self._firewall = Nftables()
        except FirewallError as error:
            raise RunFailed(f"-close-port cannot use the firewall; {error}") from error

    @asynccontextmanager
    async def closed(self, address: Address) -> AsyncIterator[None]:
        """Close the port of ``address`` on all the host's addresses, for the ``async with`` block.

        Leave the block only after the program has ended.
        """
        if not is_own_host(address.host):
            raise RunFailed(f"-close-port cannot close {address}, which is not on this host")
        require_unused(self._plan, address)
        use = self._use = replace(self._use, port=address.port)
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                keeper = self._with_privilege(lambda: self._install(theirs))
            log.info("port closed", port=use.port)
            ours.setblocking(False)  # noqa: FBT003
            reports = asyncio.ensure_future(self._log_reports(ours))
            try:
                yield
            finally:
                await cancel_and_wait(reports)
                with suppress(OSError):  # its end has been logged
                    ours.send(b"\n")
                with suppress(subprocess.TimeoutExpired):  # it goes on alone
                    await asyncio.to_thread(keeper.wait, KEEPER_TIMEOUT)
                if keeper.returncode:
                    log.error("the port may be open", port=use.port, cause="the keeper has failed")
                elif not use.has_program or listening_hosts(use.port):
                    command = lasting_tables.opening_command(use.lasting_name)
                    log.info("port stays closed", port=use.port, to_open=command)

    def finish(self, upstreams: Iterable[Address]) -> None:
        """Close the loopback ports of ``upstreams`` to other users, and give up CAP_NET_ADMIN.

        Other users could otherwise call as this service through those ports. Under root the ports
        stay open, since root's programs often change their user. Call this method inside
        :meth:`closed`, before any child process starts.
        """
        private = [
            (host, it.port)
            for it in upstreams
            if os.geteuid() and not it.path and is_loopback(it.host)
            for host in (("127.0.0.1", "::1") if it.host == "localhost" else (it.host,))
        ]
        name = rules.owned_name(self._use.port, os.getpid())
        with self._privileged, closing(self._firewall):
            if private:
                chain = rules.private_upstreams(name, private, user=os.geteuid())
                self._with_privilege(lambda: self._firewall.run(chain))

    def _with_privilege(self, work: Callable[[], T]) -> T:
        try:
            return self._privileged.submit(work).result()
        except FirewallError as error:
            raise RunFailed(f"-close-port failed: {error}; {NEEDS}") from error
        except OSError as error:
            raise RunFailed(f"-close-port failed: {error}") from error

    def _install(self, link: socket.socket) -> subprocess.Popen[bytes]:
        """Install the firewall tables that close the port, and start the keeper process.

        The keeper, which repairs the lasting table, gets ``link`` as its standard input and output.
        """
        use, firewall = self._use, self._firewall
        for note in lasting_tables.settle(use):
            log.warning("firewall settled", note=note)
        if use.port in rules.owned_ports(firewall.run("list tables inet")):
            raise RunFailed(f"port {use.port} is closed by another lictor run, or by its program")
        name = rules.owned_name(use.port, os.getpid())
        owned = rules.owned_table(name, use.port, user=os.geteuid())
        firewall.run(f"{owned}\n{rules.lasting_table(use.lasting_name, use.port)}")
        owner = os.dup(firewall.descriptor)
        os.set_inheritable(owner, True)  # noqa: FBT003
        hold_until_children_end(owner)  # some programs close the descriptors that they inherit
        arguments = map(str, (name, use.lasting_name, use.port, use.has_program))
        return subprocess.Popen(  # noqa: S603 - our own interpreter and module
            [*python_command(), "-m", lasting_tables.__name__, *arguments],
            stdin=link.fileno(),
            stdout=link.fileno(),
            start_new_session=True,
        )

    async def _log_reports(self, link: socket.socket) -> None:
        table = self._use.lasting_name
        while report := await asyncio.get_running_loop().sock_recv(link, 4096):
            log.warning("firewall repaired", table=table, note=report.decode().strip())
        log.error("the firewall's keeper ended", table=table, fix="restart this lictor run")


def drop_privilege() -> bool:
    """Withhold CAP_NET_ADMIN from child processes; return whether this process had it.

    Raises RunFailed.
    """
    try:
        return drop_net_admin()
    except OSError as error:
        raise RunFailed(f"cannot give up CAP_NET_ADMIN: {error}") from error

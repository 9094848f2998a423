"""A closed port: only the user of ``lictor run``, and so the sidecar, can reach the program.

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
from typing import Final

import structlog

from lictor.connect.firewall import rules
from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.proxycfg.snapshot import Address
from lictor.process.interpreter import python_command
from lictor.run.options import CannotClose, RunFailed, RunPlan
from lictor.run.registration import other_listeners
from lictor.run.sidecar_users import sidecar_users
from lictor.run.sockets import is_loopback, is_own_host
from lictor.runtime.supervision import hold_until_children_end
from lictor.runtime.tasks import cancel_and_wait

from . import lasting_tables
from .lasting_tables import NEEDS

KEEPER_TIMEOUT: Final = 10.0
"""Seconds to wait at the end of a run for the process that maintains the lasting table."""

log = structlog.get_logger("run")


class PortCloser:
    """Closes the program's port in the firewall. Methods raise CannotClose or RunFailed.

    The constructor starts a thread that keeps CAP_NET_ADMIN until :meth:`finish`. So create the
    object before the other threads drop that capability.
    """

    def __init__(self, plan: RunPlan) -> None:
        self._plan = plan
        self._use = rules.PortUse(
            port=0,
            is_closed=True,
            is_required=plan.must_close_port,
            has_program=bool(plan.command),
            service=plan.name,
            unit=plan.unit,
        )
        self._users = sidecar_users(plan.data_plane)
        try:
            self._firewall = Nftables(find_descriptor=True)
        except FirewallError as error:
            raise CannotClose(str(error)) from error
        self._privileged = ThreadPoolExecutor(1)
        self._privileged.submit(  # the keeper inherits this mask
            signal.pthread_sigmask, signal.SIG_BLOCK, signal.valid_signals()
        ).result()

    @asynccontextmanager
    async def closed(self, address: Address) -> AsyncIterator[None]:
        """Close the port of ``address`` on all the host's addresses, for the ``async with`` block.

        Leave the block only after the program has ended.
        """
        if not is_own_host(address.host):
            raise CannotClose(f"{address} is not on this host")
        if others := other_listeners(self._plan, address):
            raise CannotClose(f"another program uses port {address.port} at {others[0]}")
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
                if keeper.returncode == lasting_tables.STAYS_CLOSED:
                    command = lasting_tables.opening_command(use.lasting_name)
                    log.info("port stays closed", port=use.port, to_open=command)
                elif keeper.returncode:
                    log.error("the port may be open", port=use.port, cause="the keeper has failed")

    def finish(self, upstreams: Iterable[Address]) -> None:
        """Close the loopback ports of ``upstreams`` to other users, and give up CAP_NET_ADMIN.

        Other users could otherwise call as this service through those ports. Under root the ports
        stay open, since root's programs often change their user. Call this method before any child
        process starts, and with ``upstreams`` only inside :meth:`closed`.
        """
        private = [
            (host, each.port)
            for each in upstreams
            if os.geteuid() and not each.path and is_loopback(each.host)
            for host in (("127.0.0.1", "::1") if each.host == "localhost" else (each.host,))
        ]
        name = rules.owned_name(self._use.port, os.getpid())
        with self._privileged, closing(self._firewall):
            if private:
                self._with_privilege(lambda: self._refuse_shared({port for _, port in private}))
                chain = rules.private_upstreams(name, private, user=os.geteuid())
                self._with_privilege(lambda: self._firewall.run(chain))

    def _refuse_shared(self, ports: Iterable[int]) -> None:
        """The node proxy lets instances share upstream ports. Two users would block each other."""
        if self._plan.data_plane != "node-proxy":
            return
        names = rules.owned_tables(self._firewall.run("list tables inet"))
        tables = "\n".join(self._firewall.run(f"list table inet {name}") for name in names)
        for port in ports:
            if rules.admitted_users(tables, port) - {0, os.geteuid()}:
                raise RunFailed(f"upstream port {port} is closed by another user's lictor run")

    def _with_privilege[T](self, work: Callable[[], T]) -> T:
        try:
            return self._privileged.submit(work).result()
        except FirewallError as error:
            raise CannotClose(f"{error}; {NEEDS}") from error
        except OSError as error:
            raise CannotClose(str(error)) from error

    def _install(self, link: socket.socket) -> subprocess.Popen[bytes]:
        """Install the firewall tables that close the port, and start the keeper process.

        The keeper, which repairs the lasting table, gets ``link`` as its standard input and output.
        """
        use, firewall = self._use, self._firewall
        listing = firewall.run("list tables inet")
        for other in rules.owned_tables(listing, use.port):
            users = rules.admitted_users(firewall.run(f"list table inet {other}"), use.port)
            if use.is_required or users != self._users:
                raise RunFailed(f"port {use.port} is closed by another lictor run, or its program")
        for note in lasting_tables.settle(use):
            log.warning("firewall settled", note=note)
        name = rules.owned_name(use.port, os.getpid())

        def tables(addresses: rules.OwnAddresses) -> str:
            owned = rules.owned_table(name, use.port, addresses, users=self._users)
            lasting = rules.lasting_table(use.lasting_name, use.port, addresses)
            return f"{owned}\n{lasting}" if lasting_tables.is_needed(use) else owned

        lasting_tables.install(firewall, tables)
        arguments = map(str, (name, use.lasting_name, use.port, use.has_program, use.is_required))
        try:
            keeper = subprocess.Popen(  # noqa: S603 - our own interpreter and module
                [*python_command(), "-m", lasting_tables.__name__, *arguments],
                stdin=link.fileno(),
                stdout=link.fileno(),
                start_new_session=True,
            )
        except OSError:
            firewall.run(f"delete table inet {name}")
            if f" {use.lasting_name}\n" not in listing:
                lasting_tables.remove(use.lasting_name)
            raise
        lasting_tables.set_route(use.port, is_present=lasting_tables.is_needed(use))
        owner = os.dup(firewall.descriptor)
        os.set_inheritable(owner, True)  # noqa: FBT003
        hold_until_children_end(owner)  # some programs close the descriptors that they inherit
        return keeper

    async def _log_reports(self, link: socket.socket) -> None:
        table = self._use.lasting_name
        while report := await asyncio.get_running_loop().sock_recv(link, 4096):
            log.warning("firewall repaired", table=table, note=report.decode().strip())
        log.error("the firewall's keeper ended", table=table, fix="restart this lictor run")

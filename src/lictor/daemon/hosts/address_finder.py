"""Finds the address of an enrolled host that has no ``bind_addr``.

The host keeps the address that it last ran at, and waits for that address to come up. It takes a
new address only after a server has connected to it there. A server that no other server answers
cannot get that proof. Such a server takes an address on the interface or in the subnet of its last
address, so that a lone server and a renumbered cluster can start.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, override

import msgspec
import structlog
from msgspec.structs import replace

from lictor.registry.config import Listen
from lictor.registry.config.enrolled import Route, given_addresses, missing_address
from lictor.registry.config.sections import Ports
from lictor.registry.config.templates import Interfaces
from lictor.registry.errors import Unavailable
from lictor.registry.hosts import agent_ca, renewal
from lictor.registry.hosts.credentials import FILE as CREDENTIALS_FILE
from lictor.registry.hosts.credentials import Credentials, damaged, read_credentials
from lictor.registry.membership.addresses import parse_address
from lictor.registry.rpc.host_channel import HostChannel
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .address_choice import LastAddress, candidates, inferred, observed
from .enroll import configured_servers

log = structlog.get_logger("agent")

FILE: Final = "host/address.json"

PATIENCE: Final = 30.0
"""Seconds for which a host waits for its last address, before it takes one in another of its
networks. A start that has found no address by then fails."""
RETRY: Final = 0.5
ASK_TIMEOUT: Final = 4.0


class AddressFinder:
    """Chooses the address at which an enrolled host's agent runs.

    ``given`` are the agent's settings, whose data directory has the host's credentials.
    """

    def __init__(
        self, given: Mapping[str, Any], runtime: Runtime, interfaces: Interfaces, route: Route
    ) -> None:
        self._given = given
        self._runtime = runtime
        self._interfaces = interfaces
        self._route = route
        self._path = Path(given["data_dir"]) / FILE

    async def wait(self, report: Callable[[str], None]) -> str:
        """Wait for an address at which the agent can start. Raises InvalidConfig or OSError."""
        clock, held = self._runtime.clock, self._held()
        last, began, has_reported = self._last(held), clock.now(), False
        while True:
            waited = clock.now() - began
            if address := await self._find(held, last, waited):
                if address != last.address:
                    report(f"This host moves from {last.address} to {address}")
                return address
            if waited >= PATIENCE:
                raise missing_address(last.address)
            if not has_reported:
                report(f"Waiting for {last.address}, or for another address that the servers reach")
                has_reported = True
            await clock.sleep(RETRY)

    async def replacement(self, bound: str, waited: float) -> str:
        """The address that an agent at ``bound`` should restart at; empty if it should stay.

        ``waited`` is how long :meth:`is_settled` has been false. Raises InvalidConfig or OSError.
        """
        held = self._held()
        last = replace(self._last(held), address=bound)
        address = await self._find(held, last, waited, is_running=True)
        return "" if address == bound else address

    def is_settled(self, bound: str) -> bool:
        """Whether ``bound`` is still the agent's best address. Raises InvalidConfig or OSError."""
        if ip_address(bound).is_loopback:
            return True
        held = self._held()
        assert held.enrollment is not None
        sources = self._sources(held, self._servers(held, bound))
        best = candidates(LastAddress(bound), held.enrollment.address, sources, self._interfaces())
        return bool(best) and best[0].address == bound

    async def remember(self, address: str) -> None:
        """Save ``address`` in the data directory, so that the agent's next start prefers it."""
        disk = self._runtime.disk
        try:
            content = msgspec.json.encode(observed(address, self._interfaces()))
            await disk.run_aside(partial(disk.write_atomic, self._path, content))
        except OSError as error:
            log.warning("address not stored", path=str(self._path), error=str(error))

    def _held(self) -> Credentials:
        held = read_credentials(self._given["data_dir"], self._runtime.disk.read)
        if held is None or held.enrollment is None:
            raise FileNotFoundError(f"{self._path.parent} has no credentials")
        return held

    def _last(self, held: Credentials) -> LastAddress:
        assert held.enrollment is not None
        with suppress(FileNotFoundError, ValueError):  # the certificate is the next best record
            last = msgspec.json.decode(self._runtime.disk.read(self._path), type=LastAddress)
            ip_address(last.address)
            return last
        try:
            certified = agent_ca.inspect(held.chain).addresses
        except ValueError as error:
            raise damaged(Path(self._given["data_dir"]) / CREDENTIALS_FILE, error) from error
        return inferred(held.enrollment.address, certified, self._interfaces())

    def _servers(self, held: Credentials, last: str) -> list[str]:
        """The remembered servers of this datacenter, other than this host."""
        place = held.grant.placement
        own = {last, *(each.address for each in self._interfaces())} if place.server else set()
        return [each for each in place.servers if parse_address(each, 0)[0] not in own]

    def _sources(self, held: Credentials, servers: Sequence[str]) -> list[str]:
        """This host's own address on the route to each server, except for routes to this host."""
        join, primary = self._given.get("retry_join", ()), held.grant.placement.primary_servers
        routes = ((each, self._route(each)) for each in (*join, *servers, *primary))
        return [source for to, source in routes if source and source != parse_address(to, 0)[0]]

    async def _find(
        self, held: Credentials, last: LastAddress, waited: float, *, is_running: bool = False
    ) -> str:
        """Choose the address at which the agent should run now; empty if the host should wait."""
        assert held.enrollment is not None
        if ip_address(last.address).is_loopback:
            return last.address
        servers = self._servers(held, last.address)
        sources = self._sources(held, servers)
        options = candidates(last, held.enrollment.address, sources, self._interfaces())
        has_last = any(each.address == last.address for each in options)
        if len(options) == int(has_last):
            return last.address if has_last else ""
        servers += await configured_servers(self._given, self._runtime, log.debug)
        is_answered = False
        for each in options:
            if is_running and each.address == last.address:
                break
            is_reached = await self._is_reached(held, servers, each.address)
            if is_reached:
                return "" if each.is_standby and waited < PATIENCE else each.address
            is_answered |= is_reached is not None
        if has_last:
            return last.address
        if held.grant.placement.server and not is_answered:
            for each in options:
                if each.is_successor and (waited >= PATIENCE or not each.is_standby):
                    return each.address
        return ""

    async def _is_reached(
        self, held: Credentials, servers: Sequence[str], address: str
    ) -> bool | None:
        """Whether a server can connect to this host at ``address``; ``None`` if none answers."""
        runtime, called = self._runtime, asyncio.Event()
        port = self._given.get("ports", {}).get("serf_lan", Ports().serf_lan)
        public = (*given_addresses(self._given, self._interfaces), address)[0]  # as behind NAT

        async def ask(server: str) -> bool:
            channel = HostChannel(runtime, key=held.key, root_keys=roots)
            async with runtime.clock.timeout(ASK_TIMEOUT):
                is_connected = await channel.call_back(server, Listen(public, port).text)
            if is_connected is None:  # its reply has arrived, and shows no more than that
                return channel.local_address == address
            # Another host may have the same address in the server's network.
            return is_connected and await runtime.clock.wait(called, until=runtime.clock.now() + 1)

        roots = renewal.root_keys(held.grant.roots)
        try:
            listener = await runtime.network.serve_stream(lambda: _Call(called), address, port)
        except OSError:  # the address has gone again, or is not usable yet
            return False
        tasks, verdict = [asyncio.create_task(ask(each)) for each in dict.fromkeys(servers)], None
        try:
            for answer in asyncio.as_completed(tasks):
                with suppress(Unavailable, TimeoutError):
                    if verdict := await answer:
                        break
        finally:
            await cancel_and_wait(*tasks)
            await listener.close()
        return verdict


def without_former_self(held: Credentials, address: str) -> Credentials:
    """Empty the join list in a lone server's credentials, if it has only the server's old address.

    After a move to ``address``, the server would otherwise try to join itself at the old address.
    Any other credentials are returned unchanged.
    """
    place = held.grant.placement
    if not place.server or len(place.join) != 1 or ip_address(address).is_loopback:
        return held
    former = set(agent_ca.inspect(held.chain).addresses) - {address}
    if parse_address(place.join[0], 0)[0] not in former:
        return held
    return replace(held, grant=replace(held.grant, placement=replace(place, join=())))


class _Call(asyncio.Protocol):
    """Sets ``called`` when a server's test connection arrives, and closes the connection."""

    def __init__(self, called: asyncio.Event) -> None:
        self._called = called

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._called.set()
        transport.close()

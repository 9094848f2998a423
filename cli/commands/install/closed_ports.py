"""Finds the ports that a firewall closes between this host and the servers."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from lictor.registry.config import AgentConfig, Listen
from lictor.registry.errors import Unavailable
from lictor.registry.hosts import renewal
from lictor.registry.hosts.credentials import Credentials, read_credentials
from lictor.registry.membership.addresses import parse_address
from lictor.registry.rpc.host_channel import HostChannel
from lictor.runtime.system import system_runtime

TIMEOUT: Final = 4.0
MAX_ASKED: Final = 3


def closed_own_ports(config: AgentConfig) -> list[str]:
    """Ask servers to connect to this agent's ports; return a warning for each unreachable port."""
    held = read_credentials(config.data_dir, Path.read_bytes)
    return asyncio.run(_closed_own_ports(config, held)) if held else []


async def _closed_own_ports(config: AgentConfig, held: Credentials) -> list[str]:
    runtime, own = system_runtime(), Listen(config.advertise_lan, config.ports.server).text
    channel = HostChannel(runtime, key=held.key, root_keys=renewal.root_keys(held.grant.roots))
    servers = [each for each in held.grant.placement.servers if each != own][:MAX_ASKED]

    async def connects(server: str, address: str) -> bool | None:
        with suppress(Unavailable, TimeoutError):
            async with runtime.clock.timeout(TIMEOUT):
                return await channel.call_back(server, address)
        return None

    async def problem(name: str, port: int, protocols: str) -> str:
        address = Listen(config.advertise_lan, port).text
        results = await asyncio.gather(*(connects(each, address) for each in servers))
        if False not in results or True in results:
            return ""
        return (
            f"The servers cannot connect to this host's {name} port, {address}. "
            f"Open it for {protocols}, in this host's firewall and on the way."
        )

    problems = [problem("gossip", config.ports.serf_lan, "TCP and UDP")]
    problems += [problem("server", config.ports.server, "TCP")] if config.server else []
    return list(filter(None, await asyncio.gather(*problems)))


def closed_primary_ports(config: AgentConfig) -> list[str]:
    """Try the WAN gossip ports of the primary datacenter's servers.

    Returns a warning for each port that was tried, or no warning if any port accepts a connection.
    """
    held, problems = read_credentials(config.data_dir, Path.read_bytes), []
    for address in held.grant.placement.join_wan[:MAX_ASKED] if held else ():
        try:
            with closing(socket.create_connection(parse_address(address, 0), TIMEOUT)):
                return []
        except OSError as error:
            problems.append(
                f"This host cannot connect to the primary's WAN gossip port, {address}: "
                f"{(error.strerror or str(error)).lower()}. If that server runs, open the port "
                "for TCP and UDP."
            )
    return problems

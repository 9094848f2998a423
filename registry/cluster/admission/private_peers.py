"""Refuses peers with public addresses at the cluster's ports, unless peers are authenticated.

Those ports listen on all addresses by default, since a container may be in several networks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Any, Final, cast, override

from lictor.registry.config import AgentConfig
from lictor.runtime.interfaces import Listener, Network
from lictor.runtime.rejections import Reason, Rejections

REFUSAL: Final = (
    "the peer has a public address, and there is no gossip key; set encrypt, or name a public "
    "address in bind_addr, advertise_addr, advertise_addr_wan or serf_lan_allowed_cidrs"
)


@lru_cache(maxsize=1024)
def is_public(host: str) -> bool:
    """Whether ``host`` is an address of the internet, also in its IPv4-mapped form."""
    with suppress(ValueError):  # a simulated host has a name
        address = ip_address(host)
        return (getattr(address, "ipv4_mapped", None) or address).is_global
    return False


def serves_public_peers(config: AgentConfig, *, has_gossip_key: bool) -> bool:
    """Whether peers are authenticated, or the operator has named a public address of this agent."""
    listeners = config.listeners
    bound = (each.host for each in (listeners.rpc, listeners.serf_lan, listeners.serf_wan) if each)
    is_named = any(map(is_public, (config.advertise_lan, config.advertise_wan, *bound)))
    tls = config.tls.internal_rpc
    has_tls = tls.verify_incoming or (tls.verify_outgoing and not config.server)
    return has_gossip_key or has_tls or is_named


class PrivatePeersNetwork:
    """A network whose listeners serve a public address only if the allowed CIDRs have it."""

    def __init__(self, network: Network, config: AgentConfig, refusals: Rejections) -> None:
        self._network = network
        self._refusals = refusals
        cidrs = (*config.serf_lan_allowed_cidrs, *config.serf_wan_allowed_cidrs)
        self._allowed = [ip_network(each) for each in cidrs]
        self.connect_stream = network.connect_stream
        self.connect_datagrams = network.connect_datagrams

    def _admits(self, host: str) -> bool:
        if not is_public(host):
            return True
        address = ip_address(host.removeprefix("::ffff:"))
        if any(address in network for network in self._allowed):
            return True
        self._refusals.note(host, Reason.KEY, REFUSAL)
        return False

    async def serve_stream(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
        *,
        backlog: int = 1024,
    ) -> Listener:
        """See :class:`~lictor.runtime.interfaces.Network`."""
        return await self._network.serve_stream(
            lambda: _StreamFilter(factory, self._admits), host, port, backlog=backlog
        )

    async def serve_datagrams[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, shared: bool = False
    ) -> tuple[Listener, asyncio.DatagramTransport, ProtocolT]:
        """See :class:`~lictor.runtime.interfaces.Network`."""
        inner = factory()
        filtered = _DatagramFilter(cast("asyncio.DatagramProtocol", inner), self._admits)
        listener, transport, _ = await self._network.serve_datagrams(
            lambda: filtered, host, port, shared=shared
        )
        return listener, transport, inner


class _StreamFilter(asyncio.Protocol):
    """Hands the connection of an admitted peer to a protocol of ``factory``."""

    def __init__(
        self, factory: Callable[[], asyncio.BaseProtocol], admits: Callable[[str], bool]
    ) -> None:
        self._factory = factory
        self._admits = admits

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        peer = transport.get_extra_info("peername")
        if peer is None or not self._admits(peer[0]):
            cast("asyncio.Transport", transport).abort()
            return
        protocol = self._factory()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


class _DatagramFilter(asyncio.DatagramProtocol):
    """Passes the packets of admitted peers to ``inner``."""

    def __init__(self, inner: asyncio.DatagramProtocol, admits: Callable[[str], bool]) -> None:
        self._inner = inner
        self._admits = admits

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._inner.connection_made(cast("asyncio.DatagramTransport", transport))

    @override
    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        if self._admits(addr[0]):
            self._inner.datagram_received(data, addr)

    @override
    def error_received(self, exc: Exception) -> None:
        self._inner.error_received(exc)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)

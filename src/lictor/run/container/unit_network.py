"""How the proxy's main process, which has no network of its own, connects in a unit's network."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, override

from lictor.connect.proxy.io.name_lookup import look_up_at
from lictor.connect.proxy.io.supply import SocketSupply
from lictor.runtime.system import SystemNetwork


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class SuppliedNetwork(SystemNetwork):
    """Connects from the network behind ``supply``, whose names ``name_server`` resolves."""

    def __init__(self, supply: SocketSupply, name_server: str) -> None:
        self._supply = supply
        self._look_up = partial(look_up_at, name_server, partial(supply.udp, name_server))

    @override
    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        """Connect to the IP address ``host``."""
        loop = asyncio.get_running_loop()
        with ExitStack() as on_error:
            link = on_error.enter_context(self._supply.tcp(_family_of(host)))
            link.settimeout(0.0)
            async with asyncio.timeout(timeout):
                await loop.sock_connect(link, (host, port))
            connected = await loop.create_connection(factory, sock=link)
            on_error.pop_all()
        return connected

    def connector_options(self) -> Mapping[str, Any]:
        """The arguments that make a connector of aiohttp use this network."""
        return {"resolver": self, "socket_factory": lambda found: self._supply.tcp(found[0])}

    async def resolve(self, host: str, port: int = 0, **_: object) -> list[dict[str, object]]:
        """The address of ``host``, as a resolver of aiohttp returns it. Raises OSError."""
        address = await asyncio.to_thread(self._look_up, host)
        found = {"hostname": host, "host": address, "port": port, "family": _family_of(address)}
        return [found | {"proto": 0, "flags": socket.AI_NUMERICHOST}]

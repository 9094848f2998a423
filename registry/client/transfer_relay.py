"""A client agent's snapshot transfer with another datacenter, through any local server."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import cast

import msgspec

from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.protocol import AuthenticatedCall, Call, Relayed, RelayTransfer, Returned


class TransferRelay:
    """The servers of ``datacenter``, for snapshot calls. ``send`` calls a local server."""

    def __init__(self, send: Callable[[Call], Awaitable[Returned]], datacenter: str) -> None:
        self._send = send
        self._datacenter = datacenter

    async def open(self, call: Call) -> tuple[str, Returned]:
        """Execute ``call`` at a suitable server; return its address and the result."""
        return await self._relay("", call)

    async def call(self, address: str, call: Call) -> Returned:
        """Execute ``call`` at the server ``address``."""
        return (await self._relay(address, call))[1]

    async def _relay(self, address: str, call: Call) -> tuple[str, Returned]:
        wrapped = RelayTransfer(self._datacenter, address, cast(AuthenticatedCall, call))
        relayed: Relayed = result_of(await self._send(wrapped), Relayed)
        return relayed.address, Returned(msgspec.Raw(relayed.value))

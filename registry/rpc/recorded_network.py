"""Outgoing connections for answers that a server's certificate alone must not vouch for."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import override

from lictor.runtime.interfaces import Clock, Network
from lictor.runtime.tls import Outgoing, SecuredNetwork

from .host_gate import HostGate


class RecordedNetwork(SecuredNetwork):
    """In a managed cluster, it connects only to one datacenter's recorded servers."""

    def __init__(
        self,
        network: Network,
        clock: Clock,
        outgoing: Callable[[], Outgoing | None],
        *,
        gate: HostGate,
        datacenter: str,
    ) -> None:
        super().__init__(network, clock, outgoing)
        self._gate = gate
        self._datacenter = datacenter

    @override
    async def connect_stream[ProtocolT: asyncio.BaseProtocol](
        self, factory: Callable[[], ProtocolT], host: str, port: int, *, timeout: float
    ) -> tuple[asyncio.Transport, ProtocolT]:
        stream, protocol = await super().connect_stream(factory, host, port, timeout=timeout)
        if self._gate.records is not None and self._gate.records.is_managed:
            peer = self._gate.host_at(stream)
            if peer is None or not peer.server or peer.datacenter.lower() != self._datacenter:
                stream.abort()
                raise ConnectionRefusedError(f"{host} is no recorded server of {self._datacenter}")
        return stream, protocol

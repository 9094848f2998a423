"""Recursors: the upstream name servers to which out-of-zone queries are forwarded."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, Literal, cast, override

import structlog

from lictor.runtime.interfaces import Runtime

from .codec import wire
from .codec.names import Name
from .codec.records import CNAME, Record
from .errors import MalformedMessage

log = structlog.get_logger("dns")

DNS_PORT: Final = 53

MISSED_QUERIES: Final = 3
LOG_INTERVAL: Final = 15.0
"""Seconds between two warnings about one recursor."""


def parse_recursor(text: str) -> tuple[str, int]:
    """Host and port of a recursor: ``10.0.0.1``, ``10.0.0.1:53``, ``::1`` or ``[::1]:53``.

    Raises:
        ValueError: it is none of these.
    """
    host, port = text, DNS_PORT
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        if rest:
            port = int(rest.removeprefix(":"))
    elif text.count(":") == 1:
        host, _, digits = text.partition(":")
        port = int(digits)
    ip_address(host)
    if not 0 < port < 65536:
        raise ValueError(f"invalid port {port}")
    return host, port


class Recursors:
    """The configured recursors, tried in turn until one answers."""

    def __init__(
        self,
        addresses: Sequence[str],
        runtime: Runtime,
        *,
        timeout: float,
        strategy: Literal["sequential", "random"] = "sequential",
    ) -> None:
        """``timeout`` is in seconds per recursor.

        Raises:
            ValueError: an address is invalid.
        """
        self._addresses = tuple(dict.fromkeys(map(parse_recursor, addresses)))
        self._runtime = runtime
        self._timeout = timeout
        self._strategy = strategy
        self._silences: dict[tuple[str, int], tuple[int, float]] = {}
        """By recursor: the queries since its last reply, and when that is next logged."""

    def __bool__(self) -> bool:
        return bool(self._addresses)

    async def relay(self, packet: bytes, *, tcp: bool) -> bytes | None:
        """Forward ``packet``; return the first complete, conclusive reply, or ``None``."""
        for host, port in self._order():
            if (reply := await self._conclusive(packet, host, port, tcp=tcp)) is not None:
                return reply
        return None

    async def chase(self, target: Name, qtype: int) -> Sequence[Record]:
        """The CNAME chain from the out-of-zone name ``target`` and its records of ``qtype``.

        Recursors are tried as by :meth:`relay`. A truncated reply is fetched again over TCP.
        """
        query = wire.build_query(self._runtime.secure_rng.getrandbits(16), target, qtype)
        for host, port in self._order():
            reply = await self._exchange(query, host, port, tcp=False)
            if reply is not None and int.from_bytes(reply[2:4]) & wire.TC:
                reply = await self._exchange(query, host, port, tcp=True) or reply
            if reply is None or not _is_conclusive(reply):
                continue
            try:
                return _chain(wire.parse_reply(reply).answers, target, qtype)
            except MalformedMessage as error:
                log.warning("recursor sent a malformed reply", recursor=host, error=str(error))
        return ()

    async def _conclusive(self, packet: bytes, host: str, port: int, *, tcp: bool) -> bytes | None:
        reply = await self._exchange(packet, host, port, tcp=tcp)
        if reply is None or not _is_conclusive(reply):
            return None
        try:
            return wire.whole(reply)
        except MalformedMessage as error:
            log.warning("recursor sent a malformed reply", recursor=host, error=str(error))
            return None

    def _order(self) -> list[tuple[str, int]]:
        order = list(self._addresses)
        if self._strategy == "random":
            self._runtime.rng.shuffle(order)
        return order

    async def _exchange(self, packet: bytes, host: str, port: int, *, tcp: bool) -> bytes | None:
        exchange = (_StreamExchange if tcp else _DatagramExchange)(packet)
        deadline = self._runtime.clock.now() + self._timeout
        transport: asyncio.BaseTransport | None = None
        try:
            if tcp:
                transport, _ = await self._runtime.network.connect_stream(
                    lambda: exchange, host, port, timeout=self._timeout
                )
            else:
                transport, _ = await self._runtime.network.connect_datagrams(
                    lambda: exchange, host, port
                )
            await self._runtime.clock.wait(exchange.done, until=deadline)
        except OSError as error:
            if exchange.reply is None:  # a fast one answers and closes before the connect returns
                log.debug("recursor failed", recursor=host, error=str(error))
        finally:
            if transport is not None:
                transport.close()
        if exchange.reply is None:
            self._note_silence(host, port)
        else:
            self._silences.pop((host, port), None)
        return exchange.reply

    def _note_silence(self, host: str, port: int) -> None:
        """One slow name is no fault of the recursor, so it must miss several queries in a row."""
        now = self._runtime.clock.now()
        missed, due = self._silences.get((host, port), (0, now))
        if missed + 1 >= MISSED_QUERIES and now >= due:
            log.warning("recursor does not answer", server=f"{host} port {port}")
            due = now + LOG_INTERVAL
        self._silences[host, port] = missed + 1, due


def _is_conclusive(reply: bytes) -> bool:
    return reply[3] & 0xF in (wire.NOERROR, wire.NXDOMAIN)


def _chain(answers: Sequence[Record], name: Name, qtype: int) -> list[Record]:
    """The CNAMEs from ``name`` on, then the last name's records of ``qtype``; nothing unrelated."""
    aliases = {record.owner.lower(): record for record in answers if record.type == CNAME}
    chain = []
    while (alias := aliases.pop(name, None)) is not None:
        chain.append(alias)
        name = alias.names[0].lower()
    return chain + [it for it in answers if it.type == qtype and it.owner.lower() == name]


class _Exchange:
    """One query to one recursor, and its reply."""

    def __init__(self, packet: bytes) -> None:
        self.done = asyncio.Event()
        self.reply: bytes | None = None
        self._packet = packet

    def received(self, reply: bytes) -> None:
        """Accept ``reply`` if it matches the query; ignore a spoofed or late one."""
        if self.reply is None and _belongs(self._packet, reply):
            self.reply = reply
            self.done.set()


class _DatagramExchange(_Exchange, asyncio.DatagramProtocol):
    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast("asyncio.DatagramTransport", transport).sendto(self._packet)

    @override
    def datagram_received(self, data: bytes, addr: object) -> None:
        self.received(data)

    @override
    def error_received(self, exc: Exception) -> None:
        self.done.set()


class _StreamExchange(_Exchange, asyncio.Protocol):
    def __init__(self, packet: bytes) -> None:
        super().__init__(packet)
        self._buffer = bytearray()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast("asyncio.Transport", transport).write(len(self._packet).to_bytes(2) + self._packet)

    @override
    def data_received(self, data: bytes) -> None:
        self._buffer += data[: wire.MAX_MESSAGE + 2]
        size = int.from_bytes(self._buffer[:2])
        if len(self._buffer) >= 2 + size:
            self.received(bytes(self._buffer[2 : 2 + size]))
            self.done.set()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.done.set()


def _belongs(packet: bytes, reply: bytes) -> bool:
    """Whether ``reply`` answers ``packet``: same id, and the same question if it repeats one.

    Source: RFC 5452, section 9.1.
    """
    if len(reply) < wire.HEADER_SIZE or reply[:2] != packet[:2] or not reply[2] & 0x80:
        return False
    if reply[4:6] == b"\0\0":
        return True
    try:
        name, end = wire.read_name(packet, wire.HEADER_SIZE)
        echoed, echoed_end = wire.read_name(reply, wire.HEADER_SIZE)
    except MalformedMessage:
        return False
    same_type = packet[end : end + 4] == reply[echoed_end : echoed_end + 4]
    return same_type and name.lower() == echoed.lower()

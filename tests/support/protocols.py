"""Protocols that record what they receive."""

import asyncio


class Recorder(asyncio.Protocol):
    """Records a stream's bytes, and the names of its other events in order."""

    def __init__(self):
        self.received = b""
        self.events = []
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport
        self.events.append("made")

    def data_received(self, data):
        self.received += data

    def eof_received(self):
        self.events.append("eof")

    def pause_writing(self):
        self.events.append("pause")

    def resume_writing(self):
        self.events.append("resume")

    def connection_lost(self, exc):
        self.error = exc
        self.events.append("lost")
        self.lost.set()


class Echo(Recorder):
    """Also sends everything back."""

    def data_received(self, data):
        super().data_received(data)
        self.transport.write(data)


class DatagramRecorder(asyncio.DatagramProtocol):
    """Records datagrams and their sources. ``unread`` queues the same datagrams."""

    def __init__(self):
        self.received = []
        self.sources = []
        self.unread = asyncio.Queue()

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, addr):
        self.received.append(data)
        self.sources.append(addr)
        self.unread.put_nowait(data)

    async def ask(self, packet):
        self.transport.sendto(packet)
        return await self.unread.get()

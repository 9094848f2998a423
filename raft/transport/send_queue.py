"""The send queue of one peer."""

from __future__ import annotations

import asyncio

from lictor.raft.messages import AnyMessage, AppendEntries, Heartbeat

from .stream import Stream

WAITING_LIMIT = 64
"""Messages queued for a peer that is not connected."""


class SendQueue:
    """The outgoing messages to one peer.

    While it is disconnected, votes and the newest append and heartbeat are queued, and older ones
    dropped. A new leader's first append would otherwise not be resent until a heartbeat is
    answered.
    """

    def __init__(self, peer: int) -> None:
        self.peer = peer
        self.address: str | None = None
        """Where the stream leads, or the latest attempt to open one."""
        self.stream: Stream | None = None
        self.has_messages = asyncio.Event()
        self.reconnect_now = asyncio.Event()
        """Set when the peer has connected to us, to reconnect at once."""
        self.waiting: list[AnyMessage] = []
        self.task: asyncio.Task[None] | None = None
        """The task that maintains the connection."""

    def end(self) -> None:
        """Stop connecting to the peer."""
        if self.task is not None:
            self.task.cancel()
        if self.stream is not None:
            self.stream.close()

    def keep(self, message: AnyMessage) -> None:
        """Queue ``message`` until there is a stream."""
        if isinstance(message, AppendEntries | Heartbeat):
            kind = type(message)
            self.waiting = [each for each in self.waiting if type(each) is not kind]
        self.waiting.append(message)
        del self.waiting[:-WAITING_LIMIT]

"""The interfaces between a Raft node and its transport."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Protocol, runtime_checkable

from lictor.raft.membership import Configuration
from lictor.raft.messages import AnyMessage, SnapshotHeader


class Receiver(Protocol):
    """The node that a transport delivers to."""

    @property
    def node_id(self) -> int:
        """The member's id."""

    def step(self, messages: Iterable[AnyMessage]) -> None:
        """Receive messages, in order."""

    def unreachable(self, member: int) -> None:
        """Report that the last messages to ``member`` may be lost."""

    def introduce(self, member: int, address: str) -> None:
        """Record the address that ``member`` advertises."""

    def address_of(self, member: int) -> str | None:
        """``host:port`` of ``member``, if it is known."""

    async def snapshot_piece(
        self, member: int, header: SnapshotHeader, offset: int, size: int
    ) -> bytes:
        """Read a chunk of the snapshot that ``member`` fetches.

        Raises:
            RaftError: the snapshot no longer exists.
        """


@runtime_checkable
class ClusterMember(Protocol):
    """Optional members of a :class:`Receiver` that refuses the members of other clusters."""

    @property
    def cluster_id(self) -> int:
        """The ID of its cluster; 0 while it is not known."""

    def refusal(self, member: int, cluster_id: int) -> str:
        """Why messages of ``member``, which claims ``cluster_id``, are refused; empty if not."""


@runtime_checkable
class ConfiguredMember(Protocol):
    """An optional member of a :class:`Receiver`, which helps to tell a move from a clone."""

    @property
    def configuration(self) -> Configuration:
        """The applied configuration."""


class Transport(Protocol):
    """Sends messages to the other members."""

    def attach(self, receiver: Receiver) -> None:
        """Deliver to ``receiver``, whose id is known by now."""

    def send(self, messages: Sequence[AnyMessage]) -> None:
        """Queue ``messages``, in order per receiver. They may be lost; never raises."""

    async def fetch_snapshot(
        self, member: int, header: SnapshotHeader, write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Download the snapshot that ``member`` offered, and ``write`` each piece.

        Raises:
            OSError: the download failed.
        """

    async def close(self) -> None:
        """Close every stream."""


@runtime_checkable
class LocatingTransport(Transport, Protocol):
    """A transport that checks a member's new address before it uses it."""

    def locate(self, member: int, address: str) -> None:
        """Connect to ``member``, at ``address`` if it has moved there."""

    async def answers_elsewhere(self, member: int, address: str) -> bool:
        """Whether another process answers as ``member`` at ``address``."""

    @property
    def is_shut_out(self) -> bool:
        """Whether a peer refuses this member, because it also answers at another address."""


@runtime_checkable
class ProgressTransport(Transport, Protocol):
    """A transport on which heartbeats wait behind large messages."""

    def is_receiving(self, member: int) -> bool:
        """Whether a message of ``member`` is incomplete, and its bytes keep arriving."""

"""The RPC client for saving and restoring snapshots, chunk by chunk."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, Protocol

from lictor import phrases
from lictor.registry.errors import RegistryError, Unavailable
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.rpc.codec import KINDS, result_of
from lictor.registry.rpc.protocol import (
    AbortTransfer,
    AuthenticatedCall,
    Call,
    Failed,
    FinishRestore,
    OpenRestore,
    OpenSnapshot,
    Outcome,
    ReadChunk,
    Returned,
    SnapshotCall,
    TransferHandle,
    WriteChunk,
)

from .archive import CHUNK_BYTES
from .losses import LeftOut

CallAnyServer = Callable[[Call], Awaitable[tuple[str, Returned]]]
"""Sends a call to a suitable server; returns its address and the result."""


class Connections(Protocol):
    """A way to call a server by its address."""

    async def call(self, address: str, call: Call) -> Outcome:
        """As ``ConnectionPool.call``."""


class RemoteArchiveReader:
    """An archive streamed from a server. See :class:`~.save.ArchiveReader`."""

    def __init__(
        self, callers: Connections, address: str, opened: TransferHandle, secret: str | None
    ) -> None:
        self.index = opened.index
        self.known_leader = opened.known_leader
        self.last_contact = opened.last_contact
        self._server = _Server(callers, address, secret)
        self._number = opened.number

    async def next(self) -> bytes:
        """The next chunk; empty at the end."""
        chunk: bytes = await self._server.call(ReadChunk(self._number), bytes)
        return chunk

    async def close(self) -> None:
        """Release the archive on the server."""
        with suppress(OSError, RegistryError):  # the server also releases it after a timeout
            await self._server.call(AbortTransfer(self._number))


class _Server:
    """Calls to one fixed server, since a transfer exists only where it was opened."""

    def __init__(self, callers: Connections, address: str, secret: str | None) -> None:
        self._callers = callers
        self._address = address
        self._secret = secret

    async def call(self, call: SnapshotCall, kind: Any = Any) -> Any:
        """The result of ``call``.

        Raises:
            RegistryError: it failed, or the server is gone.
        """
        sent = _with_token(call, self._secret)
        return result_of(await call_at(self._callers, self._address, sent), kind)


async def call_at(callers: Connections, address: str, call: Call) -> Returned:
    """Execute a call of a transfer that is open at ``address``; raises ``RegistryError``."""
    try:
        outcome = await callers.call(address, call)
    except OSError as error:
        raise Unavailable(f"{phrases.RPC_CALL_FAILED}{error}") from error
    if isinstance(outcome, Returned):
        return outcome
    if isinstance(outcome, Failed):
        # no RPC prefix: Consul does not mark a forwarded snapshot error either
        raise KINDS.get(outcome.kind, RegistryError)(outcome.message)
    raise Unavailable(
        f"{phrases.RPC_CALL_FAILED}the leader changed during the restore, which may still take "
        "effect"
    )


def _with_token(call: SnapshotCall, secret: str | None) -> Call:
    """``call`` with the caller's token, if there is one."""
    return call if secret is None else AuthenticatedCall(secret, call)


async def open_remote(
    callers: Connections, somewhere: CallAnyServer, *, stale: bool, secret: str | None = None
) -> RemoteArchiveReader:
    """Open a snapshot archive on a server, authorized by the token ``secret``."""
    address, returned = await somewhere(_with_token(OpenSnapshot(stale=stale), secret))
    return RemoteArchiveReader(callers, address, result_of(returned, TransferHandle), secret)


async def restore_remote(
    callers: Connections,
    somewhere: CallAnyServer,
    chunks: AsyncIterator[bytes],
    origin: Origin,
    *,
    secret: str | None = None,
    consent: Consent = NO_CONSENT,
) -> LeftOut:
    """Upload the archive in ``chunks`` to the leader and restore it; return what was skipped."""
    address, returned = await somewhere(_with_token(OpenRestore(), secret))
    number = result_of(returned, TransferHandle).number
    server = _Server(callers, address, secret)
    try:
        async for chunk in chunks:
            for start in range(0, len(chunk) or 1, CHUNK_BYTES):  # an empty one is a keep-alive
                await server.call(WriteChunk(number, chunk[start : start + CHUNK_BYTES]))
        finish = FinishRestore(number, origin, consent)
        left_out: LeftOut = await server.call(finish, LeftOut)
    except BaseException:
        with suppress(OSError, RegistryError):
            await server.call(AbortTransfer(number))
        raise
    return left_out

"""A restore at the agent that received it: its checks, the import from Consul, the dry run.

The leader only ever receives an archive to restore, in Lictor's format. So what is refused and what
is reported does not depend on the leader's release, and a dry run cannot become a restore.

Invariants
    I1  No byte is sent to the leader in a dry run, or before a refusal.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from pathlib import Path

from msgspec.structs import replace

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ACLToken
from lictor.runtime.interfaces import Runtime

from .archive import PROBE_BYTES, Meta, is_consul_archive, peek_meta
from .losses import (
    ForeignSnapshot,
    LeftOut,
    Loss,
    LossNotAccepted,
    Report,
    RevivedToken,
    counted,
    mismatch,
    report_of,
)
from .restore import Upload, log_losses


class _DryRunEnded(Exception):
    """Aborts the transfer to the leader."""


class Restore:
    """One restore request.

    The work is done while the leader's transfer reads from it. The token is thus authorized before
    an archive is examined, as for any restore.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        directory: Path | None,
        accept_loss: bool,
        dry_run: bool,
        datacenter: str | None,
        ask_leader: Callable[[Meta], Awaitable[str]] | None = None,
    ) -> None:
        """``directory`` holds the scratch files. With ``datacenter``, no other is accepted.

        ``ask_leader`` returns why the leader would refuse a snapshot as another cluster's.
        """
        self._ask_leader = ask_leader
        self._datacenter = datacenter
        self._runtime = runtime
        self._upload = Upload(runtime, directory=directory)
        self._accept_loss = accept_loss
        self._dry_run = dry_run
        self.report = Report()
        """Set by :meth:`run`."""

    async def run(
        self,
        received: AsyncIterator[bytes],
        restore: Callable[[AsyncIterator[bytes]], Awaitable[LeftOut]],
    ) -> LeftOut:
        """Have ``restore`` restore the archive in ``received``; return the counts of the losses.

        Raises:
            LossNotAccepted: it could widen access, and this is not a dry run.
            ForeignSnapshot: it is another datacenter's or cluster's, and this is not a dry run.
            RegistryError: the archive is invalid, or ``restore`` failed.
        """
        left_out: LeftOut = {}
        try:
            with suppress(_DryRunEnded):
                async with aclosing(self._for_the_leader(received)) as chunks:
                    left_out = await restore(chunks)
                log_losses(self.report.losses)
        finally:
            await self._upload.close()
        return left_out or counted(self.report.losses)

    @property
    def host_accessors(self) -> frozenset[object]:
        """After a dry run, the accessor IDs of the tokens of the snapshot's hosts."""
        return self._upload.host_accessors

    @property
    def required_settings(self) -> Sequence[Loss]:
        """For each setting that a Consul snapshot needs, the finding to report if it is off."""
        return self._upload.required_settings

    def revived_tokens(self, present: Sequence[ACLToken]) -> tuple[RevivedToken, ...]:
        """After a dry run, the snapshot's valid tokens whose secrets are not among ``present``."""
        secrets = {token.secret_id for token in metered(present)}
        now = self._runtime.clock.wall() * NANOSECONDS
        return tuple(
            RevivedToken(token.accessor_id, token.description)
            for token in metered(self._upload.tokens)
            if token.secret_id not in secrets and not 0 < token.expires_at <= now
        )

    async def _mismatch(self, meta: Meta) -> str:
        if self._datacenter is not None and (reason := mismatch(meta.datacenter, self._datacenter)):
            return reason
        return await self._ask_leader(meta) if self._ask_leader else ""

    async def _needs_no_check(self, start: bytes) -> bool:
        """Whether the archive that begins with ``start`` can go to the leader as it is."""
        meta = await self._runtime.disk.run_aside(
            lambda: None if is_consul_archive(start) else peek_meta(start)
        )
        return meta is not None and not await self._mismatch(meta)

    async def _for_the_leader(self, received: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
        """The archive to restore. An empty chunk keeps the transfer open during long work."""
        head = bytearray()
        while len(head) < PROBE_BYTES and (chunk := await anext(received, None)) is not None:
            head += chunk
            yield b""
        start = bytes(head)
        if not self._dry_run and await self._needs_no_check(start):
            yield start
            async for chunk in received:
                yield chunk
            return
        await self._upload.feed(start)
        async for chunk in received:
            await self._upload.feed(chunk)
            yield b""
        async for _ in self._upload.check_in_steps():
            yield b""
        await self._decide()
        async for chunk in self._upload.archive():
            yield chunk

    async def _decide(self) -> None:
        """Set the report; return only if the archive is to be restored."""
        upload = self._upload
        report = report_of(upload.losses, upload.differences, accept_loss=self._accept_loss)
        self.report = replace(report, interruptions=tuple(upload.interruptions))
        if reason := await self._mismatch(upload.meta):
            self.report = replace(self.report, refused=True, mismatch=reason)
        if self._dry_run:  # I1
            raise _DryRunEnded
        if reason:
            raise ForeignSnapshot(reason)
        if self.report.refused:
            raise LossNotAccepted(self.report.findings)

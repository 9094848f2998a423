"""A restore at the agent that received it: converts a Consul snapshot, and does the dry run.

The leader only ever receives an archive to restore, in Lictor's format. So what is refused and what
is reported does not depend on the leader's release, and a dry run cannot become a restore.

Invariants
    I1  No byte is sent to the leader in a dry run, or before a refusal.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path

from lictor.runtime.interfaces import Runtime

from .archive import PROBE_BYTES, is_consul_archive
from .losses import LeftOut, LossNotAccepted, Report, counted, report_of
from .restore import Upload, log_losses


class _DryRunEnded(Exception):
    """Aborts the transfer to the leader."""


class Restore:
    """One restore request.

    The work is done while the leader's transfer reads from it. The token is thus authorized before
    an archive is examined, as for any restore.
    """

    def __init__(
        self, runtime: Runtime, *, directory: Path | None, accept_loss: bool, dry_run: bool
    ) -> None:
        """``directory`` holds the scratch files."""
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

    async def _for_the_leader(self, received: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        """The archive to restore. An empty chunk keeps the transfer open during long work."""
        head = bytearray()
        while len(head) < PROBE_BYTES and (chunk := await anext(received, None)) is not None:
            head += chunk
            yield b""
        start = bytes(head)
        is_consul = await self._runtime.disk.run_aside(lambda: is_consul_archive(start))
        if not is_consul and not self._dry_run:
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
        self.report = report_of(self._upload.losses, accept_loss=self._accept_loss)
        if self._dry_run:  # I1
            raise _DryRunEnded
        if self.report.refused:
            raise LossNotAccepted(self.report.losses)
        async for chunk in self._upload.archive():
            yield chunk

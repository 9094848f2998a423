"""The audit log's file sink: a server appends each record as one line of JSON."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog

from lictor.registry.errors import InvalidConfig
from lictor.registry.state.history.audit_log import AuditLog
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import shield

log = structlog.get_logger("audit")

INTERVAL: Final = 0.25
RETRY_INTERVAL: Final = 5.0
TAIL_BYTES: Final = 1 << 20
"""More than the longest line."""

_SEQ: Final = re.compile(rb'^\{"Seq":(\d+),.*\}\n', re.MULTILINE)


class AuditFile:
    """Continues after the file's last record. It is opened for each write, so it can be rotated."""

    def __init__(self, path: Path) -> None:
        """Raises InvalidConfig if the file cannot be written."""
        self._path = path
        try:
            self._append(b"")
            with path.open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
                self._last = max(map(int, _SEQ.findall(file.read())), default=0)
        except OSError as error:
            raise InvalidConfig(f"history.audit_file: {error}") from error

    async def follow(self, audit: Callable[[], AuditLog], clock: Clock) -> None:
        """Write new records until cancelled, and then once more."""
        writing: asyncio.Future[bool] | None = None
        try:
            while True:
                await clock.sleep(INTERVAL)
                if audit().last > self._last:
                    writing = asyncio.ensure_future(asyncio.to_thread(self._write, audit()))
                    if not await shield(writing):
                        await clock.sleep(RETRY_INTERVAL)
        finally:
            if writing is not None:
                await writing
            self._write(audit())

    def _write(self, audit: AuditLog) -> bool:
        lines = audit.read(self._last, with_older=self._last > 0)  # a new file begins without gaps
        if not lines:
            return True
        try:
            self._append(b"".join(each.line + b"\n" for each in lines))
        except OSError as error:
            log.error("audit file not written", path=str(self._path), error=str(error))  # noqa: TRY400 - no traceback needed
            return False
        if self._last and (lacking := lines[-1].seq - self._last - len(lines)):
            log.error("audit file lacks records", after=self._last, count=lacking)
        self._last = lines[-1].seq
        return True

    def _append(self, content: bytes) -> None:
        """Append whole lines or nothing."""
        flags = os.O_RDWR | os.O_APPEND | os.O_CREAT
        with os.fdopen(os.open(self._path, flags, 0o600), "a+b", buffering=0) as file:
            size = file.seek(0, os.SEEK_END)
            if size and os.pread(file.fileno(), 1, size - 1) != b"\n":  # torn by a crash
                content = b"\n" + content
            if file.write(content) != len(content):
                file.truncate(size)
                raise OSError("the disk is full")
            os.fsync(file.fileno())

"""Writes a proxy's access logs: that of ``-access-log``, and that of ``AccessLogs``."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, Final

import structlog

from lictor.connect.discovery.config_entries import AccessLogs
from lictor.connect.errors import ConnectError
from lictor.connect.proxy.access_log import Access, line
from lictor.connect.proxy.parent.access_format import AccessFormat
from lictor.connect.proxy.tcp.worker_state import OK, SILENT
from lictor.process.slow_reader import SlowReader
from lictor.process.terminal import as_text
from lictor.runtime.escaping import escape_block
from lictor.runtime.interfaces import Clock
from lictor.runtime.logs.throttle import LogThrottle

REOPEN_INTERVAL: Final = 1.0
"""Seconds after which a file is opened again, so that it can be rotated."""

log = structlog.get_logger("proxy")


class AccessLogFailed(ConnectError):
    """The file of ``-access-log`` cannot be opened."""


class _Output:
    """A file that is appended to, or a standard stream."""

    def __init__(self, target: str | BinaryIO, render: Callable[[Access], bytes]) -> None:
        self._path = target if isinstance(target, str) else ""
        self._file = None if isinstance(target, str) else target
        self._render = render
        self._opened_at = 0.0
        self._reader = SlowReader()

    def open(self, now: float) -> BinaryIO:
        """The open file. Raises OSError or, for an invalid path, ValueError."""
        if self._file is None or (self._path and now - self._opened_at >= REOPEN_INTERVAL):
            flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK  # a FIFO must not block
            try:
                opened = os.fdopen(os.open(self._path, flags, 0o600), "ab")
            except OSError:
                if self._file is None:
                    raise
            else:
                self.close()
                self._file = opened
            self._opened_at = now
        return self._file

    def write(self, access: Access, now: float) -> None:
        """Write the line of ``access``. Raises as :meth:`open`."""
        file, text = self.open(now), self._render(access)
        if not (self._path or self._reader.has_room(file)):
            raise BlockingIOError("its reader is too slow")
        file.write(escape_block(as_text(text)).encode() if file.isatty() else text)
        file.flush()

    def close(self) -> None:
        """Close the file."""
        if self._path and self._file is not None:
            with suppress(OSError):  # the disk may still be full
                self._file.close()
            self._file = None


class AccessLogger:
    """Writes entries to the access logs, and failures to the log, once a second for repeats.

    ``path`` is the value of ``-access-log``. Raises AccessLogFailed if it cannot be opened.
    """

    def __init__(self, clock: Clock, path: str) -> None:
        self._clock = clock
        self._repeats = LogThrottle()
        self._settings = AccessLogs()
        self._configured: _Output | None = None
        self.headers: tuple[str, ...] = ()
        """The headers that entries must have."""
        self._flagged = _Output(sys.stdout.buffer if path == "-" else path, line) if path else None
        try:
            if self._flagged is not None:
                self._flagged.open(clock.now())
        except OSError as error:
            raise AccessLogFailed(str(error)) from error

    @property
    def enabled(self) -> bool:
        """Whether every connection and request is wanted, not only failed ones."""
        return self._flagged is not None or self._configured is not None

    def configure(self, settings: AccessLogs) -> None:
        """Apply ``settings``; with an invalid format the previous ones stay."""
        if settings == self._settings:
            return
        self._settings = settings
        try:
            format_ = AccessFormat(settings) if settings.enabled else None
        except ValueError as error:
            log.error("AccessLogs not applied", error=str(error))  # noqa: TRY400 - no traceback
            return
        if self._configured is not None:
            self._configured.close()
        self._configured, self.headers = None, ()
        if format_ is not None:
            stream = sys.stderr if settings.type == "stderr" else sys.stdout
            self._configured = _Output(settings.path or stream.buffer, format_.line)
            self.headers = format_.headers
            for name in format_.unsupported:
                log.warning("access log operator has no value in the built-in proxy", operator=name)

    def __call__(self, access: Access) -> None:
        """Log ``access``. A write error drops the line: other connections must not fail."""
        now = self._clock.now()
        of_listener = access.outcome == SILENT or (
            access.direction == "inbound" and access.outcome == "handshake"
        )
        hidden = of_listener and self._settings.disable_listener_logs
        for output in filter(None, (self._flagged, None if hidden else self._configured)):
            try:
                output.write(access, now)
            except (OSError, ValueError) as error:
                if self._repeats.due(output, now):
                    log.warning("access log not written", error=str(error))
        if access.outcome not in {OK, SILENT}:
            self._log_failure(access, now)

    def close(self) -> None:
        """Close the files."""
        for output in filter(None, (self._flagged, self._configured)):
            output.close()

    def _log_failure(self, access: Access, now: float) -> None:
        what = (access.direction, access.outcome, access.source, access.destination, access.reason)
        if not (times := self._repeats.due(what, now)):
            return
        emit = log.warning if access.outcome == "denied" else log.info
        emit(
            f"{access.direction} {'request' if access.method else 'connection'} ended",
            outcome=access.outcome,
            source=access.source,
            destination=access.destination,
            reason=access.reason,
            endpoint=access.endpoint,
            **({"times": times} if times > 1 else {}),
        )

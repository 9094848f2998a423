"""Log formatting, levels and outputs.

Lines are in Consul's format, or one JSON object each:

``    2026-11-24T10:30:30.123Z [INFO]  agent.raft: became leader: term=7 votes=3``
"""

from __future__ import annotations

import sys
from collections.abc import Callable, MutableMapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import msgspec
import structlog

from lictor.runtime.escaping import escape, escape_block
from lictor.runtime.logs.debug_log import DEBUG_LOG

from . import journal
from .slow_reader import SlowReader

LEVELS: Final = {
    "TRACE": 5, "DEBUG": 10, "INFO": 20, "WARN": 30, "ERR": 40, "ERROR": 40,
}  # fmt: skip
"""Level names that operators may use, and their weight."""

TOP_LEVEL_LOGGERS: Final = frozenset({"agent", "parent", "proxy", "run", "sync"})
"""Top-level logger names; all others get the prefix ``agent.``."""

_NAMES: Final = {
    "debug": "DEBUG", "info": "INFO", "warning": "WARN", "error": "ERROR",
    "exception": "ERROR", "critical": "ERROR",
}  # fmt: skip


class _Log:
    """What structlog writes to: one per logger name."""

    def __init__(self, name: str, write: Callable[[int, str], None]) -> None:
        self.name = name
        self.debug = partial(write, journal.DEBUG)
        self.msg = self.info = partial(write, journal.INFO)
        self.warning = partial(write, journal.WARNING)
        self.error = self.exception = self.critical = self.err = partial(write, journal.ERROR)


class _Stdout:
    """Standard output, and the number of lines that its reader was too slow for."""

    def __init__(self) -> None:
        self._reader, self._dropped = SlowReader(), 0

    def write(self, line: str) -> None:
        """Print and flush ``line``. A write error drops it: logging must never fail the caller.

        The causes are a full disk, a closed pipe, and characters that the terminal cannot encode.
        """
        if not self._reader.has_room(sys.stdout):
            self._dropped += 1
            return
        with suppress(OSError, UnicodeError):
            sys.stdout.write(escape_block(line) + "\n")
            sys.stdout.flush()
        if count := self._dropped:
            self._dropped = 0
            structlog.get_logger().warning("log lines dropped for a slow reader", count=count)
            self._dropped += count if self._dropped else 0


write_stdout: Final = _Stdout().write


def _write_log(priority: int, line: str) -> None:
    write_stdout(journal.with_priority(line, priority, sys.stdout))


class Logs:
    """Routes this process's log lines to its output and to followers, such as ``monitor``."""

    def __init__(self) -> None:
        self._level = LEVELS["INFO"]
        self._is_configured = False
        self._followers: dict[object, tuple[int, bool, Callable[[str], None]]] = {}

    def configure(
        self,
        level: str,
        *,
        json: bool,
        wall: Callable[[], float],
        write: Callable[[str], None] | None = None,
        copies: Sequence[Callable[[str], None]] = (),
    ) -> None:
        """Send every log line to ``write``, by default stdout, and to ``copies``.

        Raises:
            ValueError: there is no such level.
        """
        self._level = _weight(level)

        def output(priority: int, line: str) -> None:
            if write is None:
                _write_log(priority, line)
            else:
                write(line)
            for copy in copies:
                copy(line)

        def render(logger: _Log, method: str, event: MutableMapping[str, Any]) -> str:
            line = self._publish(logger, method, event, wall(), self._level, json=json)
            if not line:
                raise structlog.DropEvent
            return line

        structlog.configure(
            processors=[
                structlog.contextvars.merge_contextvars,
                structlog.processors.format_exc_info,
                render,
            ],
            logger_factory=lambda *names: _Log(str(names[0]) if names else "agent", output),
            cache_logger_on_first_use=False,
        )
        self._is_configured = True
        self._open()

    def publish(
        self, name: str, method: str, event: MutableMapping[str, Any], *, at: float, level: str
    ) -> str:
        """Send an embedded agent's event to followers; return its line, empty below ``level``."""
        logger = _Log(name, _write_log)
        return self._publish(logger, method, event, at, _weight(level), json=False)

    def _publish(
        self,
        logger: _Log,
        method: str,
        event: MutableMapping[str, Any],
        wall: float,
        level: int,
        *,
        json: bool,
    ) -> str:
        at = datetime.fromtimestamp(wall, UTC)
        weight = LEVELS[_NAMES.get(method, "ERROR")]
        for min_level, as_json, follow in tuple(self._followers.values()):
            if weight >= min_level:
                follow(_shown(logger, method, event, at, json=as_json))
        return _shown(logger, method, event, at, json=json) if weight >= level else ""

    def show_from(self, level: str) -> None:
        """Set the minimum level of the output.

        This has no effect before :meth:`configure`, as when Lictor is embedded in another program.

        Raises:
            ValueError: there is no such level.
        """
        self._level = _weight(level)
        self._open()

    def follow(self, level: str, write: Callable[[str], None], *, json: bool) -> Callable[[], None]:
        """Stream lines at ``level`` or above to ``write``; return a function that stops it.

        The process's own output is unaffected.

        Raises:
            ValueError: there is no such level.
        """
        key = object()
        self._followers[key] = (_weight(level), json, write)
        self._open()

        def stop() -> None:
            self._followers.pop(key, None)
            self._open()

        return stop

    def _open(self) -> None:
        """Filter at the lowest level that any output needs; lower levels cost almost nothing."""
        lowest = min([self._level, *(min_level for min_level, _, _ in self._followers.values())])
        DEBUG_LOG.is_read = lowest <= LEVELS["DEBUG"]
        if not self._is_configured:
            return  # structlog belongs to the program that embeds Lictor
        lowest = max(lowest, LEVELS["DEBUG"])  # structlog has no lower level
        lowest = min(lowest, LEVELS["WARN"])  # the doctor's conditions need every warning
        wrapper = structlog.make_filtering_bound_logger(lowest)
        structlog.configure(**{**structlog.get_config(), "wrapper_class": wrapper})


LOGS: Final = Logs()
"""The process-wide instance; structlog's configuration is global too."""


def _weight(level: str) -> int:
    """The weight of a level name. Raises ValueError for an unknown one."""
    weight = LEVELS.get(level.upper())
    if weight is None:
        names = ", ".join(LEVELS)
        message = f'the log level is "{level}"; use one of {names}'
        raise ValueError(message)
    return weight


def _shown(
    logger: _Log, method: str, event: MutableMapping[str, Any], at: datetime, *, json: bool
) -> str:
    shown = _as_json if json else _as_text
    try:
        line = shown(logger, method, dict(event), at)
        line.encode()
    except UnicodeEncodeError:  # undecodable bytes, such as in a path
        plain = {key: _plain(str(value)) for key, value in event.items()}
        line = shown(logger, method, plain, at)
    return line


def _plain(text: str) -> str:
    """``text`` with lone surrogates escaped."""
    return text.encode("utf-8", "backslashreplace").decode()


def _as_text(logger: _Log, method: str, event: MutableMapping[str, Any], at: datetime) -> str:
    time = at.strftime("%Y-%m-%dT%H:%M:%S.") + f"{at.microsecond // 1000:03d}Z"
    level = f"[{_NAMES.get(method, method.upper())}]"
    what = event.pop("event")
    trace = event.pop("exception", None)
    pairs = " ".join(f"{key}={_quoted(value)}" for key, value in event.items())
    line = f"    {time} {level:<7} {_module(logger)}: {what}"
    if pairs:
        line += f": {pairs}"
    return f"{escape(line)}\n{escape_block(str(trace))}" if trace else escape(line)


def _as_json(logger: _Log, method: str, event: MutableMapping[str, Any], at: datetime) -> str:
    line = {
        "@level": _NAMES.get(method, method).lower(),
        "@message": event.pop("event"),
        "@module": _module(logger),
        "@timestamp": at.isoformat(timespec="microseconds").replace("+00:00", "Z"),
        **event,
    }
    return msgspec.json.encode(line, enc_hook=str).decode()


def _module(logger: _Log) -> str:
    return logger.name if logger.name in TOP_LEVEL_LOGGERS else f"agent.{logger.name}"


def _quoted(value: object) -> str:
    text = str(value)
    if not text or any(char in text for char in ' "\n\t='):
        return msgspec.json.encode(text).decode()
    return text

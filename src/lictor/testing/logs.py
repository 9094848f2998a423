"""Where test agents log.

A program that has configured structlog gets their lines like any others, and its configuration is
not touched. structlog's defaults would print every line on stdout, so while agents run, their lines
are taken out of that pipeline; the program's own pass unchanged.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

import structlog

from lictor.process.log_output import LOGS
from lictor.runtime.conditions import COLLECTOR
from lictor.runtime.interfaces import Clock


class AgentLog:
    """The output of one agent: stderr, from ``level`` on."""

    def __init__(self, level: str, clock: Clock, **fields: str) -> None:
        self._level = level
        self._clock = clock
        self._fields = fields
        self.is_muted = False
        """Set when the agent has crashed: what it logs while it is taken apart never happened."""

    @contextmanager
    def context(self) -> Iterator[Context]:
        """The context in which the agent must run."""
        context = copy_context()
        context.run(_CURRENT.set, self)
        with _DIVERSION.active():
            yield context

    def write(self, name: str, method: str, event: MutableMapping[str, Any]) -> None:
        """Log ``event`` of the logger ``name``."""
        if self.is_muted:
            return
        event = structlog.processors.format_exc_info(None, method, COLLECTOR(None, method, event))
        at, fields = self._clock.wall(), {**event, **self._fields}
        if line := LOGS.publish(name, method, fields, at=at, level=self._level):
            sys.stderr.write(line + "\n")


_CURRENT: Final[ContextVar[AgentLog | None]] = ContextVar("agent_log", default=None)


class _AgentLogger(structlog.PrintLogger):
    """Marks a line as an agent's. It prints only if the program replaces the processors."""

    def __init__(self, name: str, log: AgentLog) -> None:
        super().__init__()
        self.name = name
        self.output = log


def _divert(logger: object, method: str, event: MutableMapping[str, Any]) -> Any:
    if not isinstance(logger, _AgentLogger):
        return event
    logger.output.write(logger.name, method, event)
    raise structlog.DropEvent


class _Diversion:
    """Extends structlog's defaults from the first agent's start to the last one's end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._agents = 0
        self._defaults: dict[str, Any] = {}
        """structlog's configuration without the extension; empty while that is not installed."""

    @contextmanager
    def active(self) -> Iterator[None]:
        with self._lock:
            self._agents += 1
            if not structlog.is_configured():
                self._install()
        try:
            yield
        finally:
            with self._lock:
                self._agents -= 1
                if self._defaults and not self._agents:
                    self._remove()

    def _install(self) -> None:
        self._defaults = structlog.get_config()
        processors = [_divert, *self._defaults["processors"]]
        self._default_factory = self._defaults["logger_factory"]
        structlog.configure(processors=processors, logger_factory=self._logger)

    def _remove(self) -> None:
        """Keep whatever the program has configured meanwhile."""
        config, defaults, self._defaults = structlog.get_config(), self._defaults, {}
        config["processors"] = [each for each in config["processors"] if each is not _divert]
        if config["logger_factory"] == self._logger:
            config["logger_factory"] = defaults["logger_factory"]
        if config == defaults:
            structlog.reset_defaults()
        else:
            structlog.configure(**config)

    def _logger(self, *names: Any) -> Any:
        log = _CURRENT.get()
        if log is None:
            return self._default_factory(*names)
        return _AgentLogger(str(names[0]) if names else "agent", log)


_DIVERSION: Final = _Diversion()

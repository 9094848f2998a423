"""Logs an outage of the agent once for all containers, and a refusal for its own container."""

from __future__ import annotations

import logging
from contextvars import Context
from typing import Final

import structlog

from lictor.client.core.outage import RETRIED
from lictor.client.errors import Unreachable
from lictor.connect.proxycfg.agent_api import (
    NOT_FOUND,
    AgentFailure,
    AgentRefusal,
    AgentUnreachable,
)
from lictor.connect.proxycfg.shared_agent import SharedAgent
from lictor.connect.sidecar.proxy import log_agent_status
from lictor.error_codes import ErrorCode

CLIENT_LOG: Final = logging.getLogger("lictor.client")

log = structlog.get_logger("proxy")


def log_outages(watches: SharedAgent) -> None:
    """Log the outages that ``watches`` sees, and no heartbeat that they fail."""
    watches.on_outage = _log_outage
    CLIENT_LOG.addFilter(_is_no_outage)


def _log_outage(failure: AgentUnreachable | None) -> None:
    without_container = Context()
    if failure is None:
        without_container.run(log.info, "agent reached again")
    else:
        without_container.run(log.error, "agent lost", error=str(failure))


def _is_no_outage(record: logging.LogRecord) -> bool:
    is_unreachable = any(isinstance(argument, Unreachable) for argument in record.args or ())
    return not (record.msg == RETRIED and is_unreachable)


class ContainerFailures:
    """The failing requests of one container."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def log(self, what: str, failure: AgentFailure | None) -> None:
        """As :func:`log_agent_status`, unless the agent is down or the container has ended."""
        is_missing = isinstance(failure, AgentRefusal) and failure.status == NOT_FOUND
        has_ended = is_missing and what.startswith("/v1/agent/service/")
        if failure is None:
            if what in self._logged:
                self._logged.remove(what)
                log_agent_status(what, None)
        elif failure.code is ErrorCode.ACL_NOT_FOUND:
            return  # the watcher logs a rejected token once
        elif not (has_ended or isinstance(failure, AgentUnreachable)):
            self._logged.add(what)
            log_agent_status(what, failure)

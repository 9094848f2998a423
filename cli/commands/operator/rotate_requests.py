"""The requests of a rotation, which outlast an election or a restart of the agent."""

from __future__ import annotations

from time import monotonic, sleep  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.client.core.response import Response
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode

INTERVAL: Final = 0.5
FINAL: Final = frozenset(
    {ErrorCode.PERMISSION_DENIED, ErrorCode.CONFLICT, ErrorCode.HOSTS_UNMANAGED}
)
"""Causes of a 500 that no repetition cures."""


class RetryingAgent:
    """Sends requests that are safe to repeat, each for at most ``timeout`` seconds."""

    def __init__(self, agent: HTTPClient, timeout: float) -> None:
        self._agent = agent
        self._timeout = timeout
        self._answered: set[str] = set()
        self._progress_at = monotonic()

    def send(self, method: str, path: str, body: object = b"") -> Response:
        """The response. The first request to a path is not repeated, so mistakes fail fast."""
        until = monotonic() + self._timeout
        while True:
            try:
                response = self._agent.request(method, path, body=body)
            except AgentError as error:
                may_pass = error.is_transient and error.code not in FINAL
                if not may_pass or path not in self._answered or monotonic() >= until:
                    raise
                sleep(INTERVAL)
            else:
                self._answered.add(path)
                return response

    def pause(self, *, has_progressed: bool) -> bool:
        """Wait until the next look at the cluster; ``False`` after too long without progress."""
        if has_progressed:
            self._progress_at = monotonic()
        if monotonic() >= self._progress_at + self._timeout:
            return False
        sleep(INTERVAL)
        return True

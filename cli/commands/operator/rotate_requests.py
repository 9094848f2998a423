"""The requests of a rotation, which outlast an election or a restart of the agent."""

from __future__ import annotations

from lictor.client.core.response import Response
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode

from .deadline import Deadline


class RetryingAgent:
    """Sends requests that are safe to repeat, each for at most ``timeout`` seconds."""

    def __init__(self, agent: HTTPClient, timeout: float) -> None:
        self._agent = agent
        self._timeout = timeout
        self._answered: set[str] = set()
        self._next_progress = Deadline(timeout)

    def send(self, method: str, path: str, body: object = b"") -> Response:
        """The response. The first request to a path is not repeated, so mistakes fail fast."""
        deadline = Deadline(self._timeout)
        while True:
            try:
                response = self._agent.request(method, path, body=body)
            except AgentError as error:
                # Unlike Deadline.retry: a member that has just failed causes a plain 500.
                may_pass = error.is_transient and error.code is not ErrorCode.PERMISSION_DENIED
                if not may_pass or path not in self._answered or not deadline.pause():
                    raise
            else:
                self._answered.add(path)
                return response

    def pause(self, *, has_progressed: bool) -> bool:
        """Wait until the next look at the cluster; ``False`` after too long without progress."""
        if has_progressed:
            self._next_progress = Deadline(self._timeout)
        return self._next_progress.pause()

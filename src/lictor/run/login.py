"""``-login-method``: a token from an auth method, replaced for as long as the program runs.

A token cannot be extended, so a renewal is another login. The rest of ``lictor run`` sees only a
token file that changes.

Invariant: the registration's token is logged out only after it has moved to a successor.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, NoReturn, Protocol

import structlog

from lictor.client.core.login import IssuedToken, log_in, log_out
from lictor.client.core.steps import Request, Steps
from lictor.client.errors import AgentError, BadConnectionSettings, ClientError
from lictor.error_codes import ErrorCode
from lictor.runtime.credentials import FollowedFiles, read_secret
from lictor.runtime.interfaces import Clock
from lictor.runtime.os_text import open_error

from .options import LoginPlan

log = structlog.get_logger("run")

INTERVAL: Final = 5.0
"""Seconds between two attempts to renew, and until a deleted token is noticed."""
OVERLAP: Final = 5.0
"""Seconds for which a replaced token stays valid, so that every reader of the file has moved."""


class Send(Protocol):
    """Runs steps at the agent."""

    async def __call__[T](self, steps: Steps[T], token: str, /) -> T:
        """The result of ``steps``, whose requests carry ``token``; none if it is empty."""


def read_bearer_token(path: str) -> str:
    """The bearer token in ``path``. Raises BadConnectionSettings."""
    try:
        token = read_secret(path)
    except OSError as error:
        reason = open_error(error, path)
        raise BadConnectionSettings(f"the bearer token file is unusable: {reason}") from error
    except ValueError as error:
        raise BadConnectionSettings(f"the bearer token file {path} is unusable: {error}") from error
    if not token:
        raise BadConnectionSettings(f"the bearer token file {path} is empty")
    return token


class Login:
    """The tokens of one process. ``store`` writes a secret to the token file, or raises OSError."""

    def __init__(
        self, send: Send, clock: Clock, store: Callable[[str], None], plan: LoginPlan
    ) -> None:
        self._send = send
        self._clock = clock
        self._store = store
        self._method = plan.method
        self._meta = plan.meta
        self._bearer_token = FollowedFiles(
            [plan.bearer_token_file],
            lambda: read_bearer_token(plan.bearer_token_file),
            on_error=lambda error: log.warning("kept the previous bearer token", error=str(error)),
        )
        self._tokens: list[IssuedToken] = []
        """Those that were not logged out, oldest first."""
        self._renew_at = inf
        self.on_renewal: Callable[[Exception | None], None] = lambda _: None
        """Gets the error of each attempt to stay logged in, or ``None``."""

    async def open(self) -> None:
        """Log in. Raises AgentError or OSError."""
        await self._log_in()
        self._store(self._tokens[-1].secret_id)

    def resume(self, secret: str) -> None:
        """In place of :meth:`open`: go on with the stored token, whose age is unknown."""
        self._tokens.append(IssuedToken(secret_id=secret))
        self._renew_at = self._clock.now()

    async def keep_renewed(self, move: Callable[[], Awaitable[None]]) -> NoReturn:
        """Renew until cancelled. ``move`` registers with the stored token, or raises."""
        previous: Exception | None = None
        while True:
            await self._clock.sleep(INTERVAL)
            try:
                if await self._is_due():
                    await self._log_in()
                if len(self._tokens) > 1:
                    self._store(self._tokens[-1].secret_id)
                    await self._log_out(self._tokens[1:-1])  # successors that never took over
                    await move()
                    await self._clock.sleep(OVERLAP)
                    await self._log_out(self._tokens[:-1])
            except (ClientError, OSError) as error:
                if str(error) != str(previous):
                    log.warning("failed to renew the login", error=str(error))
                previous = error
            else:
                previous = None
            self.on_renewal(previous)

    async def close(self) -> None:
        """Log out. A failure is logged: the program's own result matters more."""
        try:
            await self._log_out(self._tokens.copy())
        except ClientError as error:
            accessors = ",".join(token.accessor_id for token in self._tokens)
            log.warning("failed to log out", accessor=accessors, error=str(error))

    async def _is_due(self) -> bool:
        """Whether half of the newest token's life is over, or the token is gone."""
        if self._clock.now() >= self._renew_at:
            return True
        return not await self._send(_unless_gone(_read_own_token()), self._tokens[-1].secret_id)

    async def _log_in(self) -> None:
        sent = self._clock.now()
        token = await self._send(log_in(self._method, self._bearer_token.refresh(), self._meta), "")
        self._tokens.append(token)
        self._renew_at = sent + token.lifetime / 2
        log.info("logged in", method=self._method, accessor=token.accessor_id)

    async def _log_out(self, tokens: list[IssuedToken]) -> None:
        for token in tokens:
            await self._send(_unless_gone(log_out()), token.secret_id)
            self._tokens.remove(token)


def _read_own_token() -> Steps[None]:
    yield Request("GET", "/v1/acl/token/self")


def _unless_gone(steps: Steps[None]) -> Steps[bool]:
    """Run ``steps``; return False if their token has expired or was deleted."""
    try:
        yield from steps
    except AgentError as error:
        if error.code is not ErrorCode.ACL_NOT_FOUND:
            raise
        return False
    return True

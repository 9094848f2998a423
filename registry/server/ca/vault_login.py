"""Vault's credentials in files, and when those that Vault rejected may be sent again."""

from __future__ import annotations

from functools import partial
from math import ceil
from pathlib import Path
from typing import Any, Final

import structlog

from lictor.registry.config.secrets.files import read_required
from lictor.runtime.credentials import (
    MAX_SECRET_BYTES,
    FollowedFiles,
    RejectionBackoff,
    decode_secret,
)
from lictor.runtime.interfaces import Disk, Runtime

from .vault_config import Login

log = structlog.get_logger("connect")

LOCKING_METHODS: Final = frozenset({"approle", "ldap", "userpass"})
LOCKOUT_PAUSE: Final = 16 * 60.0
"""Seconds. By default Vault locks a user of those methods after five failed logins, and forgets
them only after 15 minutes without another."""
LOCKOUT_HINT: Final = (
    "Vault's user lockout may be the cause: look in sys/locked-users, and unlock the role or user"
    " there, or wait for the lockout to end"
)


class LoginCredentials:
    """The parameters of ``login``, with what its files hold now."""

    def __init__(self, login: Login, runtime: Runtime) -> None:
        self.path = login.path
        self._login = login
        self._runtime = runtime
        self._files: FollowedFiles[dict[str, Any]] | None = None
        self._counted = RejectionBackoff(LOCKOUT_PAUSE, LOCKOUT_PAUSE)
        """The rejections that count towards a lockout."""
        self._uncounted = RejectionBackoff(5.0, 60.0)
        self._reason = ""
        self._retry_after = 0.0

    def params(self) -> dict[str, Any]:
        """The body of a login. Raises ValueError if there is none that may be sent now."""
        if self._files is None:
            self._files = FollowedFiles(
                self._login.files.values(), self._read, on_error=log_unusable
            )
        params, now = self._files.refresh(), self._runtime.clock.now()
        if wait := max(each.delay(params, now=now) for each in (self._counted, self._uncounted)):
            raise ValueError(
                f"{self._reason}. These credentials are sent again in {ceil(wait)} s, to avoid"
                " Vault's user lockout; new ones are sent at once"
            )
        return params

    def failed(self, params: dict[str, Any], status: int, reason: str) -> str:
        """Note a failed login; return what to report. An outage delays no later attempt."""
        is_invalid = status == 400 or (status == 500 and "invalid" in reason)  # 500: older Vaults
        if not is_invalid and status not in (401, 403):
            return reason
        locks = self._login.kind in LOCKING_METHODS
        backoff = self._counted if locks and is_invalid else self._uncounted
        backoff.rejected(params, now=self._runtime.clock.now())
        self._reason = f"{reason}. {LOCKOUT_HINT}" if locks and status == 403 else reason
        return self._reason

    def accepted(self) -> None:
        """Note a successful login."""
        self._counted.accepted()
        self._uncounted.accepted()
        self._retry_after = 0.0

    def allow_retry(self) -> None:
        """End the wait at an operator's request, but too seldom to cause a lockout."""
        self._uncounted.accepted()
        now = self._runtime.clock.now()
        if self._counted.since is not None and now >= self._retry_after:
            self._counted.accepted()
            self._retry_after = now + LOCKOUT_PAUSE

    def _read(self) -> dict[str, Any]:
        params = dict(self._login.params)
        for name, path in self._login.files.items():
            try:
                params[name] = decode_secret(self._runtime.disk.read(Path(path)))
                if not params[name]:
                    raise ValueError("it is empty")
            except (OSError, ValueError) as error:
                why = error.strerror if isinstance(error, OSError) else error
                raise ValueError(f"Vault login: cannot read {path}: {why}") from None
        return params


class TokenFile:
    """A Vault token in a file of its own. While the file is unusable, the last token stays."""

    def __init__(self, path: str, disk: Disk) -> None:
        self._path = Path(path)
        self._disk = disk
        self._file: FollowedFiles[str] | None = None

    def token(self) -> str:
        """The token that the file holds now. Raises ValueError if it never had one."""
        if self._file is None:
            read = partial(read_required, self._path, self._read)
            self._file = FollowedFiles([self._path], read, on_error=log_unusable)
        return self._file.refresh()

    def _read(self, path: Path) -> str:
        token = decode_secret(self._disk.read_start(path, MAX_SECRET_BYTES + 1))
        if not token.isascii() or " " in token:
            raise ValueError("a token has no blanks, and only ASCII characters")
        return token


def log_unusable(error: Exception) -> None:
    """Log why replaced files are not in use."""
    log.warning("kept the previous vault credentials", error=str(error))

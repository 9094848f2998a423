"""Backoff and logging for work that outlasts a failing agent."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from lictor.client.errors import ClientError, PermissionDenied
from lictor.runtime.backoff import Backoff
from lictor.runtime.credentials import POLL_INTERVAL, RejectionBackoff

from .steps import Ask, Sleep, Spawn, Steps, jittered, now

FIRST_RETRY: Final = 0.1
MAX_RETRY: Final = 2.0
"""Seconds."""
MAX_DENIED_RETRY: Final = 10.0
"""Seconds between two attempts with a denied token, and so until a new permission is noticed."""
MAX_CLEANUP_TIME: Final = 300.0
"""Seconds for which a release is retried. What is not released expires."""
RETRIED: Final = "%s failed, and is retried: %s"


def log(level: str, message: str, *arguments: object, exc_info: bool = False) -> None:
    """Write to the standard logger ``lictor.client``. No command needs it, and it loads slowly."""
    import logging

    getattr(logging.getLogger("lictor.client"), level)(message, *arguments, exc_info=exc_info)


class Outage:
    """The failures in a row of the work named ``what``. Each kind of error is logged once."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._backoff = Backoff(FIRST_RETRY, MAX_RETRY)
        self._kinds: set[type[Exception]] = set()
        self.denials = RejectionBackoff(limit=MAX_DENIED_RETRY)

    def pause(self, error: Exception, *, at_most: float = inf) -> Steps[None]:
        """Count ``error``, and wait for the next attempt."""
        if type(error) not in self._kinds:
            self._kinds.add(type(error))
            log("warning", RETRIED, self._what, error)
        if isinstance(error, PermissionDenied):
            yield from self._wait_for_token(at_most)
        else:
            yield Sleep(max(min((yield from jittered(self._backoff.next())), at_most), 0))

    def end(self) -> None:
        """An attempt succeeded."""
        if self._kinds:
            log("info", "%s recovered", self._what)
            self._kinds.clear()
            self._backoff.reset()
            self.denials.accepted()

    def _wait_for_token(self, at_most: float) -> Steps[None]:
        """Wait until the denied token may be tried again, or is replaced."""
        moment = yield from now()
        until = moment + at_most
        self.denials.rejected((yield Ask.TOKEN), now=moment)
        while (left := min(self.denials.delay((yield Ask.TOKEN), now=moment), until - moment)) > 0:
            yield Sleep(min(left, POLL_INTERVAL))
            moment = yield from now()


def clean_up(what: str, attempt: Callable[[], Steps[None]]) -> Steps[None]:
    """Make one ``attempt``, and after a transient failure more in the background.

    Failures are logged and not raised: the result of the caller's block matters more.
    """
    try:
        yield from attempt()
    except ClientError as error:
        log("warning", "%s failed: %s", what, error)
        if error.is_transient:
            yield Spawn(_retry(what, attempt))


def _retry(what: str, attempt: Callable[[], Steps[None]]) -> Steps[None]:
    backoff, until = Backoff(FIRST_RETRY, MAX_RETRY), (yield from now()) + MAX_CLEANUP_TIME
    while True:
        yield Sleep((yield from jittered(backoff.next())))
        try:
            yield from attempt()
        except ClientError as error:
            if not error.is_transient or (yield from now()) >= until:
                log("warning", "%s is no longer retried: %s", what, error)
                return
        else:
            log("info", "%s recovered", what)
            return

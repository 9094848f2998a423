"""A lock for the duration of a ``with`` block, with the session that it needs.

Invariant: the holder is told of a loss before anyone else can acquire. It counts the session's TTL
on its own clock (``lease.py``), and is told before a release is sent.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final, Protocol

from lictor.client.errors import AgentError, ClientError, LockTimeout, Refused
from lictor.client.turns import Turns
from lictor.error_codes import ErrorCode

from .kv import key_path
from .lease import TIMING, Timing
from .locks import Lock
from .outage import Outage, clean_up, log
from .requests import required
from .sessions import RenewedSession, lock_options
from .steps import Sleep, Spawn, Steps, Wait, limited, now

GRACE: Final = 1.0
"""Seconds that a request may take beyond the timeout, so that a timeout of 0 makes one attempt."""
MAX_SLEEP: Final = 0.25
"""Seconds. Timers do not advance while the machine is suspended, and the lease does."""
MAX_TTL: Final = 40.0
"""Seconds. The lock delay must exceed the TTL, and the servers cap it at a minute."""


class Flag(Protocol):
    """An event of ``threading`` or of ``asyncio``."""

    def set(self) -> None:
        """Wake all who wait."""


@dataclass(frozen=True)
class HeldLock[E_co]:
    """A lock that was acquired."""

    key: str
    session: str
    fencing_token: int
    """Greater than that of every earlier holder."""
    lost: E_co
    """Set once the lock may be lost, and when the block ends."""


def timing_for(ttl: float) -> Timing:
    """The timing of ``lictor lock``, scaled to ``ttl``."""
    if not 0 < ttl <= MAX_TTL:
        raise ValueError(f"ttl must be more than 0 and at most {MAX_TTL:g} seconds, not {ttl!r}")
    return Timing(*(seconds * ttl / TIMING.ttl for seconds in TIMING))


class LockHolder[E: Flag]:
    """The resource behind :meth:`Client.lock`.

    ``event`` makes ``lost`` from a function that says whether the lock is lost at a given time.
    Of the waiters that share ``turns``, only the first has a session and asks the agent.
    ``holder`` describes this process, and becomes the value of the lock's key.
    """

    def __init__(
        self,
        prefix: str,
        *,
        timeout: float | None,
        ttl: float,
        event: Callable[[Callable[[float], bool]], E],
        turns: Turns | None = None,
        holder: Callable[[], str] = str,
    ) -> None:
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0, not {timeout!r}")
        self._prefix = key_path(required(prefix, "name").strip("/"))
        self._timeout = inf if timeout is None else timeout
        self._timing = timing_for(ttl)
        self._event = event
        self._turns = turns or Turns()
        self._holder = holder
        self._is_loss_logged = False
        self._session: RenewedSession | None = None
        self._lock: Lock | None = None
        self._lost: E | None = None

    def open(self) -> Steps[HeldLock[E]]:
        """Wait for the lock, also through elections and restarts of the agent.

        Raises:
            LockTimeout: it was not acquired in time; its cause is the last error, if any.
            AgentError: one that is not transient.
        """
        until = (yield from now()) + self._timeout
        ticket = self._turns.join(self._prefix)
        try:
            if not ticket.is_granted:
                yield Wait(ticket, self._timeout)
            if not ticket.is_granted:
                raise self._timed_out("other callers in this process are waiting for it")
            return (yield from self._acquire(until))
        finally:
            self._turns.leave(ticket)

    def close(self) -> Steps[None]:
        """Release the lock; while the agent fails, in the background."""
        release = clean_up(f"release of the lock {self._prefix}", self._give_up)
        if self._lost is None or self._session is None:
            yield from limited(release, until=-inf, grace=GRACE)
        else:
            self._lost.set()
            yield from self._log_expiry(self._session)  # a blocked loop has not noticed it
            yield from release

    def _acquire(self, until: float) -> Steps[HeldLock[E]]:
        outage = Outage(f"lock {self._prefix}")
        while True:
            cause: AgentError | None = None
            try:
                if held := (yield from limited(self._attempt(until), until=until, grace=GRACE)):
                    return held
            except AgentError as error:
                if not error.is_transient:
                    raise
                cause = error
                yield from outage.pause(error, at_most=until - (yield from now()))
            if (yield from now()) >= until:
                raise self._timed_out(cause) from cause

    def _timed_out(self, cause: object) -> LockTimeout:
        message = f"the lock {self._prefix} was not acquired in {self._timeout:g} s"
        return LockTimeout(f"{message}: {cause}" if cause else message)

    def _attempt(self, until: float) -> Steps[HeldLock[E] | None]:
        session, lock = self._session, self._lock
        if session is None or lock is None or session.lease.revoked:
            fields = {"Name": f"Lock {self._prefix}", **lock_options(self._timing)}
            self._session = session = yield from RenewedSession(fields, self._timing).open()
            self._lock = lock = Lock(self._prefix, session.id, self._holder().encode())
        try:
            if not (yield from lock.acquire(until)):
                return None
        except Refused as error:
            if error.code is ErrorCode.INVALID_SESSION:  # it ended while we waited
                session.lease.revoked = True
            raise
        if (token := (yield from lock.fencing_token())) is None:
            return None
        yield from session.begin_use(until=min(until, (yield from now()) + self._timing.ttl))
        self._lost = lost = self._event(session.lease.is_lost)
        yield Spawn(self._monitor(lock, session, lost))
        yield Spawn(self._expire(session, lost))
        return HeldLock(lock.key, session.id, token, lost)

    def _give_up(self) -> Steps[None]:
        """The session is kept for a retry: its end would start the lock delay."""
        if self._lock is not None and self._lock.may_be_held:
            try:
                yield from self._lock.release()
                yield from self._lock.clean_up()
            except ClientError as error:
                if error.is_transient:
                    raise
                log("warning", "release of the lock %s failed: %s", self._prefix, error)
        if self._session is not None:
            yield from self._session.close()

    def _monitor(self, lock: Lock, session: RenewedSession, lost: Flag) -> Steps[None]:
        """Notice a key that someone else deleted or released. An outage is left to the lease."""
        try:
            yield from lock.wait_for_loss(retries=inf)
        finally:
            session.lease.revoked = True
            lost.set()
        self._log_loss("its key or its session was removed, or the token was denied")

    def _expire(self, session: RenewedSession, lost: Flag) -> Steps[None]:
        lease = session.lease
        try:
            while not lease.is_lost(moment := (yield from now())):
                yield Sleep(min(lease.expires - moment, MAX_SLEEP))
        finally:
            lost.set()
        yield from self._log_expiry(session)

    def _log_expiry(self, session: RenewedSession) -> Steps[None]:
        if (yield from now()) >= session.lease.expires:
            self._log_loss(f"no renewal was confirmed for {self._timing.ttl:g} s")

    def _log_loss(self, reason: str) -> None:
        if not self._is_loss_logged:
            self._is_loss_logged = True
            log("warning", "the lock %s was lost: %s", self._prefix, reason)

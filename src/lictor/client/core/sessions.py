"""Sessions, and their renewal. ``lease.py`` explains the timing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, Literal, TypeAlias

from lictor.client.errors import ClientError, NotFound, Unreachable

from .api import API, Async, Sync, operation
from .lease import Lease, Timing
from .records import Session
from .requests import Read, as_records, convert, duration, get, required, write
from .steps import Request, Sleep, Spawn, Steps, now

DESTROY_TIMEOUT: Final = 3.0
"""Seconds. A session that cannot be destroyed expires."""
POLL_INTERVAL: Final = 0.05

SessionList: TypeAlias = list[Session]
_sessions = as_records(list[Session])


def create(fields: Mapping[str, object]) -> Steps[str]:
    """Create a session; return its ID."""
    response = yield from write("PUT", "/v1/session/create", body=fields)
    return convert(response.value(), Session).id


def lock_options(timing: Timing) -> dict[str, object]:
    """The session options that let a lock holder stop in time; see ``lease.py``."""
    return {"Checks": [], "NodeChecks": [], "LockDelay": duration(timing.lock_delay, "delay")}


class RenewedSession:
    """A resource: a session with ``fields``, and its lease on the local clock."""

    id = ""
    lease: Lease

    def __init__(self, fields: Mapping[str, object], timing: Timing) -> None:
        self._fields = {"TTL": duration(timing.ttl, "ttl"), **fields}
        self._timing = timing

    def open(self) -> Steps[RenewedSession]:
        """Create it, and renew it from now on. Raises AgentError."""
        sent = yield from now()
        identity = yield from create(self._fields)
        self.id, self.lease = identity, Lease(self._timing, sent=sent)
        yield Spawn(self._keep_renewed())
        return self

    def close(self) -> Steps[None]:
        """Destroy it. If the agent is unreachable, it expires by its TTL."""
        if self.id:
            with suppress(ClientError):
                yield Request("PUT", f"/v1/session/destroy/{self.id}", timeout=DESTROY_TIMEOUT)

    def begin_use(self, *, until: float) -> Steps[None]:
        """Wait for a recent renewal, because the response to an acquisition may be long delayed.

        Raises:
            Unreachable: none is confirmed by ``until``.
        """
        while not self.lease.begin_use(moment := (yield from now())):
            if self.lease.revoked or moment >= until:
                raise Unreachable("the session could not be renewed")
            yield Sleep(POLL_INTERVAL)

    def _keep_renewed(self) -> Steps[None]:
        """Each attempt runs by itself, so one that hangs delays no other."""
        while not self.lease.is_over((yield from now())):
            if self.lease.is_due((yield from now())):
                yield Spawn(self._renew())
            yield Sleep(self._timing.retry)

    def _renew(self) -> Steps[None]:
        sent = yield from now()
        try:
            path = f"/v1/session/renew/{self.id}"
            renewed = _sessions((yield Request("PUT", path, timeout=self._timing.ttl / 2)))
        except NotFound:
            self.lease.revoked = True
        except ClientError:
            return  # the lease expires unless a later attempt succeeds
        else:
            if any(session.id == self.id for session in renewed):
                self.lease.confirm(sent=sent, now=(yield from now()))


class Sessions[Mode: (Sync, Async)](API[Mode]):
    """Sessions that the caller renews. :meth:`Client.lock` has its own."""

    @operation
    def create(
        self,
        *,
        name: str = "",
        ttl: float | None = None,
        behavior: Literal["release", "delete"] = "release",
        lock_delay: float = 15.0,
        node_checks: Sequence[str] = ("serfHealth",),
    ) -> Steps[str]:
        """Create a session on the agent's node; return its ID. Times are in seconds."""
        fields: dict[str, object] = {"Name": name, "Behavior": behavior}
        fields |= {"LockDelay": duration(lock_delay, "lock_delay"), "NodeChecks": list(node_checks)}
        if ttl is not None:
            fields["TTL"] = duration(ttl, "ttl")
        return create(fields)

    @operation
    def renew(self, session: str) -> Steps[None]:
        """Restart a session's TTL. Raises NotFound if it has ended."""
        yield from write("PUT", f"/v1/session/renew/{required(session, 'session')}")

    @operation
    def destroy(self, session: str) -> Steps[None]:
        """End a session, and release its locks."""
        yield from write("PUT", f"/v1/session/destroy/{required(session, 'session')}")

    @operation
    def get(self, session: str) -> Steps[Session | None]:
        """Read a session; ``None`` if it has ended."""
        found = yield from get(Read(f"/v1/session/info/{required(session, 'session')}", _sessions))
        return next(iter(found), None)

    @operation
    def list(self) -> Steps[SessionList]:
        """List the sessions."""
        return get(Read("/v1/session/list", _sessions))

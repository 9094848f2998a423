"""Sessions that a command holds and renews while it runs. ``lease.py`` explains the timing."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from lictor.client.core.lease import TIMING, Lease, Timing
from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.runtime.watchdog import now

DESTROY_TIMEOUT: Final = 3.0
"""Seconds. A session that cannot be destroyed expires."""


class Identified(msgspec.Struct, frozen=True, rename="pascal"):
    """The session ID in a create or renew response."""

    id: str = msgspec.field(name="ID")


class Session:
    """A session and its lease on the local clock. Thread-safe."""

    def __init__(self, agent: HTTPClient, identity: str, timing: Timing, *, sent: float) -> None:
        self.id = identity
        self._agent = agent
        self._timing = timing
        self._lease = Lease(timing, sent=sent)
        self._changed = threading.Condition()

    @property
    def expires(self) -> float:
        """The instant from which nothing may rely on the session."""
        return self._lease.expires

    def is_lost(self) -> bool:
        """Whether the session may be gone. After :meth:`begin_use` that is final."""
        with self._changed:
            return self._lease.is_lost(now())

    def begin_use(self) -> None:
        """Wait for a recent renewal, because the response to an acquisition may be long delayed.

        Raises:
            AgentError: no renewal is confirmed.
        """
        lease = self._lease
        with self._changed:
            self._changed.wait_for(
                lambda: lease.revoked or lease.begin_use(now()), self._timing.ttl
            )
            if not lease.begin_use(now()):
                raise AgentError("the session could not be renewed")

    def keep_renewed(self, ended: threading.Event) -> None:
        """Renew until ``ended``. Each attempt has its own thread, so a hung one delays no other."""
        while not ended.wait(self._timing.retry) and not self._lease.revoked:
            if self._lease.is_due(now()):
                threading.Thread(target=self._renew, daemon=True).start()

    def _renew(self) -> None:
        sent = now()
        try:
            path = f"/v1/session/renew/{self.id}"
            answer = self._agent.request("PUT", path, timeout=self._timing.ttl / 2)
            renewed = answer.decode(list[Identified])
        except AgentError as error:  # the lease expires unless a later attempt succeeds
            if isinstance(error, Refused) and error.status == 404:
                with self._changed:
                    self._lease.revoked = True
                    self._changed.notify_all()
            return
        if Identified(self.id) in renewed:
            with self._changed:
                self._lease.confirm(sent=sent, now=now())
                self._changed.notify_all()


def lock_options(timing: Timing) -> dict[str, object]:
    """The session options that let a lock holder stop in time; see ``lease.py``."""
    return {"Checks": [], "NodeChecks": [], "LockDelay": f"{timing.lock_delay:g}s"}


@contextmanager
def session(
    agent: HTTPClient,
    name: str,
    *,
    behavior: str,
    more: Mapping[str, object] | None = None,
    timing: Timing = TIMING,
) -> Iterator[Session]:
    """Hold a session named ``name`` until the block ends.

    ``more`` holds further session fields. A thread renews the session; if that fails, it expires by
    its TTL and releases its locks.

    Raises:
        AgentError: it cannot be created.
    """
    body = {"Name": name, "TTL": f"{timing.ttl:g}s", **(more or {})}
    if behavior != "release":  # the default
        body["Behavior"] = behavior
    sent = now()
    identity = agent.put("/v1/session/create", body=body).decode(Identified).id
    held = Session(agent, identity, timing, sent=sent)
    ended = threading.Event()
    threading.Thread(target=held.keep_renewed, args=(ended,), daemon=True).start()
    try:
        yield held
    finally:
        ended.set()
        # If the agent is unreachable, the session expires by its TTL.
        with suppress(AgentError):
            agent.request("PUT", f"/v1/session/destroy/{identity}", timeout=DESTROY_TIMEOUT)

"""Locks and semaphores on the key-value store, compatible with Consul's clients.

A lock is one key that a session acquires. A semaphore has a key per contender, and one key with the
list of holders that changes only by check-and-set. Both end with their session: when a holder dies,
others can acquire after the session's lock delay. The servers enforce that delay for a lock. For a
semaphore this client does: a holder that never released keeps its slot while its key is delayed.

Source: Consul, ``api/lock.go`` and ``api/semaphore.go`` as described in its leader-election and
semaphore guides. The flag values are Consul's, so both tools respect each other's locks.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from typing import Any, Final

import msgspec
from typing_extensions import override

from lictor.client.errors import AgentError, Refused, Unreachable
from lictor.client.http.base import ANSWER_TIMEOUT
from lictor.client.http.blocking import HTTPClient

LOCK_FLAGS: Final = 0x2DDCCBC058A50C18
SEMAPHORE_FLAGS: Final = 0xE0F69A2BAA414DE0

WAIT: Final = "15000ms"
"""The wait time of the blocking query for a held key."""
RETRY: Final = 1.0
"""Seconds between attempts to acquire a free key during its lock delay."""
MONITOR_RETRY: Final = 2.0
"""Seconds before a failed monitor query is retried."""
REQUEST_TIMEOUT: Final = 10.0
"""The timeout of a release, in seconds; an agent waits 7 s for a leader."""
POLL_TIMEOUT: Final = 360.0
"""Seconds; a blocking query takes at most five minutes plus 1/16 jitter."""


class Conflict(AgentError):
    """The key is used for something else, or with another limit."""


class Entry(msgspec.Struct, frozen=True, rename="pascal"):
    """One key."""

    key: str
    modify_index: int
    flags: int = 0
    value: bytes | None = None
    session: str | None = None


class Holders(msgspec.Struct, frozen=True, rename="pascal"):
    """The value of a semaphore's key: its limit and its current holders."""

    limit: int
    holders: dict[str, bool]


class Exclusion(ABC):
    """The base class of lock and semaphore. Methods block; run each in its own thread."""

    def __init__(self, agent: HTTPClient, prefix: str, session: str, *, retries: int) -> None:
        self._agent = agent
        self.prefix = prefix.strip("/")
        self.key = f"{self.prefix}/.lock"
        self._session = session
        self._retries = retries

    @abstractmethod
    def acquire(self, cancelled: threading.Event) -> bool:
        """Wait until we hold it; return False once ``cancelled``.

        Raises:
            Conflict: the key is in use for something else.
            AgentError: the agent failed.
        """

    @abstractmethod
    def release(self) -> None:
        """Release it. Raises AgentError."""

    @abstractmethod
    def clean_up(self) -> bool:
        """Delete the key if it is unused; return whether it was. Raises AgentError."""

    @abstractmethod
    def _is_held(self, entries: list[Entry]) -> bool:
        """Whether ``entries`` show us as a holder."""

    def monitor(self) -> threading.Event:
        """Monitor it in a thread. The event is set on a loss, or if the monitor ends otherwise."""
        lost = threading.Event()

        def watch() -> None:
            try:
                self.wait_for_loss()
            finally:
                lost.set()

        threading.Thread(target=watch, daemon=True).start()
        return lost

    def wait_for_loss(self) -> None:
        """Return when it is lost, or when its state can no longer be read.

        A short agent outage, such as a restart, is not a loss: the session survives it.
        """
        index: str | None = None
        left = self._retries
        while True:
            try:
                entries, seen = self._read(index, consistent=True)
                is_held = self._is_held(entries)
            except AgentError as error:
                passing = isinstance(error, Unreachable) or (
                    isinstance(error, Refused) and error.status >= 500
                )
                if not passing or not left:
                    return
                left -= 1
                threading.Event().wait(MONITOR_RETRY)
                index = None
                continue
            left = self._retries
            if not is_held:
                return
            index = self._wait_behind(seen, threading.Event())

    def _read(
        self, index: str | None = None, *, consistent: bool = False, wait: str | None = None
    ) -> tuple[list[Entry], str]:
        """Read the relevant keys, and the index for the next blocking query."""
        query = {
            **self._scope(),
            "index": index,
            "wait": wait,
            "consistent": "" if consistent else None,
            "stale": None,  # overrides -stale
        }
        timeout = POLL_TIMEOUT if consistent or wait else REQUEST_TIMEOUT
        try:
            answer = self._agent.get(f"/v1/kv/{self._path()}", query, timeout=timeout)
        except Refused as refused:
            if refused.status == 404:
                return [], refused.index
            raise
        return answer.decode(list[Entry]), answer.index

    def _wait_behind(self, seen: str, cancelled: threading.Event) -> str | None:
        """The index for the next query. Without one, pause first to avoid a busy loop."""
        if seen != "0":
            return seen
        cancelled.wait(RETRY)
        return None

    def _scope(self) -> dict[str, str | None]:
        return {}

    def _path(self) -> str:
        return self.key

    def _write(self, key: str, query: dict[str, Any], value: bytes = b"") -> bool:
        timeout = REQUEST_TIMEOUT if "release" in query else ANSWER_TIMEOUT
        path = f"/v1/kv/{key}"
        return self._agent.request("PUT", path, query, body=value, timeout=timeout).decode(bool)

    def _own(self, entries: list[Entry]) -> Entry | None:
        """The lock key among ``entries``."""
        return next((one for one in entries if one.key == self.key), None)


class Lock(Exclusion):
    """A mutual exclusion lock."""

    @override
    def acquire(self, cancelled: threading.Event) -> bool:
        """Wait until we hold it."""
        index: str | None = None
        while not cancelled.is_set():
            entries, seen = self._read(index, wait=WAIT)
            entry = self._own(entries)
            if entry is not None and entry.flags != LOCK_FLAGS:
                raise Conflict("Existing key does not match lock use")
            if entry is not None and entry.session == self._session:
                return True
            if entry is not None and entry.session:
                index = self._wait_behind(seen, cancelled)
                continue
            index = None
            if self._write(self.key, {"acquire": self._session, "flags": str(LOCK_FLAGS)}):
                return True
            # Another client was faster, which the next read shows, or the lock delay is not over.
            if not any(one.session for one in self._read()[0]):
                cancelled.wait(RETRY)
        return False

    @override
    def release(self) -> None:
        """Release the key."""
        self._write(self.key, {"release": self._session, "flags": str(LOCK_FLAGS)})

    @override
    def clean_up(self) -> bool:
        """Remove the key, unless it is held again."""
        entry = self._own(self._read()[0])
        if entry is None:
            return True
        if entry.session:
            return False
        query = {"cas": str(entry.modify_index)}
        return self._agent.delete(f"/v1/kv/{self.key}", query).decode(bool)

    @override
    def _is_held(self, entries: list[Entry]) -> bool:
        entry = self._own(entries)
        return entry is not None and entry.session == self._session


class Semaphore(Exclusion):
    """A semaphore with at most ``limit`` holders."""

    def __init__(
        self, agent: HTTPClient, prefix: str, session: str, *, retries: int, limit: int
    ) -> None:
        super().__init__(agent, prefix, session, retries=retries)
        self._limit = limit
        self._contender = f"{self.prefix}/{session}"

    @override
    def acquire(self, cancelled: threading.Event) -> bool:
        """Wait for a free slot."""
        query = {"acquire": self._session, "flags": str(SEMAPHORE_FLAGS)}
        if not self._write(self._contender, query):
            raise AgentError("failed to make contender entry")
        index: str | None = None
        while not cancelled.is_set():
            entries, seen = self._read(index, wait=WAIT)
            entry = self._own(entries)
            others = self._live_holders(entries) - {self._session}
            if len(others) >= self._limit:
                index = self._wait_behind(seen, cancelled)
                continue
            index = None
            others |= self._delayed(entries)
            if len(others) >= self._limit:
                cancelled.wait(RETRY)
            elif self._store({*others, self._session}, entry):
                return True
        return False

    @override
    def release(self) -> None:
        """Remove us from the holders, retrying on check-and-set conflicts."""
        while True:
            entries, _ = self._read()
            listed = self._listed(entries)
            if self._session not in listed or self._store(
                listed - {self._session}, self._own(entries)
            ):
                break
        self._agent.delete(f"/v1/kv/{self._contender}")

    @override
    def clean_up(self) -> bool:
        """Remove the list of holders if it is empty."""
        entries, _ = self._read()
        entry = self._own(entries)
        if entry is None:
            return True
        if self._listed(entries):  # the next contender removes dead holders
            return False
        query = {"cas": str(entry.modify_index)}
        return self._agent.delete(f"/v1/kv/{self.key}", query).decode(bool)

    @override
    def _is_held(self, entries: list[Entry]) -> bool:
        return self._session in self._live_holders(entries)

    def _live_holders(self, entries: list[Entry]) -> set[str]:
        """The holders whose session still holds their own key. Raises as :meth:`_listed`."""
        return self._listed(entries) & {one.session for one in entries if one.session}

    def _delayed(self, entries: list[Entry]) -> set[str]:
        """The holders whose session ended so recently that their child may still run.

        The lock delay of a session covers its contender key, so acquiring that key tests it.
        """
        delayed = set()
        query = {"acquire": self._session, "flags": str(SEMAPHORE_FLAGS)}
        for holder in sorted(self._listed(entries) - self._live_holders(entries)):
            key = f"{self.prefix}/{holder}"
            if self._write(key, query):
                self._agent.delete(f"/v1/kv/{key}")
            else:
                delayed.add(holder)
        return delayed

    def _listed(self, entries: list[Entry]) -> set[str]:
        """All listed holders, alive or not.

        Raises:
            Conflict: the key is not a semaphore's, or has another limit.
        """
        entry = self._own(entries)
        if entry is None:
            return set()
        if entry.flags != SEMAPHORE_FLAGS:
            raise Conflict("Existing key does not match semaphore use")
        try:
            stored = msgspec.json.decode(entry.value or b"", type=Holders)
        except ValueError as error:
            raise Conflict(f"failed to decode the semaphore's holders: {error}") from error
        if stored.limit != self._limit:
            limits = f"lock: {stored.limit}, local: {self._limit}"
            raise Conflict(f"semaphore limit conflict ({limits})")
        return set(stored.holders)

    def _store(self, holders: set[str], entry: Entry | None) -> bool:
        value = Holders(limit=self._limit, holders=dict.fromkeys(sorted(holders), True))
        expected = str(entry.modify_index) if entry else "0"
        query = {"cas": expected, "flags": str(SEMAPHORE_FLAGS)}
        return self._write(self.key, query, msgspec.json.encode(value))

    @override
    def _scope(self) -> dict[str, str | None]:
        return {"recurse": ""}

    @override
    def _path(self) -> str:
        return self.prefix

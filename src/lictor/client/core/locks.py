"""Locks and semaphores on the key-value store, compatible with Consul's clients.

A lock is one key that a session acquires. A semaphore has a key per contender, and one key with the
list of holders that changes only by check-and-set. Both end with their session: when a holder dies,
others can acquire after the session's lock delay. The servers enforce that delay for a lock. For a
semaphore this client does: a holder that never released keeps its slot while its key is delayed.

Source: Consul, ``api/lock.go`` and ``api/semaphore.go`` as described in its leader-election and
semaphore guides. The flag values are Consul's, so both tools respect each other's locks.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from math import ceil, inf
from typing import Final, override

import msgspec

from lictor.client.errors import AgentError, ClientError, LockConflict, NotFound
from lictor.client.http.messages import Query

from .records import Entry
from .requests import convert, switch
from .response import Response
from .steps import Request, Sleep, Steps, now
from .watch import GRACE

LOCK_FLAGS: Final = 0x2DDCCBC058A50C18
SEMAPHORE_FLAGS: Final = 0xE0F69A2BAA414DE0

WAIT: Final = 15.0
"""The wait of a blocking query, in seconds."""
RETRY: Final = 1.0
"""Seconds between attempts to acquire a free key during its lock delay."""
MONITOR_RETRY: Final = 2.0
"""Seconds before a failed monitor query is retried."""


class Holders(msgspec.Struct, frozen=True, rename="pascal"):
    """The value of a semaphore's key: its limit and its current holders."""

    limit: int
    holders: dict[str, bool]


class Exclusion(ABC):
    """The base class of lock and semaphore, for one session. Methods raise AgentError."""

    def __init__(self, prefix: str, session: str) -> None:
        self.prefix = prefix.strip("/")
        self.key = f"{self.prefix}/.lock"
        self._session = session
        self.may_be_held = False
        """Whether a write that would acquire it was sent."""

    @abstractmethod
    def acquire(self, until: float = inf) -> Steps[bool]:
        """Wait until we hold it; return False at ``until``, after at least one attempt.

        Raises:
            LockConflict: the key is in use for something else.
        """

    @abstractmethod
    def release(self) -> Steps[None]:
        """Release it."""

    @abstractmethod
    def _is_held(self, entries: list[Entry]) -> bool:
        """Whether ``entries`` show us as a holder."""

    @abstractmethod
    def _is_used(self, entries: list[Entry]) -> bool:
        """Whether ``entries`` show any holder."""

    def clean_up(self) -> Steps[bool]:
        """Delete the key if it is unused; return whether it was."""
        entries, _ = yield from self._read()
        if (entry := self._own(entries)) is None:
            return True
        if self._is_used(entries):
            return False
        return (yield from self._write("DELETE", self.key, {"cas": str(entry.modify_index)}))

    def wait_for_loss(self, *, retries: float) -> Steps[None]:
        """Return when it is lost, or when more than ``retries`` reads in a row have failed.

        A short agent outage, such as a restart, is not a loss: the session survives it.
        """
        index: str | None = None
        left = retries
        while True:
            try:
                entries, seen = yield from self._read(index, consistent=True, wait=WAIT)
                is_held = self._is_held(entries)
            except ClientError as error:
                if not error.is_transient or not left:
                    return
                left, index = left - 1, None
                yield Sleep(MONITOR_RETRY)
                continue
            left = retries
            if not is_held:
                return
            index = yield from self._wait_behind(seen, inf)

    def _read(
        self, index: str | None = None, *, consistent: bool = False, wait: float = 0.0
    ) -> Steps[tuple[list[Entry], str]]:
        """Read the relevant keys, and the index for the next blocking query."""
        path, query = self._scope()
        query |= {
            "index": index,
            "wait": f"{max(ceil(wait * 1000), 1)}ms" if index else None,
            "consistent": switch(consistent),
            "stale": None,  # whatever the client's setting
        }
        timeout = (wait * 17 / 16 if index else 0) + GRACE
        try:
            response: Response = yield Request("GET", f"/v1/kv/{path}", query, timeout=timeout)
        except NotFound as missing:
            return [], missing.index
        return convert(response.value(), list[Entry]), response.index

    def _read_next(self, index: str | None, until: float) -> Steps[tuple[list[Entry], str]]:
        """The agent adds up to a sixteenth to a wait, which must not pass ``until``."""
        wait = min(WAIT, max(until - (yield from now()), 0) * 16 / 17)
        return (yield from self._read(index, wait=wait))

    def _wait_behind(self, seen: str, until: float) -> Steps[str | None]:
        """The index for the next query. Without one, pause first to avoid a busy loop."""
        if seen != "0":
            return seen
        yield from _pause(until)
        return None

    def _scope(self) -> tuple[str, dict[str, str | None]]:
        return self.key, {}

    def _write(self, method: str, key: str, query: Query, value: bytes = b"") -> Steps[bool]:
        response: Response = yield Request(method, f"/v1/kv/{key}", query, value, GRACE)
        return response.decode(bool)

    def _own(self, entries: list[Entry]) -> Entry | None:
        """The lock key among ``entries``."""
        return next((one for one in entries if one.key == self.key), None)


def _pause(until: float) -> Steps[None]:
    yield Sleep(max(min(RETRY, until - (yield from now())), 0))


class Lock(Exclusion):
    """A mutual exclusion lock. While we hold it, its key has ``value``."""

    def __init__(self, prefix: str, session: str, value: bytes = b"") -> None:
        super().__init__(prefix, session)
        self._value = value

    @override
    def acquire(self, until: float = inf) -> Steps[bool]:
        index: str | None = None
        while True:
            entries, seen = yield from self._read_next(index, until)
            entry = self._own(entries)
            if entry is not None and entry.flags != LOCK_FLAGS:
                raise LockConflict(
                    f"the key {self.key} exists and is no lock; choose another prefix"
                )
            if self._is_held(entries):
                return True
            if self._is_used(entries):
                index = yield from self._wait_behind(seen, until)
            else:
                index, self.may_be_held = None, True
                query = {"acquire": self._session, "flags": str(LOCK_FLAGS)}
                if (yield from self._write("PUT", self.key, query, self._value)):
                    return True
                # Another client was faster, which the next read shows, or the lock delay runs.
                if not self._is_used((yield from self._read())[0]):
                    yield from _pause(until)
            if (yield from now()) >= until:
                return False

    def fencing_token(self) -> Steps[int | None]:
        """The index at which we acquired it, or ``None`` if we no longer hold it.

        The key's ``LockIndex`` would begin again whenever the key is cleaned up.
        """
        entries, _ = yield from self._read(consistent=True)
        return entries[0].modify_index if self._is_held(entries) else None

    @override
    def release(self) -> Steps[None]:
        yield from self._write(
            "PUT", self.key, {"release": self._session, "flags": str(LOCK_FLAGS)}
        )

    @override
    def _is_held(self, entries: list[Entry]) -> bool:
        entry = self._own(entries)
        return entry is not None and entry.session == self._session

    @override
    def _is_used(self, entries: list[Entry]) -> bool:
        return any(entry.session for entry in entries)


class Semaphore(Exclusion):
    """A semaphore with at most ``limit`` holders."""

    def __init__(self, prefix: str, session: str, *, limit: int) -> None:
        super().__init__(prefix, session)
        self._limit = limit
        self._claim = {"acquire": session, "flags": str(SEMAPHORE_FLAGS)}

    @override
    def acquire(self, until: float = inf) -> Steps[bool]:
        self.may_be_held = True
        if not (yield from self._write("PUT", f"{self.prefix}/{self._session}", self._claim)):
            raise AgentError("the session could not lock its own key below the semaphore's prefix")
        index: str | None = None
        while True:
            entries, seen = yield from self._read_next(index, until)
            others = self._live_holders(entries) - {self._session}
            if len(others) >= self._limit:
                index = yield from self._wait_behind(seen, until)
            else:
                index = None
                others |= yield from self._delayed(entries)
                if len(others) >= self._limit:
                    yield from _pause(until)
                elif (yield from self._store({*others, self._session}, entries)):
                    return True
            if (yield from now()) >= until:
                return False

    @override
    def release(self) -> Steps[None]:
        """Remove us from the holders, retrying on check-and-set conflicts."""
        while True:
            entries, _ = yield from self._read()
            listed = self._listed(entries)
            if self._session not in listed:
                break
            if (yield from self._store(listed - {self._session}, entries)):
                break
        yield Request("DELETE", f"/v1/kv/{self.prefix}/{self._session}")

    @override
    def _is_held(self, entries: list[Entry]) -> bool:
        return self._session in self._live_holders(entries)

    @override
    def _is_used(self, entries: list[Entry]) -> bool:
        return bool(self._listed(entries))  # the next contender removes dead holders

    def _live_holders(self, entries: list[Entry]) -> set[str]:
        """The holders whose session still holds their own key. Raises as :meth:`_listed`."""
        return self._listed(entries) & {one.session for one in entries if one.session}

    def _delayed(self, entries: list[Entry]) -> Steps[set[str]]:
        """The holders whose session ended so recently that their child may still run.

        The lock delay of a session covers its contender key, so acquiring that key tests it.
        """
        delayed = set()
        for holder in sorted(self._listed(entries) - self._live_holders(entries)):
            key = f"{self.prefix}/{holder}"
            if (yield from self._write("PUT", key, self._claim)):
                yield Request("DELETE", f"/v1/kv/{key}")
            else:
                delayed.add(holder)
        return delayed

    def _listed(self, entries: list[Entry]) -> set[str]:
        """All listed holders, alive or not.

        Raises:
            LockConflict: the key is not a semaphore's, or has another limit.
        """
        entry = self._own(entries)
        if entry is None:
            return set()
        if entry.flags != SEMAPHORE_FLAGS:
            raise LockConflict(
                f"the key {self.key} exists and is no semaphore; choose another prefix"
            )
        try:
            stored = msgspec.json.decode(entry.value, type=Holders)
        except ValueError as error:
            raise LockConflict(f"failed to decode the semaphore's holders: {error}") from error
        if stored.limit != self._limit:
            limits = f"its holders use {stored.limit}, and this caller {self._limit}"
            raise LockConflict(f"all users of a semaphore need the same limit: {limits}")
        return set(stored.holders)

    def _store(self, holders: set[str], entries: list[Entry]) -> Steps[bool]:
        value = Holders(limit=self._limit, holders=dict.fromkeys(sorted(holders), True))
        entry = self._own(entries)
        query = {"cas": str(entry.modify_index if entry else 0), "flags": str(SEMAPHORE_FLAGS)}
        return self._write("PUT", self.key, query, msgspec.json.encode(value))

    @override
    def _scope(self) -> tuple[str, dict[str, str | None]]:
        return self.prefix, {"recurse": ""}

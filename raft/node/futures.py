"""The futures of pending proposals, linearizable reads and waits for an applied index.

Invariants
    W1  A proposal's future is resolved once, by the entry that was applied at its index.
    W2  "Not committed" is reported only when certain; otherwise the error is OutcomeUnknown.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from itertools import count, repeat

from lictor.raft.core.raft import Core
from lictor.raft.core.read_index import ReadState
from lictor.raft.errors import NotLeader, RaftError
from lictor.raft.membership import ChangeSet
from lictor.raft.messages import Entry


class Proposals:
    """Pending proposals. A command costs only its future and a slot in two lists."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._commands: list[bytes] = []
        self._proposers: list[asyncio.Future[object]] = []
        self._changes: list[tuple[ChangeSet, asyncio.Future[object]]] = []
        self._appended: deque[tuple[int, int, asyncio.Future[object]]] = deque()
        self.queued_bytes = 0
        """Bytes of the commands that wait to be appended."""
        self.is_queued = False
        """Whether something waits to be appended."""
        self.pending = 0
        """Proposals without an outcome, queued or appended."""

    def add(self, command: bytes) -> asyncio.Future[object]:
        """Queue ``command`` for the next batch."""
        future: asyncio.Future[object] = self._loop.create_future()
        self._commands.append(command)
        self._proposers.append(future)
        self.queued_bytes += len(command)
        self.is_queued = True
        self.pending += 1
        return future

    def add_change(self, changes: ChangeSet) -> asyncio.Future[object]:
        """Queue a membership change."""
        future: asyncio.Future[object] = self._loop.create_future()
        self._changes.append((changes, future))
        self.is_queued = True
        self.pending += 1
        return future

    def append(self, core: Core, limit: int) -> int:
        """Append the queued changes and up to ``limit`` commands; return the number of commands."""
        for changes, future in self._changes:
            try:
                term, index = core.propose_change(changes)
            except RaftError as error:
                _fail(future, error)
                self.pending -= 1
            else:
                self._appended.append((index, term, future))
        self._changes.clear()
        self.is_queued = len(self._commands) > limit
        if not self._commands:
            return 0
        batch, self._commands = self._commands[:limit], self._commands[limit:]
        proposers, self._proposers = self._proposers[:limit], self._proposers[limit:]
        self.queued_bytes = sum(map(len, self._commands))
        try:
            term, first = core.propose(batch)
        except RaftError as error:
            for future in proposers:
                _fail(future, error)
            self.pending -= len(proposers)
            return 0
        self._appended.extend(zip(count(first), repeat(term), proposers, strict=False))
        return len(batch)

    def resolve(
        self, entries: Iterable[Entry], results: Iterable[object], leader: int | None
    ) -> None:
        """Resolve the proposals of the applied ``entries`` with their ``results``."""
        appended = self._appended
        before = len(appended)
        for entry, result in zip(entries, results, strict=True):
            if not appended:
                break
            if appended[0][0] != entry.index:
                continue
            _, proposed_in, future = appended.popleft()
            if proposed_in != entry.term:
                _fail(future, NotLeader(leader))  # overwritten, so certainly not committed
            elif isinstance(result, Exception):
                _fail(future, result)
            elif not future.done():
                future.set_result(result)
        self.pending -= before - len(appended)

    def abort(self, error: RaftError, leader: int | None) -> None:
        """Fail appended proposals with ``error`` (W2), and queued ones with NotLeader."""
        for _, _, future in self._appended:
            _fail(future, error)
        self._appended.clear()
        for future in [*self._proposers, *(future for _, future in self._changes)]:
            _fail(future, NotLeader(leader))
        self._commands.clear()
        self._proposers.clear()
        self.queued_bytes = self.pending = 0
        self._changes.clear()
        self.is_queued = False


class _Request:
    """The reads that share one request for a read index."""

    __slots__ = ("by_lease", "deadline", "futures", "sent_at")

    def __init__(self, deadline: float, *, by_lease: bool) -> None:
        self.futures: list[asyncio.Future[int]] = []
        self.deadline = deadline
        self.by_lease = by_lease
        self.sent_at = 0.0

    def send(self, core: Core, context: int, now: float) -> None:
        self.sent_at = now
        with suppress(NotLeader):  # there may be a leader before the deadline
            core.read_index(context, by_lease=self.by_lease)

    def fail(self) -> None:
        for future in self.futures:
            _fail(future, NotLeader(None))


class Reads:
    """Linearizable reads. All reads that are waiting when a round starts share it.

    ``first`` must be random at each start: the leader may still answer a request from before a
    crash, and that index is too old for a new read.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, *, first: int) -> None:
        self._loop = loop
        self._new: dict[bool, _Request] = {}
        self._in_flight: dict[int, _Request] = {}
        self._context = first

    def __bool__(self) -> bool:
        return bool(self._new or self._in_flight)

    def add(self, deadline: float, *, by_lease: bool) -> asyncio.Future[int]:
        """Queue a read whose index must be known by ``deadline``."""
        future: asyncio.Future[int] = self._loop.create_future()
        if by_lease not in self._new:
            self._new[by_lease] = _Request(deadline, by_lease=by_lease)
        request = self._new[by_lease]
        request.deadline = deadline
        request.futures.append(future)
        return future

    def ask(self, core: Core, now: float) -> None:
        """Request one read index for the queued reads that accept a lease, and one for the rest."""
        while self._new:
            self._context += 1
            request = self._in_flight[self._context] = self._new.popitem()[1]
            request.send(core, self._context, now)

    def answer(self, states: Iterable[ReadState]) -> None:
        """Resolve the reads whose index is known."""
        for state in states:
            request = self._in_flight.pop(state.context, None)
            for future in request.futures if request is not None else ():
                if not future.done():
                    future.set_result(state.index)

    def repeat(self, core: Core, now: float, *, after: float) -> None:
        """Repeat the requests that are older than ``after`` seconds: they may be lost.

        They keep their context, because the first answer may only be slow.
        """
        for context, request in self._in_flight.items():
            if now - request.sent_at > after:
                request.send(core, context, now)

    def expire(self, now: float) -> None:
        """Fail the reads past their deadline, and forget the abandoned ones."""
        for context, request in list(self._in_flight.items()):
            if now >= request.deadline or all(future.done() for future in request.futures):
                self._in_flight.pop(context).fail()

    def abort(self) -> None:
        """Fail every read with NotLeader."""
        for request in [*self._new.values(), *self._in_flight.values()]:
            request.fail()
        self._new.clear()
        self._in_flight.clear()


class ApplyWaiters:
    """Callers that wait until an index is applied locally."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: list[tuple[int, float, asyncio.Future[None]]] = []

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def wait(self, index: int, *, deadline: float) -> asyncio.Future[None]:
        """A future that resolves once ``index`` is applied; NotLeader at ``deadline``."""
        future: asyncio.Future[None] = self._loop.create_future()
        self._waiting.append((index, deadline, future))
        return future

    def expire(self, now: float) -> None:
        """Fail the waiters past their deadline: a full disk can block applying for hours."""
        for _, deadline, future in self._waiting:
            if now >= deadline:
                _fail(future, NotLeader(None))
        self._waiting = [waiting for waiting in self._waiting if now < waiting[1]]

    def applied(self, index: int) -> None:
        """Wake the waiters up to ``index``."""
        if not self._waiting:
            return
        due = [future for at, _, future in self._waiting if at <= index]
        self._waiting = [waiting for waiting in self._waiting if waiting[0] > index]
        for future in due:
            if not future.done():
                future.set_result(None)

    def abort(self) -> None:
        """Fail every waiter with NotLeader."""
        for _, _, future in self._waiting:
            _fail(future, NotLeader(None))
        self._waiting = []


def _fail[T](future: asyncio.Future[T], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)
        future.exception()  # mark it retrieved: the caller may be gone

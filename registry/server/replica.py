"""One server's replica of the state: local Raft proposals and local reads. It never forwards."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, TypeAlias

from lictor import phrases
from lictor.raft.errors import (
    Busy,
    EntryTooLarge,
    HandingOver,
    NoSpace,
    NotLeader,
    OutcomeUnknown,
    Stalled,
)
from lictor.raft.node.node import Node
from lictor.registry.errors import (
    MustWait,
    NoLeader,
    Overloaded,
    Refused,
    RegistryError,
    TooLarge,
    Unavailable,
)
from lictor.registry.fsm.chunking import steps, takes_steps
from lictor.registry.fsm.fsm import FSM
from lictor.registry.limits.workers import CHEAP_RECORDS
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.log_entry import AnyCommand, Entry, encode
from lictor.registry.model.commands.txn import ApplyOperations
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import BlockingQueries
from lictor.registry.queries.evaluator import Evaluator
from lictor.registry.state.commands.format_hold import held_format
from lictor.registry.state.commands.mesh.intention_guard import (
    INTENTION_WRITES,
    check_intention_write,
)
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import State
from lictor.registry.state.weights import check_trees, reads_trees
from lictor.runtime.interfaces import Runtime

from .acl.last_manager import GUARDED, LastManagerGuard
from .format_gate import in_cluster_format, supported_format
from .quota import StateQuota
from .write_timings import WriteTimings

ProposalHook: TypeAlias = Callable[[State, AnyCommand, asyncio.Future[object]], None]
"""Sees each proposed command with the future of its result."""

PARTLY_APPLIED: Final = "raft has refused the rest of a write that is partly applied; repeat it"

REFUSALS: Final[dict[type[Busy], type[RegistryError]]] = {NoSpace: Refused, Stalled: NoLeader}
"""The error for each reason why Raft refuses a proposal, except for load."""


class Replica:
    """The local state machine and the Raft node that replicates it."""

    def __init__(
        self,
        *,
        node: Node,
        machine: FSM,
        runtime: Runtime,
        address: str,
        older_servers: Callable[[], Mapping[str, int]],
    ) -> None:
        """``address``: this server's advertised RPC address.

        ``older_servers`` gives the format version of each Raft member that may be older, by name.
        """
        self.older_servers = older_servers
        self.node = node
        self.machine = machine
        self.clock = runtime.clock
        self._address = address
        self.evaluator = Evaluator(machine.answers, runtime)
        self._blocking = BlockingQueries(runtime)
        self._time = 0
        self._time_taken_at = 0.0
        """When the last entry got ``_time`` as its timestamp."""
        self.quota = StateQuota(machine, runtime)
        self.timings = WriteTimings(runtime.clock.now)
        self.on_propose: ProposalHook | None = None
        self.manager_guard: LastManagerGuard | None = None
        """``None`` without ACLs."""

    async def close(self) -> None:
        """Stop the Raft node. Every acknowledged write is on disk."""
        await self._blocking.close()
        await self.node.close()
        await self.quota.close()

    async def write(self, command: AnyCommand, origin: Origin) -> object:
        """Commit ``command``, in as many log entries as it takes.

        Raises:
            NotLeader: nothing was done, or only what is safe to repeat.
            RegistryError: refused, or the outcome is unknown.
        """
        if type(command) in GUARDED and self.manager_guard is not None:
            await self.manager_guard.admit(command)
        result: object = None
        for steps_done, step in enumerate(steps(self.machine.state, command)):
            try:
                future = self._propose(step, origin)
            except RegistryError as error:
                if steps_done:
                    raise Unavailable(PARTLY_APPLIED) from error
                raise
            if future is None:
                raise NotLeader(None)
            await asyncio.wait((future,))
            result = self.outcome(future)
        return result

    def records_of(self, command: AnyCommand) -> int:
        """How many records applying ``command`` would go through, besides those that it holds."""
        weight = COMMANDS[type(command)].weight
        return 0 if weight is None else weight(self.machine.state, command)

    def propose(self, command: AnyCommand, origin: Origin) -> asyncio.Future[object] | None:
        """See :class:`~.interface.Backend`."""
        if (weight := COMMANDS[type(command)].weight) is not None:
            state = self.machine.state
            is_costly = weight(state, command) > CHEAP_RECORDS
            if is_costly or takes_steps(state, command) or reads_trees(command):
                return None
        guard = self.manager_guard
        if type(command) in GUARDED and guard is not None and not guard.admits_now(command):
            return None
        return self._propose(command, origin)

    def _propose(self, command: AnyCommand, origin: Origin) -> asyncio.Future[object] | None:
        if not self.node.is_leader:  # also while a new leader has yet to apply the hold
            return None
        command = in_cluster_format(command, self.machine.state, self.older_servers())
        if type(command) is ApplyOperations:
            check_trees(self.machine.state, command.operations)
        elif type(command) in INTENTION_WRITES and origin != SERVER:
            check_intention_write(self.machine.state, command)
        now = self.clock.now()
        self._time, self._time_taken_at = self._log_time_at(now), now
        entry, admitted = encode(Entry(self._time, origin, command)), None
        self.quota.credit -= len(entry)
        if self.quota.credit < 0:
            admitted = self.quota.admit(command, origin.accessor)
            entry = encode(Entry(self._time, origin, admitted.command))
        try:
            applied = self.node.propose(entry)
        except NotLeader, HandingOver:
            return None
        except Busy as error:
            raise REFUSALS.get(type(error), Overloaded)(str(error)) from error
        except EntryTooLarge as error:
            raise TooLarge(str(error)) from error
        if admitted is not None:
            self.quota.proposed(admitted, applied)
        self.timings.start(command, applied, now)
        if self.on_propose is not None:
            self.on_propose(self.machine.state, command, applied)
        return applied

    def next_log_time(self) -> int:
        """The timestamp that an entry would get now, in nanoseconds since the Unix epoch."""
        return self._log_time_at(self.clock.now())

    def _log_time_at(self, now: float) -> int:
        """The timestamp of a log entry: wall time, but never going back or standing still.

        Otherwise a fast clock that is corrected would delay everything that waits for log time.
        """
        passed = int((now - self._time_taken_at) * 1e9)
        return max(int(self.clock.wall() * 1e9), self._time + passed, self.machine.state.time)

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """See :class:`~.interface.Backend`."""
        try:
            return proposed.result()
        except RegistryError as error:  # the future holds it, and the traceback would hold that
            raise error.with_traceback(None).detached() from None
        except HandingOver as error:
            raise NotLeader(None) from error
        except Busy as error:
            raise Overloaded(str(error)) from error
        except OutcomeUnknown as error:
            raise Unavailable(str(error)) from error

    def ask(self, question: Question) -> Answer:
        """See :class:`~.interface.Backend`."""
        if not self.node.has_lease():
            raise NoLeader(phrases.NO_LEADER)
        answer = self.evaluator.find(question)
        if answer is None:
            raise MustWait("the answer is being evaluated")
        return answer

    def try_read(self, question: Question, mode: Mode = "default") -> Answer | None:
        """See :class:`~.interface.Backend`."""
        if mode == "default":
            is_fresh = self.node.has_lease()
        else:
            is_fresh = mode == "stale" and self.may_be_stale() and self.machine.state.index > 0
        return self.evaluator.find(question, watched=False) if is_fresh else None

    def may_answer(self) -> bool:
        """See :class:`~.interface.Backend`."""
        return self.node.has_lease()

    def may_be_stale(self) -> bool:
        """See :class:`~.interface.Backend`; not while the state may be older than it was."""
        return self.node.is_replayed

    async def read(self, question: Question, mode: Mode, index: int, wait: float) -> Answer:
        """Read from the local state, possibly blocking. Call :meth:`confirm` first."""

        async def current() -> Answer:
            # any state after the one that was confirmed for this request is linearizable too
            await self.confirm("stale" if mode == "default" else mode)
            await self.evaluator.admit()
            return await self.evaluator.read(question)

        # DNS reads stale, and can cache only what is live
        first = await self.evaluator.read(question, watched=bool(index) or mode == "stale")
        return await self._blocking.run(first, index, wait, current)

    async def compute[T](self, function: Callable[[State], T]) -> T:
        """``function`` of the current state; it runs in a thread if it takes long."""
        fork = self.machine.state.fork()
        try:
            return await self.evaluator.workers.run(partial(function, fork))
        finally:
            fork.release()

    async def confirm(self, mode: Mode = "default", *, patient: bool = True) -> None:
        """Wait until the local state is as fresh as the consistency ``mode`` requires.

        Raises:
            NoLeader: no leader can confirm it.
            FarBehind: catching up would take long, and the caller is not ``patient``.
        """
        if mode == "stale" and not self.node.is_replayed:
            # its state may be incomplete, or older than what it served before
            if self.node.leader_id is None:
                raise NoLeader(phrases.NO_LEADER)
        elif mode == "stale":
            if not self.machine.state.index and self.node.leader_id is None:
                raise NoLeader(phrases.NO_LEADER)  # it has never had any state
            return
        if mode == "default" and self.node.has_lease():
            return
        if self.node.lacks_space and not self.node.is_leader:
            raise NoLeader(phrases.NO_LEADER)  # callers should try another server
        try:
            await self.node.read_index(by_lease=mode == "default", patient=patient)
        except (NotLeader, Busy, OutcomeUnknown) as error:
            raise NoLeader(phrases.NO_LEADER) from error

    @property
    def format_version(self) -> int:
        """The format that this cluster writes: that of its oldest server, or of its hold."""
        held = held_format(self.machine.state)
        return min(held or FORMAT_VERSION, supported_format(self.older_servers()))

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader; empty while there is none."""
        leader = self.node.leader_id
        if leader is None:
            return ""
        return self.node.address_of(leader) or (self._address if self.node.is_leader else "")

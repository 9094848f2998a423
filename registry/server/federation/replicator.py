"""Runs the replication streams of a secondary datacenter while this server leads it."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.federation import StopReplication
from lictor.registry.model.federation import StreamReport
from lictor.registry.model.operator.federation import Replication
from lictor.registry.model.replication import Batch, Changes, Stream
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.replication import was_written_here
from lictor.registry.state.table import Topic
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .own_acls import require_copies
from .primary import Primary
from .stream import MAX_RETRY, NeedsJoin, StreamFollower, Submit, report

log = structlog.get_logger("replication")

CATCH_UP_TIMEOUT: Final = 3.0
"""Seconds that a forwarded write waits to be replicated back."""

JOIN_RETRY: Final = 30.0
"""Seconds between two comparisons of ACLs that are not the primary's, which need an operator."""


class Replicator:
    """Follows the primary's ACLs, hosts, intentions and config entries."""

    def __init__(
        self,
        replica: Replica,
        runtime: Runtime,
        submit: Submit,
        primary: Primary,
        *,
        acls_enabled: bool,
        replicates_tokens: bool,
    ) -> None:
        self.primary = primary
        self._replica = replica
        self._machine = replica.machine
        self._clock = runtime.clock
        self._submit = submit
        enabled: dict[Stream, bool] = {
            "acl": acls_enabled,
            "tokens": acls_enabled and replicates_tokens,
            "mesh": True,
        }
        self.streams = {
            name: StreamFollower(name, replica, runtime, submit, primary)
            for name, is_enabled in enabled.items()
            if is_enabled
        }
        self._hosts = StreamFollower("hosts", replica, runtime, submit, primary)
        """Joins ``streams`` once the primary manages its hosts."""
        self._retry_now = asyncio.Event()
        """Set to compare the ACLs with the primary's again."""
        if "tokens" in self.streams:
            self.streams["tokens"].before_apply = self._await_policies
        self.adopting = asyncio.Lock()
        """Held while a stream changes from local writes to forwarded ones."""
        self._routine = LeaderRoutine("replication")
        self._ending = TaskSet()
        self._machine.listen(self._on_change)

    def lead(self) -> None:
        """Start replicating."""
        for follower in self.streams.values():
            follower.health.reset()
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._ended(self._routine.end())

    def detach(self) -> None:
        """Stop following the state: another datacenter is the primary now."""
        self._machine.unlisten(self._on_change)

    async def _ended(self, routine: Coroutine[Any, Any, None]) -> None:
        await routine
        await asyncio.gather(*self._ending)

    def _on_change(self, topics: set[Topic]) -> None:
        if not topics:  # a snapshot was restored
            self._restart()

    def _restart(self) -> None:
        if self._routine.is_running:
            self._ending.start(self._routine.end())
            self._routine.begin(self._run)

    async def _run(self) -> None:
        tasks = TaskSet()
        tasks.start(self.streams["mesh"].run())
        if "acl" in self.streams:
            tasks.start(self._follow_hosts())
        try:
            if "tokens" in self.streams:
                await self._await_copies()
                for name in ("acl", "tokens"):
                    tasks.start(self.streams[name].run(replaces_records=True))
            elif "acl" in self.streams:
                tasks.start(self.streams["acl"].run())
                tasks.start(self._delete_replicated_tokens())
            await asyncio.gather(*tasks)
        finally:
            await cancel_and_wait(*tasks)

    async def _await_copies(self) -> None:
        """Return once the streams may replace the ACLs here by the primary's."""
        while True:
            try:
                await require_copies(self._replica, self._clock, self.primary)
            except Exception as error:  # noqa: BLE001 - replication must not stop unnoticed
                for name in ("acl", "tokens"):
                    report(self.streams[name].health, error)
                self._retry_now.clear()
                delay = JOIN_RETRY if isinstance(error, NeedsJoin) else MAX_RETRY
                await self._clock.wait(self._retry_now, until=self._clock.now() + delay)
            else:
                return

    async def _follow_hosts(self) -> None:
        """Hosts need no join: they are copied from whichever primary the ACLs come from."""
        if "hosts" not in self._machine.state.cursors.rows:
            await self.streams["acl"].primary_has_hosts.wait()
        self.streams["hosts"] = self._hosts
        while True:
            try:
                await self._prepare_hosts()
                break
            except RegistryError as error:
                report(self._hosts.health, error)
                await self._clock.sleep(MAX_RETRY)
        await self._hosts.run(replaces_records=True)

    async def _prepare_hosts(self) -> None:
        """Drop a cursor from before a join or a promotion. Raises RegistryError."""
        await self._replica.confirm()
        state = self._machine.state
        own, acl = state.cursors.rows.get("hosts"), state.cursors.rows.get("acl")
        if own is None or acl is None:
            return
        if own.identity != acl.identity or was_written_here(state, "hosts", own.modify_index):
            await self._submit(StopReplication("hosts"), SERVER)

    async def _delete_replicated_tokens(self) -> None:
        """After token replication is turned off: its copies would never be revoked.

        They stay until the primary answers, because they may be all that is left of its tokens.
        """
        while True:
            await self._clock.sleep(MAX_RETRY)
            if self.streams["acl"].health.state != "replicating":
                continue
            if "tokens" not in self._machine.state.cursors.rows:
                return
            try:
                await self._submit(StopReplication("tokens", delete_records=True), SERVER)
            except RegistryError as error:
                log.warning("replicated tokens not deleted", error=str(error))

    async def _await_policies(self, changes: Changes) -> None:
        """Let the policies and roles of new tokens arrive first: one of them may deny."""
        state = self._machine.state
        if any(
            any(link.id not in state.policies.rows for link in token.policies)
            or any(link.id not in state.roles.rows for link in token.roles)
            for token in changes.tokens
        ):
            await self.catch_up("acl")

    async def catch_up(self, *streams: Stream) -> None:
        """Wait briefly until ``streams`` have all that the primary has now.

        A failure is not reported here: the stream's status has it, and a later round catches up.
        """
        with suppress(RegistryError):
            await within(self._clock, CATCH_UP_TIMEOUT, self._catch_up(streams))

    async def _catch_up(self, streams: tuple[Stream, ...]) -> None:
        self._retry_now.set()
        for name in streams:
            if name in self.streams:
                await self.streams[name].catch_up()

    # -- joining -----------------------------------------------------------------------------------

    async def fetch(self, stream: Stream) -> Batch:
        """All records of ``stream`` in the primary.

        Raises:
            RegistryError: it cannot be read.
        """
        return await self.streams[stream].fetch()

    async def adopt(
        self, stream: Stream, origin: Origin, *, base: int, batch: Batch | None = None
    ) -> None:
        """Atomically replace the records of ``stream`` by the primary's, and then follow it.

        ``batch``: a result of :meth:`fetch`; by default a new one.

        Raises:
            RegistryError: it failed, or the records here have changed after the index ``base``.
        """
        batch = batch or await self.fetch(stream)
        async with self.adopting:
            await self.streams[stream].write(batch, base, origin)
        self.streams[stream].health.succeeded(batch.cursor.index)
        self._restart()

    # -- status ------------------------------------------------------------------------------------

    @property
    def statuses(self) -> list[StreamReport]:
        """The status of each stream; meaningful on the leader."""
        return [follower.health.status for follower in self.streams.values()]

    @property
    def acl_status(self) -> Replication:
        """The status of the ACL streams, as Consul reports it."""
        name = self.primary.datacenter
        found = {
            status.name: status for status in self.statuses if status.name in {"acl", "tokens"}
        }
        if not found:
            return Replication(primary_datacenter=name)
        indexes = dict.fromkeys(("policies", "roles"), found["acl"].index)
        if "tokens" in found:
            indexes["tokens"] = found["tokens"].index
        failed = max(found.values(), key=lambda it: (it.state != "replicating", it.last_error))
        is_stopped = found["acl"].state in {"not-federated", "halted"}
        return Replication(
            source=name,
            is_running=not is_stopped and not self.primary.lacks_token,
            indexes=indexes,
            last_success=max(status.last_success for status in found.values()),
            last_error=failed.last_error,
            last_error_message=failed.last_error_message,
            last_error_code=failed.last_error_code,
            primary_datacenter=name,
            without_tokens="tokens" not in found,
            state=failed.state,
        )

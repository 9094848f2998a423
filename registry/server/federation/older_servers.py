"""Token replication as releases before format version 8 do it: whole lists, without a cursor.

A secondary uses it while a server of either datacenter is older. Local tokens are left alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, Link
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.federation import CopyPolicies, CopyRoles, CopyTokens
from lictor.registry.model.format_version import Since
from lictor.registry.model.questions.acl import ListPolicies, ListRoles, ListTokens
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.replication import BUILT_IN, rows
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

from .health import StreamHealth
from .primary import Primary
from .stream import MAX_RETRY, TRANSFER_TIMEOUT, NeedsJoin, Submit, report

Shared: TypeAlias = ACLPolicy | ACLRole | ACLToken
SharedT = TypeVar("SharedT", bound=Shared)
Copy: TypeAlias = CopyPolicies | CopyRoles | CopyTokens


BATCH_BYTES: Final = 512 * 1024
"""Bytes after which a batch ends. Its last record, a policy, may be as large again."""

MAX_DELETIONS: Final = 10_000
"""Deleted IDs per command."""


LISTS: Final = (ListPolicies(), ListRoles(), ListTokens())

LIST_WAIT: Final = 30.0
"""Seconds that the reads of the lists block; also between attempts that need an operator."""


class ListReplicator:
    """Replicates policies, roles and tokens until the streams can take over."""

    def __init__(
        self,
        replica: Replica,
        clock: Clock,
        submit: Submit,
        primary: Primary,
        healths: tuple[StreamHealth, StreamHealth],
    ) -> None:
        """``healths``: those of the streams ``acl`` and ``tokens``."""
        self._replica = replica
        self._clock = clock
        self._submit = submit
        self._primary = primary
        self._healths = healths
        self._copying = asyncio.Lock()
        self.is_copying = False
        self.retry_now = asyncio.Event()

    async def run(self) -> None:
        """Return once both datacenters are upgraded, and the records here are the primary's."""
        self.is_copying = False
        while True:
            try:
                if await self._round():
                    self.is_copying = False
                    return
            except Exception as error:  # noqa: BLE001 - replication must not stop unnoticed
                for health in self._healths:
                    report(health, error)
                self.retry_now.clear()
                delay = LIST_WAIT if isinstance(error, NeedsJoin) else MAX_RETRY
                await self._clock.wait(self.retry_now, until=self._clock.now() + delay)

    async def _round(self) -> bool:
        await self._replica.confirm()
        state = self._replica.machine.state
        if "tokens" in state.cursors.rows:
            return True
        version = min(self._replica.format_version, self._primary.servers().format_version)
        if version >= Since.REPLICATION or "acl" in state.cursors.rows:
            if _shared_ids(state):
                await self._read()
            return True
        self.is_copying = True
        await self._wait_for_change(await self.copy())
        return False

    async def _read(self) -> list[Answer]:
        """The primary's lists.

        Raises:
            NeedsJoin: the records here are not copies of them.
        """
        reader = self._primary.for_replication()
        answers = [await within(self._clock, TRANSFER_TIMEOUT, reader.read(one)) for one in LISTS]
        state = self._replica.machine.state
        ours = _shared_ids(state)
        theirs = (_id(record) for answer in answers for record in answer.value)
        was_primary = state.primary_identity.rows and "acl" not in state.cursors.rows
        if ours and (was_primary or ours.isdisjoint(theirs)):
            raise NeedsJoin("not-federated", "the ACLs of this datacenter are not the primary's")
        return answers

    async def copy(self) -> Sequence[int]:
        """Replicate the lists once; return their indexes in the primary."""
        async with self._copying:  # an older read must not be written last
            policies, roles, tokens = await self._read()
            await self._write(CopyPolicies, "policies", policies)
            await self._write(CopyRoles, "roles", roles)
            self._healths[0].succeeded(max(policies.index, roles.index))
            if any(token.secret_id == HIDDEN for token in tokens.value):
                raise PermissionDenied('the replication token must have acl = "write"')
            await self._write(CopyTokens, "tokens", tokens)
            self._healths[1].succeeded(tokens.index)
        return policies.index, roles.index, tokens.index

    async def _write(self, kind: type[Copy], table: str, theirs: Answer) -> None:
        ours = getattr(self._replica.machine.state, table).rows.values()
        for command in copies(kind, ours, theirs.value):
            await self._submit(command, SERVER)

    async def _wait_for_change(self, indexes: Sequence[int]) -> None:
        reader, changed = self._primary.for_replication(), asyncio.Event()
        reads = [
            asyncio.ensure_future(reader.read(question, index=max(1, index), wait=LIST_WAIT))
            for question, index in zip(LISTS, indexes, strict=True)
        ]
        for read in reads:
            read.add_done_callback(lambda _: changed.set())
        try:
            await self._clock.wait(changed, until=self._clock.now() + LIST_WAIT)
            for read in reads:
                if read.done():
                    read.result()
        finally:
            await cancel_and_wait(*reads)


def _shared_ids(state: State) -> set[Any]:
    """The IDs of the policies, roles and global tokens that are not built in."""
    return {key for stream in ("acl", "tokens") for _, key, _ in rows(state, stream)} - BUILT_IN


def copies(kind: type[Copy], ours: Iterable[Shared], theirs: Iterable[Shared]) -> list[Copy]:
    """The commands of type ``kind`` that turn the records ``ours`` into ``theirs``."""
    here = {_id(record): _bare(record) for record in ours if _is_shared(record)}
    there = {_id(record): _bare(record) for record in theirs if _is_shared(record)}
    gone = [id_ for id_ in here if id_ not in there and id_ not in BUILT_IN]
    written = [record for id_, record in there.items() if here.get(id_) != record]
    return [
        *(
            kind(gone=tuple(gone[at : at + MAX_DELETIONS]))
            for at in range(0, len(gone), MAX_DELETIONS)
        ),
        *(kind(written=portion) for portion in _batches(written)),
    ]


def _is_shared(record: Shared) -> bool:
    return not (isinstance(record, ACLToken) and record.local)


def _id(record: Shared) -> str:
    return record.accessor_id if isinstance(record, ACLToken) else record.id


def _bare(record: SharedT) -> SharedT:
    """``record`` for comparison: without Raft indexes, and with links by ID only."""
    changes: dict[str, Any] = {"create_index": 0, "modify_index": 0}
    if not isinstance(record, ACLPolicy):
        changes["policies"] = _unnamed(record.policies)
    if isinstance(record, ACLToken):
        changes["roles"] = _unnamed(record.roles)
    return msgspec.structs.replace(record, **changes)


def _unnamed(links: Iterable[Link]) -> tuple[Link, ...]:
    return tuple(Link(id=link.id) for link in links)


def _batches(records: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """``records`` in batches that each fit a log entry."""
    portion: list[Any] = []
    size = 0
    for record in records:
        portion.append(record)
        size += len(msgspec.msgpack.encode(record))
        if size > BATCH_BYTES:
            yield tuple(portion)
            portion, size = [], 0
    if portion:
        yield tuple(portion)

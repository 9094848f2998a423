"""Sends agents' requests to Consul, with their callers' tokens, for as long as Consul is the owner.

Invariants
    I1  A write is acknowledged only by a server that led from before it was sent until after its
        response, and had no hold in between. So every cutover copies it.
    I2  A new leader sends no write before it has applied its predecessor's switch, if any.
    I3  A read returns Consul's response only if Consul was still the owner after it.
    I4  ``NoLeader`` and ``NotLeader`` mean that a write was not sent, so callers repeat it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final, Protocol

import msgspec
import structlog
from msgspec.structs import replace

from lictor.client.http.keep_alive import Response
from lictor.raft.errors import NotLeader, RaftError
from lictor.registry.acl.authorizer import compile_rights
from lictor.registry.errors import NoLeader, PermissionDenied, Refused, RegistryError, Unavailable
from lictor.registry.migration.consul import ConsulUnreachable
from lictor.registry.migration.context import Context
from lictor.registry.model.migration.forwarding import (
    FORWARDED,
    NOT_COPIED,
    SESSION_CREATE,
    TRANSACTION,
    Copy,
    ForwardedRequest,
    ForwardedResponse,
)
from lictor.registry.queries.blocking import MAX_WAIT
from lictor.registry.queries.token_lookup import accessor_of
from lictor.registry.queries.token_resolver import resolve
from lictor.registry.rpc.timeouts import within
from lictor.registry.state.commands.catalog import owner_of
from lictor.registry.state.commands.purge import locate_entry
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.view import View
from lictor.runtime.tasks import cancel_and_wait

from . import capabilities, catalog_writes, translation
from .reads import Query, Reads
from .revocations import revoke_copy, revoke_unknown
from .slots import Shares
from .write_gate import WriteGate

log = structlog.get_logger("migration")

CATCH_UP_TIMEOUT: Final = 10.0
RENEWAL_TIMEOUT: Final = 4.0
"""Seconds; it leaves time to try another of Consul's servers within the shortest TTL."""


class Copies(Protocol):
    """What forwarding needs of the leader's mirror and replicator."""

    async def catch_up(self, copy: Copy, nodes: Sequence[str]) -> None:
        """Return when Lictor has what Consul had at the call; of the catalog, only ``nodes``."""

    async def ensure_node(self, name: str) -> bool:
        """Whether the node is Lictor's. If so, it is in Consul's catalog on return."""


class Forwarder:
    """The forwarded requests of one server. Only the leader sends writes."""

    def __init__(self, context: Context, copies: Copies) -> None:
        self._context = context
        self._copies = copies
        self._consul = context.consul
        self._raft = context.server.raft
        self._clock = context.runtime.clock
        self._gate = WriteGate()
        self._connections: tuple[Shares, Reads] | None = None
        self._connecting = asyncio.Lock()
        self._is_stopped = False
        self._waiting: dict[asyncio.Task[object], None] = {}
        """What :meth:`stop` interrupts."""

    def stop(self) -> None:
        """Send no more requests, and have those that wait return ``None``."""
        self._is_stopped = True
        for task in self._waiting:
            task.cancel()

    async def close(self) -> None:
        """Stop, and end the watches."""
        self.stop()
        if self._connections is not None:
            await self._connections[1].close()

    def hold(self) -> AbstractAsyncContextManager[None]:
        """Wait for the writes in flight, and keep others waiting. Reads and renewals go on.

        The holder must stay in the context until its switch is applied, or can no longer be.
        """
        return self._gate.hold()

    async def forward(
        self, request: ForwardedRequest, secret: str | None
    ) -> ForwardedResponse | None:
        """Consul's response; ``None`` if the request had no effect, and must be dispatched again.

        Raises:
            NotLeader, NoLeader: see I4.
            Unavailable: the outcome is unknown.
            RegistryError: it cannot be forwarded.
        """
        target, token = translation.target_of(request), translation.token_of(secret)
        if request.is_write:
            response = await self._write(request, token)
        else:
            response = await self._unless_stopped(self._read(request, target, token))
        if response is None:
            return None
        translate = partial(translation.response_to, request, response)
        translated = await self._context.server.evaluator.workers.run_after_write(translate)
        if request.route == "/v1/acl/logout":
            await revoke_unknown(self._context, request, token, response)
        is_accepted = request.is_write and response.status == 200
        is_behind = is_accepted and not await self._is_enforced(request, token)
        if is_behind and response.body.strip() != b"false":  # a failed ?cas has changed nothing
            return replace(translated, headers={NOT_COPIED: "true"})
        return translated

    async def is_token(self, secret: str) -> bool:
        """Whether Consul has a token with this secret. Raises ``RegistryError``."""
        _, reads = await self._connect()
        query = Query("/v1/acl/token/self", translation.token_of(secret), self._accessor(secret))
        return (await reads.read(query, 0.0)).status == 200

    async def _unless_stopped[T](self, work: Coroutine[object, None, T]) -> T | None:
        if self._is_stopped:
            work.close()
            return None
        task = asyncio.create_task(work)
        self._waiting[task] = None
        try:
            await asyncio.wait((task,))
            return None if task.cancelled() else task.result()
        finally:
            del self._waiting[task]
            if not task.done():
                await cancel_and_wait(task)

    async def _connect(self) -> tuple[Shares, Reads]:
        """Ask Consul for its limit before the first request."""
        if self._connections is None:
            has_waited = self._connecting.locked()
            async with self._connecting:
                if not has_waited:
                    shares = Shares(self._clock, await capabilities.connection_limit(self._consul))
                    self._connections = shares, Reads(self._consul, self._clock, shares)
        if self._connections is None:
            raise NoLeader("Consul did not respond")
        return self._connections

    def _accessor(self, token: str) -> str:
        """Whose share a request uses. Inventing tokens gains none."""
        return accessor_of(self._context.state, token)

    async def _read(self, request: ForwardedRequest, target: str, token: str) -> Response | None:
        shares, reads = await self._connect()
        if request.method == "GET":
            query = Query(target, token, self._accessor(token), request.index, request.stale)
            response = await reads.read(query, min(request.wait, MAX_WAIT))
        else:
            async with shares.renewals.take(self._accessor(token)):
                response = await self._consul.request(
                    "PUT", target, token=token, timeout=RENEWAL_TIMEOUT
                )
        if self._context.server.known_leader or not request.stale:
            await self._context.server.confirm()  # I3
        return response if consul_owns(self._context.state) else None

    async def _write(self, request: ForwardedRequest, token: str) -> Response | None:
        try:
            prepared = await self._unless_stopped(self._prepare(request, token))
        except Unavailable as error:
            raise NoLeader(str(error)) from error  # I4
        if prepared is None:
            return None
        shares, _ = await self._connect()
        async with shares.writes.take(self._accessor(token)), self._gate.write():
            term = await self._confirm_leadership()
            if self._is_stopped or not consul_owns(self._context.state):
                return None
            response = await self._send(prepared, token)
            await self._confirm_acknowledgement(term)
        return response

    async def _is_enforced(self, request: ForwardedRequest, token: str) -> bool:
        """Wait for the copy of an accepted write. False if it decides on access, and is missing."""
        nodes = catalog_writes.written_nodes(request)
        copy: Copy | None = "catalog" if nodes else FORWARDED[request.method, request.route].copy
        try:
            if copy is not None:
                await self._unless_stopped(self._catch_up(copy, nodes))
        except (RegistryError, RaftError) as error:  # Consul has the write all the same
            log.warning("forwarded write not copied yet", records=copy, error=str(error))
        else:
            return True
        try:
            return copy not in {"acl", "mesh"} or await revoke_copy(self._context, request, token)
        except RegistryError, RaftError:  # I4; the caller is told
            return False

    async def _send(self, request: ForwardedRequest, token: str) -> Response:
        target = translation.target_of(request)
        try:
            return await self._consul.request(
                request.method, target, body=request.body, token=token
            )
        except ConsulUnreachable as error:
            if error.was_sent:
                raise
            raise NoLeader(str(error)) from error

    async def _confirm_leadership(self) -> int:
        """This leader's term, once its state is current (I2)."""
        raft, term = self._raft, self._raft.term
        await self._context.server.confirm()
        if not raft.is_leader or raft.term != term:
            raise NotLeader(raft.leader_id)
        return term

    async def _confirm_acknowledgement(self, term: int) -> None:
        """Raise ``Unavailable`` unless this server still leads in ``term`` (I1)."""
        try:
            is_same = await self._confirm_leadership() == term
        except NoLeader, NotLeader:
            is_same = False
        if not is_same:
            raise Unavailable("leadership was lost while Consul executed the write")

    async def _catch_up(self, copy: Copy, nodes: Sequence[str] = ()) -> None:
        copying = self._copies.catch_up(copy, nodes)
        await within(self._clock, CATCH_UP_TIMEOUT, copying, peer="Consul")

    async def _prepare(self, request: ForwardedRequest, token: str) -> ForwardedRequest:
        """``request`` with the names and indexes that its records have in Consul."""
        if request.route == "/v1/acl/login":  # each retry would leave a token in Consul
            migration = self._context.migration
            if migration.closed or migration.halted:
                raise Refused("no login is possible while the migration does not follow Consul")
        shares, reads = await self._connect()
        await capabilities.require_support(
            self._consul, shares.reads, request, self._accessor(token)
        )
        if request.route == SESSION_CREATE:
            session = translation.decode_session(request.body)
            if await self._is_mirrored(session.node, token):
                session = translation.on_mirrored_node(session)
            return replace(request, body=msgspec.json.encode(session))
        if request.entry:
            return await self._with_consuls_index(request, reads, token)
        if request.route == TRANSACTION:
            return await self._with_catalog_indexes(request, reads, token)
        return request

    async def _with_catalog_indexes(
        self, request: ForwardedRequest, reads: Reads, token: str
    ) -> ForwardedRequest:
        """As :meth:`_with_consuls_index`, for the operations of a transaction on the catalog."""
        originals: dict[catalog_writes.RecordKey, int] = {}
        for node in catalog_writes.compared_nodes(request.body):
            bodies = []
            for group in ("catalog", "health"):
                path = translation.escaped_path(f"/v1/{group}/node/{node}")
                found = await reads.read(Query(path, token, self._accessor(token)), 0.0)
                if found.status >= 500:
                    raise NoLeader(f"cannot read the node from Consul: {found.summary}")
                if found.status != 200:
                    return request
                bodies.append(found.body)
            originals |= catalog_writes.original_indexes(node, *bodies)
        if not originals:
            return request
        await self._catch_up("catalog", sorted({node for _, node, _ in originals}))
        body = catalog_writes.with_original_indexes(request.body, originals, self._context.state)
        return replace(request, body=body)

    async def _is_mirrored(self, node: str, token: str) -> bool:
        """Whether a new session's node is Lictor's.

        Only a caller that may have the session makes the mirror work, and learns its problems.
        Consul still decides on the others, because Lictor's copy of a token can be behind.
        """
        if not self._may_create_session(node, token):
            return owner_of(self._context.state, node) == "lictor"
        ensuring = self._copies.ensure_node(node)
        return await within(self._clock, CATCH_UP_TIMEOUT, ensuring, peer="Consul")

    def _may_create_session(self, node: str, token: str) -> bool:
        context = self._context
        if not context.config.acl.enabled:
            return True
        try:
            granted = resolve(View(context.state), token, context.server.acl_settings)
        except PermissionDenied:
            return False
        return compile_rights(granted.grants, granted.default).allows("session", node, "write")

    async def _with_consuls_index(
        self, request: ForwardedRequest, reads: Reads, token: str
    ) -> ForwardedRequest:
        """Replace a ``?cas`` that is the index of the current copy with that of the original.

        The original is read first. If it changes later, Consul's own comparison fails.
        """
        path = translation.escaped_path(f"/v1/config/{request.entry}")
        original = await reads.read(Query(path, token, self._accessor(token)), 0.0)
        if original.status >= 500:
            raise NoLeader(f"cannot read the config entry from Consul: {original.summary}")
        if original.status != 200:
            return request
        await self._catch_up("mesh")
        kind, _, name = request.entry.partition("/")
        table, key = locate_entry(self._context.state, kind, name)
        copy = table.rows.get(key)
        if copy is None or str(copy.modify_index) != request.parameters.get("cas"):
            return request
        index = msgspec.json.decode(original.body)["ModifyIndex"]
        return replace(request, parameters={"cas": str(index)})

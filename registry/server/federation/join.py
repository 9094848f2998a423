"""Joins a secondary datacenter that has records of its own, or whose primary was replaced.

Records are written to the primary before a stream follows it, and each step is refused if its
records have changed since the plan. So a join that stops anywhere has lost nothing, and the next
plan has what is left.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import structlog
from msgspec.structs import replace

from lictor.registry.errors import InvalidRequest, PermissionDenied, Refused, RegistryError
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.federation import (
    CopyTokens,
    ImportRecords,
    InitializeIdentity,
    StopReplication,
)
from lictor.registry.model.join import JoinPlan, Site
from lictor.registry.model.operator.federation import DescribeSite, JoinPrimary, PlanJoin
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.model.replication import Batch, Changes, Stream
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.replicated_changes import changes_of
from lictor.registry.state.commands.federation.replication import follows, rows
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime, uuid4

from .health import StreamHealth
from .join_plan import COMMAND_TOKENS, NAMES, Facts, Steps, obstacle, plan_join
from .primary import Primary
from .replicator import Replicator
from .stream import TIMEOUT, TRANSFER_TIMEOUT, StreamFollower

if TYPE_CHECKING:
    from lictor.registry.client.client import RemoteServers
    from lictor.registry.server.ca.authority import CAManager

log = structlog.get_logger("replication")

CA_TIMEOUT: Final = 240
"""Seconds that entries which route to another datacenter wait for the common trust domain."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """A plan, with the positions at which it holds."""

    steps: Steps
    primary: Primary
    """Scoped to the operator's token."""
    theirs: dict[Stream, Batch]
    base: int
    """The index here."""


class Joiner:
    """Serves the requests of ``lictor operator federation join`` on the leader."""

    def __init__(
        self,
        replica: Replica,
        runtime: Runtime,
        site: Site,
        *,
        replicator: Replicator | None,
        authority: CAManager | None,
        datacenters: Callable[[], dict[str, RemoteServers | None]],
    ) -> None:
        """``site`` has this datacenter's settings. ``datacenters`` gives those in the WAN pool."""
        self._replica = replica
        self._runtime = runtime
        self._site = site
        self._replicator = replicator
        self._ca = authority.join if authority else None
        self._ca_health = authority.health if authority else None
        self._datacenters = datacenters
        self._joining = asyncio.Lock()

    async def describe(self) -> Site:
        """This datacenter, as one that joins needs to know it."""
        await self._replica.confirm()
        return await self._replica.compute(self._described)

    async def plan(self, request: PlanJoin) -> JoinPlan:
        """Compare this datacenter with the primary. Nothing is written."""
        async with self._joining:
            return (await self._compare(request)).steps.plan

    async def join(self, request: JoinPrimary, accessor: str) -> JoinPlan:
        """Carry out the plan that ``request`` names, for the token ``accessor``.

        Raises:
            RegistryError: it is refused, or has stopped after some of its steps.
        """
        if not request.digest:
            raise InvalidRequest("Digest is required; the plan has it")
        async with self._joining:
            found = await self._compare(request)
            plan = found.steps.plan
            if plan.streams:
                if reason := obstacle(
                    plan, request.digest, accepts_changes=request.accepts_changes
                ):
                    raise Refused(f"not joined: {reason}")
                await self._join(found, replace(request.origin, accessor=accessor))
                log.info("joined the primary", digest=plan.digest, streams=",".join(plan.streams))
            return plan

    @property
    def _secondary(self) -> Replicator:
        if self._replicator is None:
            raise Refused(f'"{self._site.name}" is the primary datacenter; join a secondary')
        return self._replicator

    # -- the plan ----------------------------------------------------------------------------------

    def _described(self, state: State) -> Site:
        services = {
            it.service.proxy.destination_service_name
            if it.service.kind == "connect-proxy"
            else it.service.name
            for it in metered(state.services.rows.values())
        }
        mesh = self._replicator and self._replicator.streams["mesh"].health.state
        return replace(
            self._site,
            services=tuple(sorted(services - {"consul", ""})),
            binding_rules=tuple(rule for _, rule in sorted(state.binding_rules.rows.items())),
            is_federated=not mesh or (mesh != "halted" and follows(state, "mesh")),
        )

    async def _compare(self, request: PlanJoin | JoinPrimary) -> Comparison:
        replica, replicator = self._replica, self._secondary
        primary = replicator.primary.with_token(request.primary_token)
        there = await self._primary_site(primary, request.primary_token)
        follower = partial(
            StreamFollower,
            replica=replica,
            runtime=self._runtime,
            submit=replica.write,
            primary=primary,
        )
        all_streams: tuple[Stream, ...] = ("acl", "tokens", "mesh") if there.has_acls else ("mesh",)
        fetched = {stream: await follower(stream).fetch() for stream in all_streams}
        others, unknown = await self._other_sites(request.primary_token)
        changes, obstacles = await self._ca_differences(primary)
        lacks_access = there.has_acls and not await self._can_replicate()
        await replica.confirm()
        state, identity = replica.machine.state, fetched["mesh"].cursor.identity
        base, streams = state.index, self._pending(state, identity)
        theirs = {stream: fetched[stream] for stream in streams}
        here, ours = await replica.compute(lambda it: (self._described(it), _records(it, streams)))
        facts = Facts(
            here=here,
            primary=there,
            others=others,
            streams=streams,
            ours=ours,
            theirs=_together(batch.changes for batch in theirs.values()),
            was_replicated=any(
                it.stream in {"acl", "tokens"} and it.identity != identity
                for it in state.cursors.rows.values()
            ),
            replicates_tokens="tokens" in replicator.streams,
            replication_token=replicator.primary.token if lacks_access else None,
            authority=changes,
            warnings=tuple(
                f"{name} did not answer, so its changes are not listed" for name in unknown
            ),
            problems=obstacles,
        )
        steps = await replica.evaluator.workers.run(partial(plan_join, facts, request.choices))
        return Comparison(steps, primary, theirs, base)

    async def _primary_site(self, primary: Primary, secret: str) -> Site:
        try:
            site = await self._ask(primary.servers(), secret)
        except PermissionDenied as error:
            if self._site.has_acls:
                needed = (
                    f'a management token of "{primary.datacenter}" is needed as the primary token'
                )
                raise PermissionDenied(f"{error}; {needed}", code=error.code) from error
            site = None
        if site is None or site.has_acls != self._site.has_acls:
            raise Refused("ACLs must be enabled in both datacenters, or in neither")
        return site

    async def _ask(self, servers: RemoteServers, secret: str) -> Site:
        asking = servers.with_token(secret).operate(DescribeSite())
        return cast(Site, await within(self._runtime.clock, TIMEOUT, asking))

    async def _other_sites(self, secret: str) -> tuple[tuple[Site, ...], list[str]]:
        """The other datacenters that follow the primary, and the names of those that do not say."""
        sites, unknown = [], []
        for name, servers in sorted(self._datacenters().items()):
            if name in {self._site.name, self._secondary.primary.datacenter}:
                continue
            try:
                site = await self._ask(servers, secret) if servers else None
            except RegistryError as error:
                log.warning("datacenter not described", datacenter=name, error=str(error))
                site = None
            if site is None:
                unknown.append(name)
            elif site.is_federated and site.primary == self._site.primary:
                sites.append(site)
        return tuple(sites), unknown

    async def _ca_differences(self, primary: Primary) -> tuple[tuple[str, ...], tuple[str, ...]]:
        if self._ca is None:
            return (), ()
        reading = primary.for_replication().read(ReadCARoots())
        roots = (await within(self._runtime.clock, TIMEOUT, reading)).value
        found = await self._ca.differences(roots)
        return found.changes, found.obstacles

    async def _can_replicate(self) -> bool:
        """Whether the primary accepts the replication token."""
        if self._secondary.primary.lacks_token:
            return False
        try:
            await self._secondary.streams["mesh"].head()
        except PermissionDenied:
            return False
        return True

    def _pending(self, state: State, identity: str) -> tuple[Stream, ...]:
        """The streams to join. Policies and tokens go together, also without token replication."""
        followers, cursors = self._secondary.streams, state.cursors.rows
        pending = {
            name
            for name, follower in followers.items()
            if name not in cursors
            or cursors[name].identity != identity
            or follower.health.state == "halted"
        }
        if "acl" in followers and "tokens" not in cursors and any(rows(state, "tokens")):
            pending.add("tokens")
        acls: tuple[Stream, ...] = ("acl", "tokens") if pending & {"acl", "tokens"} else ()
        return (*acls, "mesh") if "mesh" in pending else acls

    # -- the steps ---------------------------------------------------------------------------------

    async def _join(self, found: Comparison, origin: Origin) -> None:
        """The ACLs go first, because the replication token may be among them."""
        if "acl" in found.theirs:
            await self._join_acls(found, origin)
        if self._ca is not None and found.steps.plan.authority:
            await self._ca.join(origin)
        if found.steps.crosses and self._ca_health is not None:
            await self._await_ca(self._ca_health)
        if "mesh" in found.theirs:
            await self._import(found, "mesh", found.steps.mesh_imports, origin)
            await self._adopt(found, "mesh", found.base, origin)

    async def _join_acls(self, found: Comparison, origin: Origin) -> None:
        write, replicates_tokens = self._replica.write, "tokens" in self._secondary.streams
        if replicates_tokens:
            # without an identity, records that the primary has too would pass for copies of its own
            await write(InitializeIdentity(uuid4(self._runtime.rng)), origin)
        await self._import(found, "acl", found.steps.acl_imports, origin)
        base = found.base
        for command in found.steps.preparations:
            base = cast(int, await write(replace(command, base=base), origin))
        await self._adopt(found, "acl", base, origin)
        if replicates_tokens:
            await self._adopt(found, "tokens", base, origin)
            return
        if "tokens" in self._replica.machine.state.cursors.rows:
            await write(StopReplication("tokens"), origin)
        # the primary has them now, and a copy here would outlive its revocation there
        tokens = rows(self._replica.machine.state, "tokens")
        gone = [token.accessor_id for _, _, token in tokens if token.modify_index <= base]
        for at in range(0, len(gone), COMMAND_TOKENS):
            await write(CopyTokens(gone=tuple(gone[at : at + COMMAND_TOKENS])), origin)

    async def _import(
        self, found: Comparison, stream: Stream, portions: list[Changes], origin: Origin
    ) -> None:
        base = found.theirs[stream].cursor.index
        for changes in portions:
            writing = found.primary.for_replication().write(ImportRecords(base, changes), origin)
            base = cast(int, await within(self._runtime.clock, TRANSFER_TIMEOUT, writing))

    async def _adopt(self, found: Comparison, stream: Stream, base: int, origin: Origin) -> None:
        identity = found.theirs[stream].cursor.identity
        batch = await self._secondary.fetch(stream)
        before = found.theirs[stream].cursor
        if (batch.cursor.identity, batch.cursor.restored_at) != (identity, before.restored_at):
            raise Refused("the primary was replaced or restored during the join")
        try:
            await self._secondary.adopt(stream, origin, base=base, batch=batch)
        except Refused:
            # a stream with nothing of its own left begins to follow by itself
            cursor = self._replica.machine.state.cursors.rows.get(stream)
            if cursor is None or cursor.identity != identity or cursor.modify_index <= base:
                raise

    async def _await_ca(self, health: StreamHealth) -> None:
        for _ in range(CA_TIMEOUT):
            if health.state == "replicating":
                return
            await self._runtime.clock.sleep(1.0)
        cause = health.status.last_error_message
        raise Refused(f"the config entries wait for the CA, which is still changing: {cause}")


def _records(state: State, streams: tuple[Stream, ...]) -> Changes:
    """The records of ``streams``; with the tokens, also the local ones."""
    found = [row for stream in streams for row in rows(state, stream)]
    if "tokens" in streams:
        found += [("tokens", key, it) for key, it in metered(state.tokens.rows.items()) if it.local]
    return changes_of(found)


def _together(parts: Iterable[Changes]) -> Changes:
    listed = list(parts)
    return Changes(**{it: tuple(r for part in listed for r in getattr(part, it)) for it in NAMES})

"""Promotes this datacenter on request, and follows the promotion of another one.

A gossip tag only says whom to ask. The promotion itself is read from that datacenter's servers,
whose keys must be recorded here: a removed server can still make a certificate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, cast

import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import InvalidRequest, PermissionDenied, RegistryError, Unavailable
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.federation import SetPrimary
from lictor.registry.model.operator.federation import DescribeSite, Promote, ReadStanding
from lictor.registry.model.promotion import Promotion, PromotionResult, Standing
from lictor.registry.queries.token_resolver import resolve
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import Operate, Returned, Status
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.datacenters import RemoteDatacenters
from lictor.registry.server.federation.promotion_rules import must_follow, objections
from lictor.registry.server.federation.replicator import Replicator
from lictor.registry.server.leader.loop import LeaderLoop
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.server.replica import Replica
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.federation.promotion import identities, promotion_of
from lictor.registry.state.permissions.check import PermissionCheck, management
from lictor.registry.state.view import View
from lictor.runtime.interfaces import Runtime, uuid4

from .declarations import Sender, operation, public

log = structlog.get_logger("replication")

TIMEOUT: Final = 5.0
"""Seconds that the primary has to answer. Other datacenters get more, as they ask it too."""

RETRY: Final = 5.0


def _may_promote(acl: PermissionCheck, request: Promote) -> None:
    management(acl, request)
    acl.require("operator", "")


class PromotionEndpoint:
    """The requests, and the leader routine that looks for promotions elsewhere."""

    def __init__(
        self,
        replica: Replica,
        runtime: Runtime,
        leader: LeaderLoop,
        *,
        datacenter: str,
        membership: MembershipView,
        datacenters: RemoteDatacenters,
        callers: Callable[[str], ConnectionPool],
        recorded_callers: Callable[[str], ConnectionPool],
    ) -> None:
        self._callers = callers
        self._recorded_callers = recorded_callers
        self._replica = replica
        self._runtime = runtime
        self._leader = leader
        self._name = datacenter
        self._membership = membership
        self._view = membership.primary
        self._datacenters = datacenters
        self._changing = asyncio.Lock()
        self._routine = LeaderRoutine("promotions")
        leader.add_routine(self)
        leader.on_promotion = self._read_state

    @operation(acl=public, at=lambda request: "any" if request.stale else "leader")
    async def read_standing(self, request: ReadStanding, _: Sender) -> Standing:
        """Public, because a token may be unknown here while the primary is down."""
        if request.stale:
            return self._standing()
        await self._replica.confirm()
        return replace(self._standing(), reaches_primary=await self._reaches_primary())

    @operation(acl=_may_promote, at="leader", consul_owns=consul_owned.FEDERATED)
    async def promote(self, request: Promote, sender: Sender) -> PromotionResult:
        """Make this datacenter the primary. It changes nothing if it is."""
        async with self._changing:
            await self._replica.confirm()
            former, replicator = self._view.name, self._leader.replicator
            if replicator is None:
                return PromotionResult(primary_datacenter=former, former_primary="", warnings=())
            found, silent = await self._objections(replicator, sender)
            if found and not request.force:
                message = f"{self._name} was not promoted: {'; '.join(found)}"
                raise InvalidRequest(message, code=ErrorCode.PROMOTION_UNSAFE)
            origin = replace(request.origin, accessor=sender.accessor or "")
            if not await self._replica.write(SetPrimary(self._next_promotion()), origin):
                raise Unavailable("another datacenter was promoted meanwhile")
            return PromotionResult(
                primary_datacenter=self._name, former_primary=former, warnings=(*found, *silent)
            )

    def _standing(self) -> Standing:
        state = self._replica.machine.state
        return Standing(
            primary=self._view.name,
            promotion=promotion_of(state, self._name),
            indexes={cursor.stream: cursor.index for cursor in state.cursors.rows.values()},
        )

    def _next_promotion(self) -> Promotion:
        own, lineage = self._standing(), identities(self._replica.machine.state)
        names = {own.primary}
        if (last := own.promotion) is not None:
            names.update(last.former_names)
            lineage.update(last.former_identities, [last.identity])
        return Promotion(
            primary=self._name,
            epoch=self._view.epoch + 1,
            identity=uuid4(self._runtime.rng),
            former_names=tuple(sorted(names)),
            former_identities=tuple(sorted(lineage)),
            streams=tuple(sorted(own.indexes)),
            recorded_in=self._name,
        )

    async def _objections(
        self, replicator: Replicator, sender: Sender
    ) -> tuple[list[str], list[str]]:
        """The objections, and a warning for each other datacenter that does not answer."""
        others: dict[str, Standing] = {}
        silent = []

        async def visit(name: str) -> None:
            try:
                others[name] = await self._ask(name)
            except RegistryError as error:
                silent.append(f"{name} did not answer, and follows when it is back: {error}")

        names = {it.datacenter for it in self._membership.areas()} - {self._name, self._view.name}
        reaches, *_ = await asyncio.gather(self._reaches_primary(), *map(visit, sorted(names)))
        own = self._standing()
        if reaches or any(
            it.reaches_primary for it in others.values() if it.primary == own.primary
        ):
            await self._authorize_in_primary(replicator, sender)
        positions = (follower.position for follower in replicator.streams.values())
        indexes = own.indexes | {each.stream: each.index for each in positions if each}
        needed = ("acl", "tokens", "mesh") if "acl" in replicator.streams else ("mesh",)
        own = replace(own, indexes=indexes, reaches_primary=reaches)
        return list(objections(own, others, needed=needed)), sorted(silent)

    async def _authorize_in_primary(self, replicator: Replicator, sender: Sender) -> None:
        """A running primary is deposed only by one of its own managers. Raises PermissionDenied."""
        if sender.secret is None:
            return
        if sender.secret and not self._datacenters.outbound_token(sender.secret):
            raise PermissionDenied(
                f"{phrases.PERMISSION_DENIED}: {self._view.name} still runs, "
                "so a promotion needs a global token"
            )
        try:  # this request needs the same permissions
            asking = replicator.primary.servers().with_token(sender.secret).operate(DescribeSite())
            await within(self._runtime.clock, TIMEOUT, asking)
        except PermissionDenied:
            raise
        except RegistryError as error:  # without a leader there, its replicated policies decide
            state = self._replica.machine.state
            settings = ACLSettings(self._view.name, "deny")
            authorizer = resolve(View(state), sender.secret, settings).authorizer
            if "acl" not in state.cursors.rows or not authorizer.allows("acl", "", "write"):
                raise PermissionDenied(
                    f"{phrases.PERMISSION_DENIED}: {self._view.name} still runs, "
                    f"and has not accepted the token: {error}"
                ) from error

    async def _reaches_primary(self) -> bool:
        """Whether any server of the primary answers: without a leader, it may be electing one."""
        name = self._view.name
        if name == self._name:
            return False
        pool = self._callers(name)

        async def answers(address: str) -> bool:
            try:
                await within(self._runtime.clock, TIMEOUT, pool.call(address, Status()))
            except OSError, RegistryError:
                return False
            return True

        try:
            servers = self._membership.wan_servers(name)
            return any(await asyncio.gather(*(answers(it.rpc_address) for it in servers)))
        finally:
            await pool.close()

    async def _ask(self, name: str) -> Standing:
        if (servers := self._datacenters.get(name)) is None:
            raise Unavailable("all its servers are down")
        asking = servers.with_token("").operate(ReadStanding())
        return cast(Standing, await within(self._runtime.clock, 1.5 * TIMEOUT, asking))

    # -- following ---------------------------------------------------------------------------------

    def _read_state(self) -> None:
        found = promotion_of(self._replica.machine.state, self._name)
        self._view.update(found.rank if found else None)
        self._view.recheck.set()

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    async def _run(self) -> None:
        clock, view = self._runtime.clock, self._view
        while True:
            view.recheck.clear()
            until = None
            for rank in (None, *sorted(set(view.claims.values()), reverse=True)):
                try:
                    await (self._follow(rank) if rank else self._repeat_after_restore())
                except RegistryError as error:
                    log.warning("promotion not recorded yet", error=str(error))
                    until = clock.now() + RETRY
            await clock.wait(view.recheck, until=until)

    async def _repeat_after_restore(self) -> None:
        """A snapshot from before the promotion has the former primary's cursors."""
        state = self._replica.machine.state
        own = promotion_of(state, self._name)
        if own and state.restored_at > own.modify_index and identities(state) != {own.identity}:
            await self._replica.write(SetPrimary(own), SERVER)

    async def _follow(self, rank: tuple[int, str]) -> None:
        _, name = rank
        if name == self._name or rank <= (self._view.epoch, self._view.name):
            return
        new = await self._verified(rank)
        async with self._changing:
            known = identities(self._replica.machine.state)
            if must_follow(new, self._standing(), known):
                await self._replica.write(SetPrimary(replace(new, recorded_in=self._name)), SERVER)

    async def _verified(self, rank: tuple[int, str]) -> Promotion:
        """The promotion, from any recorded server: its leader may have enrolled since."""
        _, name = rank
        pool, problem = self._recorded_callers(name), "none has it"
        try:
            for server in self._membership.wan_servers(name):
                asking = pool.call(server.rpc_address, Operate(ReadStanding(stale=True)))
                try:
                    outcome = await within(self._runtime.clock, TIMEOUT, asking)
                except (OSError, RegistryError) as error:
                    problem = str(error)
                    continue
                if isinstance(outcome, Returned):
                    found = cast(Standing, result_of(outcome, Standing)).promotion
                    if found is not None and found.rank == rank:
                        return found
        finally:
            await pool.close()
        raise Unavailable(f"no server of {name} confirms its promotion: {problem}")

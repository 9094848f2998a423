"""Brings one node up to date on the side that does not own it.

Each step follows a consistent read of that node in Consul. So no write depends on a list that may
be older than the mirror's own writes, and a new leader needs nothing of the old one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget, offloaded
from lictor.registry.migration.consul import ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.migration import SetNodeOwner
from lictor.registry.model.migration.record import MIRROR_CHECK
from lictor.registry.model.records import Node
from lictor.registry.state.commands.catalog import owner_of
from lictor.registry.state.commands.migration.catalog import with_unique_id

from . import records, swaps
from .baselines import Baselines
from .consul_catalog import ConsulCatalog
from .lictor_catalog import write_copy
from .members import ConsulMembers, LictorMembers
from .ownership import Decision, Facts, Step, decide
from .plan import Key, Plan, StoredForms, plan, stored_forms
from .records import NodeRecords

MAX_STEPS: Final = 8
REAP_POLL: Final = 0.1
REAP_TIMEOUT: Final = 5.0
"""Seconds in which gossip brings a prune to Consul's leader, if that knows the member at all."""
REAP_PAUSE: Final = 0.5
"""Seconds for Consul's leader to delete a failed member's node a second time: as left, then as
reaped."""


class Outcome(NamedTuple):
    """How a pass over one node has ended."""

    problems: tuple[str, ...] = ()
    """Why the sides still differ."""
    is_exported: bool = False
    """Whether Consul has a copy that can have sessions."""


class NodeSync:
    """Names are in lower case, and only one call at a time may work on each."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self.consul = ConsulCatalog(context.consul, has_acls=context.config.acl.enabled)
        self.consul_members = ConsulMembers(context)
        self.members = LictorMembers(context)
        self.baselines = Baselines(context)
        self.digests: dict[str, int] = {}
        """Of each of Consul's nodes, as it was last read."""
        self._forms: dict[str, StoredForms] = {}

    async def sync(self, name: str) -> Outcome:
        """Take steps until none is left. Raises the errors of either side."""
        for _ in range(MAX_STEPS):
            token_index = self.consul.token_index
            facts = await self._current_facts(name)
            decision = decide(facts)
            if (last := swaps.departed(facts, decision.step)) is not None:
                await self._record_baseline(name, last)
            if decision.step is Step.NOTHING:
                return Outcome()
            if decision.step is Step.WAIT:
                return Outcome((decision.conflict,))
            if decision.step in {Step.IMPORT, Step.EXPORT}:
                desired, writes = await self._plan(name, facts)
                if not writes.removes or await self.consul.has_seen_all(token_index):
                    return await self._update(decision, facts, desired, writes)
            elif await self.consul.has_seen_all(token_index):
                await self._move(name, decision.step, facts)
                if decision.step is Step.DROP:
                    return Outcome()
        return Outcome(("it keeps changing sides",))

    async def is_current(self, name: str, dumped: bytes | None) -> bool:
        """Whether there is nothing to do, if Consul has the node as ``dumped``."""
        if dumped is None:
            return False
        try:
            facts = self._facts(name, await self._decode(dumped))
        except msgspec.DecodeError:
            return False  # its pass reports that
        if facts.needs_consul_agent or decide(facts).step not in {Step.IMPORT, Step.EXPORT}:
            return False
        desired, writes = await self._plan(name, facts)
        self.digests.setdefault(name, _digest(dumped))
        return writes.is_empty and not desired.problems

    async def withdraw(self, name: str) -> None:
        """Remove Consul's copy of one of Lictor's nodes, although Lictor still has the node."""
        for _ in range(MAX_STEPS):
            token_index = self.consul.token_index
            facts = await self._current_facts(name)
            if await self.consul.has_seen_all(token_index):
                return await self._move(name, Step.WITHDRAW, facts)
        raise ConsulRefused("the migration's token keeps changing")

    async def restore_liveness(self, name: str) -> None:
        """Take the step of that name, if it is due."""
        facts = await self._current_facts(name)
        if facts.in_consul is not None and decide(facts).step is Step.RESTORE_LIVENESS:
            await self.consul.add_liveness(facts.in_consul.node)

    def has_changed(self, name: str, dumped: bytes | None) -> bool:
        """Whether ``dumped`` differs from the last read of the node."""
        return self.digests.get(name) != (None if dumped is None else _digest(dumped))

    async def compute[T](self, action: Callable[[], T]) -> T:
        """The result of a pure ``action``, from another thread if it takes long."""
        try:
            with Budget(LOOP_BUDGET // 2):
                return action()
        except OverBudget:
            return await self._context.runtime.offload(partial(offloaded, action))

    # -- facts -------------------------------------------------------------------------------------

    async def _current_facts(self, name: str) -> Facts:
        in_consul = await self._read(name)
        if in_consul is None:
            self.members.refresh()  # an agent that has just joined keeps its node
        facts = self._facts(name, in_consul)
        if not facts.needs_consul_agent:
            return facts
        presence = await self.consul_members.presence(name)
        self.members.refresh()
        joined_id = self.consul_members.joined_id(name)
        return self._facts(name, in_consul)._replace(consul_agent=presence, joined_id=joined_id)

    def _facts(self, name: str, in_consul: NodeRecords | None) -> Facts:
        state = self._context.state
        return Facts(
            owner=owner_of(state, name),
            in_lictor=records.stored_node(state, name),
            in_consul=in_consul,
            lictor_agent=self.members.presence(name),
            agent_id=self.members.node_id(name),
        )

    async def _read(self, name: str) -> NodeRecords | None:
        dumped = await self.consul.read(name)
        if dumped is None:
            self.digests.pop(name, None)
        else:
            self.digests[name] = _digest(dumped)
        return await self._decode(dumped)

    async def _decode(self, dumped: bytes | None) -> NodeRecords | None:
        if dumped is None:
            return None
        return await self.compute(partial(records.decode_node, dumped, self._context.datacenter))

    # -- copies ------------------------------------------------------------------------------------

    async def _plan(self, name: str, facts: Facts) -> tuple[NodeRecords, Plan]:
        if facts.is_consuls:
            source, copy = facts.in_consul, facts.in_lictor
            assert source is not None
            source = source._replace(node=with_unique_id(self._context.state, source.node))
            desired = await self.compute(partial(records.copy_for_lictor, source, copy))
        else:
            source, copy, id_ = facts.in_lictor, facts.in_consul, self._context.id
            assert source is not None
            fork = self._context.state.fork()
            try:
                source = await self.compute(partial(records.with_central_config, source, fork))
            finally:
                fork.release()
            desired = await self.compute(partial(records.copy_for_consul, source, copy, id_))
        return desired, await self.compute(partial(plan, desired, copy, self._forms.get(name, {})))

    async def _update(
        self, decision: Decision, facts: Facts, desired: NodeRecords, writes: Plan
    ) -> Outcome:
        if decision.step is Step.EXPORT:
            return await self._export(facts, desired, writes)
        refused = {} if writes.is_empty else await write_copy(self._context, desired.node, writes)
        if facts.lictor_agent == "gone":
            self.members.prune(desired.node.name.lower())
        conflicts = [decision.conflict] if decision.conflict else []
        return Outcome((*conflicts, *desired.problems, *_describe("Lictor", refused)))

    async def _export(self, facts: Facts, desired: NodeRecords, writes: Plan) -> Outcome:
        name, copy = desired.node.name.lower(), facts.in_consul
        problems = list(desired.problems)
        if not writes.is_empty:
            refused = await self.consul.write(await self._with_free_id(desired.node, copy), writes)
            problems += _describe("Consul", refused)
            if (copy := await self._read(name)) is not None:
                forms = await self.compute(partial(stored_forms, desired, copy, set(refused)))
                self._forms[name] = forms
                writes = await self.compute(partial(plan, desired, copy, forms))
            if not (refused or writes.is_empty):
                problems.append("another program changes its copy in Consul")
        if copy is None or (facts.lictor_agent == "alive" and MIRROR_CHECK not in copy.checks):
            return Outcome(tuple(problems))
        return Outcome(tuple(problems), is_exported=True)

    async def _with_free_id(self, node: Node, copy: NodeRecords | None) -> Node:
        """``node``, without its ID if Consul would remove a node of its own that has it too."""
        if not node.id or (copy is not None and copy.node.id == node.id):
            return node
        holder = await self.consul.name_of(node.id)
        is_free = not holder or owner_of(self._context.state, holder) == "lictor"
        return node if is_free else replace(node, id="")

    # -- changes of sides --------------------------------------------------------------------------

    async def _record_baseline(self, name: str, last: NodeRecords) -> None:
        """A server without instances is not swapped, so nothing waits for its return."""
        health = swaps.health_of(last)
        if health or not (
            self.members.is_server(name) or await self.consul_members.is_server(name)
        ):
            await self.baselines.record(name, health)

    async def _move(self, name: str, step: Step, facts: Facts) -> None:
        self._forms.pop(name, None)
        write, set_owner = self._context.write, partial(SetNodeOwner, self._context.id, name)
        if step is Step.PRUNE:
            await self._prune(name, facts)
        elif step is Step.CLAIM:
            # The same agent finds its instances, so that no lookup fails. Another needs the name.
            is_same = facts.in_lictor is not None and facts.in_lictor.node.id == facts.agent_id
            await write(set_owner("lictor", removes_copy=not is_same))
        elif step is Step.RESTORE_LIVENESS:
            await self.restore_liveness(name)
        elif step is Step.DROP:
            await write(set_owner(None, removes_copy=True))
        else:
            if facts.in_consul is not None:
                await self._remove_copy(facts.in_consul, has_agent=facts.consul_agent == "alive")
            await write(set_owner("consul" if step is Step.GIVE_BACK else None))

    async def _prune(self, name: str, facts: Facts) -> None:
        """Prune the member, and wait until Consul's leader has done all that it does about that.

        The leader deletes the node of a pruned member. So a bare node shows when it has.
        """
        if facts.in_consul is None and facts.in_lictor is not None:
            await self.consul.register(replace(facts.in_lictor.node, id=""))
        if await self.consul_members.prune(name):
            deadline = self._clock.now() + REAP_TIMEOUT
            while await self.consul.read(name) is not None and self._clock.now() < deadline:
                await self._clock.sleep(REAP_POLL)
            await self._clock.sleep(REAP_PAUSE)

    async def _remove_copy(self, copy: NodeRecords, *, has_agent: bool) -> None:
        """Remove the node, or if others use it too, only what the mirror has put on it."""
        if not (has_agent or copy.liveness or records.added_in_consul(copy).services):
            await self.consul.remove_node(copy.node)
        elif refused := await self.consul.remove(copy.node, records.marked_in_consul(copy)):
            raise ConsulRefused(_describe("Consul", refused)[0])


def _digest(dumped: bytes) -> int:
    """An agent in development mode indents a node differently in the dump."""
    return hash(msgspec.json.format(dumped, indent=-1) if b"\n" in dumped else dumped)


def _describe(side: str, refused: dict[Key, str]) -> list[str]:
    return [f'{side} refused the {kind} "{id_}": {why}' for (kind, id_), why in refused.items()]

"""What a leader makes of members that come and go, in the catalog."""

import asyncio

import msgspec
import pytest
from support.catalog import Log
from support.scenarios import run_by

from lictor.raft.simulation.world import World
from lictor.registry.cluster.reconciler import Reconciler
from lictor.registry.errors import Refused
from lictor.registry.membership.events import Member, MemberChange, MemberEvent, MemberStatus
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.server.reconcile import Member as Agent
from lictor.registry.server.reconcile import registrations

from ..config_builders import config


class Leader(Log):
    """A server that leads, and takes its time over each write."""

    def __init__(self):
        super().__init__()
        self.written = []
        self.refuses = ""
        self.turn = asyncio.Event()

    async def execute_here(self, call):
        command = call.command
        await self.turn.wait()
        node = command.node if isinstance(command, DeregisterEntity) else command.node.name
        if node == self.refuses:
            raise Refused("the name is reserved")
        self.written.append((type(command), node))
        self.do(command)


class Members:
    """A pool as its leader sees it."""

    def __init__(self, *names):
        self.by_name = {name: member(name) for name in names}
        self.member = self.by_name.get
        self.had_members = False
        self.last_conflict_at = float("-inf")

    def members(self):
        return [self.by_name[name] for name in sorted(self.by_name)]


class ConfirmedFailures:
    """No failed member answers the leader."""

    def lead(self):
        pass

    def note(self, _member):
        pass

    def is_confirmed(self, _name):
        return True


def member(name, status=MemberStatus.ALIVE):
    return Member(name, "10.0.0.9", 8301, {}, status)


def play(story, *names):
    """Run ``story(reconciler, leader, pool)`` where all of ``names`` are members and registered."""

    async def whole():
        leader, pool = Leader(), Members(*names)
        clock, failures = world.host("s1").clock, ConfirmedFailures()
        reconciler = Reconciler(config(), clock, pool, leader, lambda _: False, failures=failures)
        leader.turn.set()
        await reconciler.reconcile(full=True)
        leader.turn.clear()
        leader.written.clear()
        await story(reconciler, leader, pool)

    with World(seed=1) as world:
        world.run(whole())


@run_by(play, "a", "b")
async def test_a_member_that_came_back_while_others_are_taken_out_stays(reconciler, leader, pool):
    for name in "ab":
        reconciler.note(MemberEvent(MemberChange.LEAVE, pool.by_name.pop(name)))
    reconciling = asyncio.ensure_future(reconciler.reconcile(full=False))
    await asyncio.sleep(0)
    pool.by_name["b"] = member("b")
    reconciler.note(MemberEvent(MemberChange.JOIN, member("b")))
    leader.turn.set()
    await reconciling
    assert leader.written == [(DeregisterEntity, "a")]


@run_by(play, "a", "b")
async def test_a_member_that_fails_during_reconciliation_is_not_forgotten(reconciler, leader, pool):
    def fail(name):
        pool.by_name[name] = member(name, MemberStatus.FAILED)
        reconciler.note(MemberEvent(MemberChange.FAILED, pool.by_name[name]))

    fail("a")
    reconciling = asyncio.ensure_future(reconciler.reconcile(full=False))
    await asyncio.sleep(0)
    fail("b")
    leader.turn.set()
    await reconciling
    await reconciler.reconcile(full=False)
    assert leader.written == [(RegisterEntity, "a"), (RegisterEntity, "b")]


@run_by(play, "a", "b", "c")
async def test_a_refused_member_does_not_block_the_others(reconciler, leader, pool):
    leader.turn.set()
    leader.refuses = "a"
    for name in "abc":
        pool.by_name[name] = member(name, MemberStatus.FAILED)
        reconciler.note(MemberEvent(MemberChange.FAILED, pool.by_name[name]))
    reconciler.note(MemberEvent(MemberChange.LEAVE, pool.by_name.pop("c")))
    await reconciler.reconcile(full=False)
    assert leader.written == [(RegisterEntity, "b"), (DeregisterEntity, "c")]


@pytest.mark.parametrize("address", ["x", "y"])
def test_an_agents_own_node_fields_are_not_overwritten(address):
    """Gossip may be late: the agent is new to the leader, or was at another address before."""
    log = Log()
    known = Agent(node_id="1", name="a", address="x", datacenter="dc1", version="1.8.7")
    [met] = registrations(known, log.state)
    own = msgspec.structs.replace(met.node, address=address, meta={"rack": "2"})
    [failed] = registrations(msgspec.structs.replace(known, alive=False), log.state)
    for command in (RegisterEntity(own), met, failed):
        assert log.do(command) is True
    [failed_later] = registrations(msgspec.structs.replace(known, alive=False), log.state)
    log.do(failed_later)
    found = log.state.nodes.rows["a"]
    assert (found.address, found.meta) == (address, {"rack": "2"})


def test_a_node_name_is_reclaimed_only_from_a_dead_node():
    def agent(node_id, address):
        return Agent(node_id=node_id, name="a", address=address, datacenter="dc1", version="1.8.7")

    log = Log()
    first, anew, twin = (agent(*each) for each in (("1", "x"), ("2", "x"), ("3", "y")))
    [command] = registrations(first, log.state)
    log.do(command)
    assert registrations(first, log.state)[0].skip_node_update
    assert len(registrations(twin, log.state)) == 1
    assert [len(each.checks) for each in registrations(anew, log.state)] == [1, 1]
    log.state.restored_at = log.index = 2  # all of it is from a backup
    taking = registrations(twin, log.state)
    assert [log.do(each) for each in taking] == [True, True]
    assert log.state.nodes.rows["a"].id == "3"

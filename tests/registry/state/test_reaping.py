"""Tombstones follow the live records, while no index goes back or rises without need."""

import asyncio
import random
from itertools import pairwise, product

import pytest
from support.catalog import Log, check, node, service, source_intention
from support.simulated_cluster import simulated

from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import ReapTombstones
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.commands.mesh import DeleteIntention, SetIntention
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.kv import ListKeys
from lictor.registry.model.questions.wrappers import At
from lictor.registry.queries.evaluate import ask
from lictor.registry.server.leader import tombstones
from lictor.registry.server.leader.tombstones import reaping_steps
from lictor.registry.state import reaping, table
from lictor.registry.state.commands.federation.replication import was_written_here
from lictor.registry.state.store import State
from lictor.registry.state.view import View

NAMES = ["".join(letters) for size in (1, 2, 3) for letters in product("abc", repeat=size)]


def reap(log, age=0):
    log.commit(ReapTombstones(tuple(each.name for each in log.state.tables), log.index - age))


def index_of(state, question):
    view = View(state)
    ask(view, question)
    return view.index


def run_job(log, name):
    own = check("host", name, service_id=name)
    log.commit(
        RegisterEntity(node("host"), service(name, id=name), (own,)),
        SetKey(f"jobs/{name}/state", b"1"),
        DeleteTree(f"jobs/{name}/"),
        DeregisterEntity("host", service_id=name),
    )


@pytest.mark.parametrize("many_keys", [3, 16, table.MANY_KEYS])
@pytest.mark.parametrize("seed", range(3))
def test_reaping_lowers_no_index_and_keeps_that_of_a_live_prefix(seed, many_keys, monkeypatch):
    monkeypatch.setattr(reaping, "MAX_FLOORS", 4 << seed)
    monkeypatch.setattr(table, "MANY_KEYS", many_keys)
    rng, log = random.Random(seed), Log()
    questions = [kind(name) for kind in (ListKeys, ServiceHealth) for name in NAMES]
    last = dict.fromkeys(questions, 0)
    for _ in range(15):
        for name in rng.choices(NAMES, k=rng.choice([2, 20])):
            log.commit(SetKey(name, b""), RegisterEntity(node("host"), service(name, id=name)))
            if rng.random() < 0.8:
                log.commit(DeleteKey(name), DeregisterEntity("host", service_id=name))
        before = {question: index_of(log.state, question) for question in questions}
        reap(log, rng.randrange(8))
        restored = State.restored(log.frames())
        for question in questions:
            index = index_of(log.state, question)
            assert last[question] <= before[question] <= index == index_of(restored, question)
            if many_keys > len(NAMES) and type(question) is ListKeys and log.value(question):
                assert index == before[question]
            last[question] = index


def test_the_snapshot_of_a_constant_state_stays_level(monkeypatch):
    monkeypatch.setattr(reaping, "MAX_FLOORS", 16)
    log = Log()
    log.commit(SetKey("jobs/limit", b"1"))
    for number in range(1, 601):
        run_job(log, f"job-{number}")
        if number % 100 == 0:
            assert sum(map(len, log.frames())) > 10_000
            reap(log)
            assert sum(map(len, log.frames())) < 2_500


def test_the_watchers_of_other_names_notice_nothing(monkeypatch):
    monkeypatch.setattr(reaping, "MAX_FLOORS", 64)
    log = Log()
    log.commit(RegisterEntity(node("other"), service("web")), SetKey("jobs/job-1x/a", b"1"))
    questions = [ServiceHealth("web"), ListKeys("jobs/job-1x/")]
    answers = list(map(log.answers.get, questions))
    for number in range(200):
        run_job(log, f"job-{number}")
    reap(log)
    assert not log.touched
    assert [index_of(log.state, each) for each in questions] == [it.index for it in answers]


def test_reaped_keys_can_be_read_in_the_past_and_rolled_back(monkeypatch):
    monkeypatch.setattr(reaping, "MAX_FLOORS", 1)
    log = Log().with_history()
    log.commit(*(SetKey(f"app/{name}", b"1") for name in "abc"))
    then = log.index
    log.commit(DeleteKey("app/a"), DeleteKey("app/b"))
    for name in "xyz":
        run_job(log, name)
    reap(log)
    assert log.state.kv.tombstone_of("app/a") is None
    assert len(log.value(At(ListKeys("app/"), then, 0))) == 3
    seen = index_of(log.state, ListKeys("app/"))
    assert not log.commit(RollBackKeys("app/", recurse=True, to=then, expected=seen - 1))
    assert log.commit(RollBackKeys("app/", recurse=True, to=then, expected=seen))
    assert len(log.state.kv.rows) == 3


def test_replication_notices_a_deletion_that_was_reaped():
    log = Log()
    log.commit(SetIntention("db", source_intention("web")), DeleteIntention("db", "web"))
    reap(log)
    assert log.state.intentions.horizon == 2
    assert was_written_here(log.state, "mesh", 1)
    assert not was_written_here(log.state, "mesh", 2)


def test_a_fork_keeps_its_tombstones():
    log = Log()
    for name in "xyz":
        run_job(log, name)
    before, fork = log.frames(), log.state.fork()
    reap(log)
    assert list(fork.snapshot().frames()) == before


@simulated(1)
async def test_the_leader_reaps_old_tombstones_and_then_rests(cluster):
    count = tombstones.ALLOWED_PER_TABLE * 3
    writes = tuple(KeyOperation("set", f"jobs/{number}") for number in range(count))
    await cluster.apply(ApplyOperations(writes))
    await cluster.apply(DeleteTree("jobs/"))
    state = cluster.servers["s0"].machine.state
    await asyncio.sleep(tombstones.MIN_AGE - 1)
    assert state.kv.count_departed() == count
    await asyncio.sleep(2 * tombstones.INTERVAL)
    assert state.kv.count_departed() == 1
    assert not tombstones.overgrown_tables(state, {})


def test_many_tombstones_are_reaped_in_short_steps(monkeypatch):
    monkeypatch.setattr("lictor.registry.server.leader.tombstones.TOMBSTONES_PER_COMMAND", 10)
    log = Log()
    for number in range(50):
        log.do(SetKey(f"a/{number}", b""))
        log.do(DeleteKey(f"a/{number}"))
    left = [50]
    for step in reaping_steps(log.state, ("kv",), log.index):
        log.do(step)
        left.append(len(list(log.state.kv.deleted_keys(""))))
    assert left[-1] <= 1
    assert max(before - after for before, after in pairwise(left)) <= 11

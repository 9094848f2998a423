"""Long reads and commands run beside the event loop, and give what they would give on it."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import large_states
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from large_states import CROWDED, HOLDER, METHOD, READER, key_of
from support.call_counts import counted_calls

from lictor.raft.simulation.world import World
from lictor.registry.compat import encoding
from lictor.registry.config_entries.validation import read_new_entry
from lictor.registry.errors import NoToken, PermissionDenied, TooLarge
from lictor.registry.fsm import fsm
from lictor.registry.fsm.fsm import FSM
from lictor.registry.limits import budget, workers
from lictor.registry.limits.callers import SOURCE
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.acl import DeleteAuthMethod
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.model.commands.mesh import DeleteConfigEntry, SetConfigEntry
from lictor.registry.model.commands.sessions import DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.questions.acl import ListTokens
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    DumpNodes,
    DumpServices,
    ListNodes,
    NameServices,
    NodeServices,
    ServiceHealth,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey, SearchKeys
from lictor.registry.model.questions.mesh import ListIntentions
from lictor.registry.model.questions.sessions import ListSessions
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.questions.wrappers import Filtered, Near, WithToken, plain_question
from lictor.registry.queries import answer as answers
from lictor.registry.queries import answer_cache, evaluator, materialized
from lictor.registry.queries.evaluate import RESULTS, ask
from lictor.registry.queries.evaluator import Evaluator
from lictor.registry.queries.materializer import plan_of
from lictor.registry.queries.wait_wheel import WAKE_AT_ONCE, WaitWheel
from lictor.registry.rpc import codec as rpc_codec
from lictor.registry.rpc import subscriber
from lictor.registry.state import table, weights
from lictor.registry.state.store import Transaction
from lictor.runtime.system import system_runtime

from .fake_cluster import FakeCluster

DENY = ACLSettings(default="deny")
TREE = KeyOperation("get-tree", "big/")


@pytest.fixture(autouse=True)
def small_budgets(monkeypatch):
    """A state of hundreds of records counts as large."""
    for module in (evaluator, answers, workers):
        monkeypatch.setattr(module, "LOOP_BUDGET", 96)
    monkeypatch.setattr(budget, "SORT_BATCH", 16)
    monkeypatch.setattr(fsm, "LOOP_RECORDS", 96)
    monkeypatch.setattr(table, "MAX_TOMBSTONES", 50)
    monkeypatch.setattr("lictor.registry.state.tombstones.BATCH", 7)


@pytest.fixture
def whole(monkeypatch):
    """No list is materialized, as for one that changes too fast or is too large for that."""
    monkeypatch.setattr(answer_cache, "plan_of", lambda _: None)


def loaded():
    made = FSM()
    made.rebuild(large_states.build(keys=300, records=100).snapshot().frames())()
    return made


def entry(made, command):
    return made.state.index + 1, log_entry.encode(Entry(1, SERVER, command))


def do(made, command):
    return made.apply([entry(made, command)])[0]


def frames(state):
    return list(state.snapshot().frames())


class Reading:
    """A large state whose offloaded evaluations start only when ``go`` is set."""

    def __init__(self):
        self.machine, self.go, self.waiting = loaded(), asyncio.Event(), asyncio.Event()
        self.offloaded = 0
        runtime = system_runtime()

        async def offload(action):
            self.offloaded += 1
            self.waiting.set()
            await self.go.wait()
            return await runtime.offload(action)

        stopped = SimpleNamespace(now=lambda: 0.0)  # so that only work units use up a slice
        self.evaluator = Evaluator(
            self.machine.answers, replace(runtime, offload=offload, clock=stopped)
        )

    async def begin(self, question):
        task = asyncio.ensure_future(self.evaluator.read(question))
        await self.waiting.wait()
        return task


LONG_QUESTIONS = [
    ListKeys("big/"),
    NameKeys("big/", ""),
    NameKeys("big/", "key-1"),
    Filtered(ListKeys("big/", "", 5), "Flags == 9"),
    Filtered(ListKeys("big/"), 'Key matches "9$" or Flags == 1'),
    WithToken(ListKeys("big/"), READER, DENY),
    WithToken(SearchKeys("big/", "absent"), READER, DENY),
    WithToken(ServiceHealth("web"), READER, DENY),
    ReadOperations((TREE, TREE)),
    Near(ListNodes(), "node-1"),
    NameServices(),
    NodeServices(CROWDED),
    ChecksInState("any"),
    DumpNodes(),
    DumpServices(),
    ListSessions(),
    ListTokens(),
    ListIntentions(),
]

CHANGES = [
    SetKey(key_of(1), b"other"),
    SetKey("big/new", b""),
    DeleteTree("big/0"),
    DestroySession(HOLDER),
    DeregisterEntity("node-1"),
    DeregisterEntity(CROWDED),
    DeleteAuthMethod(METHOD),
    DeleteConfigEntry("service-intentions", "service-x"),
]


@pytest.mark.parametrize("question", LONG_QUESTIONS, ids=lambda it: type(it).__name__)
@pytest.mark.usefixtures("whole")
async def test_a_long_read_shows_one_index_whatever_is_written_meanwhile(question):
    reading, expected = Reading(), loaded().answers.get(question)
    task = await reading.begin(question)
    for command in CHANGES:
        do(reading.machine, command)
    reading.go.set()
    answer = await task
    assert (answer.value, answer.index) == (expected.value, expected.index)
    assert reading.offloaded == 1, "writes do not restart it"
    now = reading.machine.answers.get(question)
    assert not answer.live or now is answer
    assert now.value == ask(answer_cache.View(reading.machine.state), question)


@pytest.mark.parametrize(
    "question", [*filter(plan_of, LONG_QUESTIONS)], ids=lambda it: type(it).__name__
)
async def test_a_long_list_is_built_in_slices_while_writes_go_on(question, monkeypatch):
    monkeypatch.setattr(workers, "LOOP_BUDGET", 8)
    monkeypatch.setattr(materialized, "MIN_LAG", 10_000)
    reading = Reading()
    task = asyncio.ensure_future(reading.evaluator.read(question))
    await asyncio.sleep(0)
    assert not task.done()
    for command in CHANGES:
        do(reading.machine, command)
    found = await task
    assert found.value == ask(answer_cache.View(reading.machine.state), question)
    assert (found.live, reading.offloaded) == (True, 0)


async def test_the_slices_of_another_caller_overtake_a_flood_of_filters():
    reading = Reading()
    reading.machine.answers.get(ListKeys("big/"))

    async def read(address, number):
        SOURCE.set(("", address, "GET", "list"))
        question = Filtered(ListKeys("big/"), f'Key == "{key_of(number)}"')
        return (await reading.evaluator.read(question, watched=False)).value

    flood = [asyncio.ensure_future(read("10.0.0.1", number)) for number in range(30)]
    await asyncio.sleep(0)
    assert len(await asyncio.ensure_future(read("10.0.0.2", 99))) == 1
    assert sum(task.done() for task in flood) < 3
    await flood[2]
    assert not any(task.done() for task in flood[5:]), "each is finished before later ones go on"
    assert [len(found) for found in await asyncio.gather(*flood)] == [1] * 30


@pytest.mark.usefixtures("whole")
async def test_a_long_answer_is_cached_until_what_it_read_changes():
    reading, question = Reading(), ListKeys("big/")
    task = await reading.begin(question)
    do(reading.machine, SetKey("elsewhere", b""))
    reading.go.set()
    answer = await task
    assert reading.evaluator.find(question) is answer
    do(reading.machine, SetKey("big/new", b""))
    assert not answer.live


@pytest.mark.usefixtures("whole")
async def test_an_answer_with_very_many_topics_rests_on_whole_tables(monkeypatch):
    monkeypatch.setattr(answer_cache, "MAX_TOPICS", 50)
    made = loaded()
    answer = made.answers.get(ServiceHealth("web"))
    assert answer.topics == {("services", "name", "web"), ("nodes",), ("checks",)}
    do(made, DeregisterEntity("node-5", check_id="service:web"))
    assert not answer.live


@pytest.mark.usefixtures("whole")
async def test_readers_share_an_evaluation_unless_it_misses_a_write_before_their_request():
    reading, question = Reading(), ListKeys("big/")
    first = await reading.begin(question)
    second = asyncio.ensure_future(reading.evaluator.read(question))
    await asyncio.sleep(0)
    do(reading.machine, SetKey("big/new", b""))
    late = asyncio.ensure_future(reading.evaluator.read(question))
    await asyncio.sleep(0)
    reading.go.set()
    found = await asyncio.gather(first, second, late)
    assert [len(answer.value) for answer in found] == [300, 300, 301]
    assert reading.offloaded == 2


@pytest.mark.parametrize(
    ("question", "error"),
    [
        (WithToken(ListTokens(), READER, DENY), PermissionDenied),
        (WithToken(Filtered(DumpNodes(), "Node == a"), "unknown", DENY), NoToken),
        (
            WithToken(ListKeys("big/"), "", ACLSettings(default="deny", lists_keys=True)),
            PermissionDenied,
        ),
    ],
)
async def test_a_caller_who_is_refused_anyway_gets_no_worker(question, error):
    reading = Reading()
    reading.go.set()
    with pytest.raises(error):
        await reading.evaluator.read(question)
    assert reading.offloaded == 0


async def test_many_medium_reads_are_spread_over_iterations_of_the_loop():
    reading = Reading()
    questions = [ListKeys("big/", "", limit) for limit in range(70, 80)]
    assert [reading.evaluator.find(it) is not None for it in questions] == [True] * 2 + [False] * 8
    assert reading.evaluator.find(ReadKey("a")) is not None
    found = await asyncio.gather(*map(reading.evaluator.read, questions))
    assert [len(answer.value) for answer in found] == list(range(70, 80))
    assert reading.offloaded == 0


async def test_many_blocking_queries_are_woken_over_iterations_of_the_loop():
    made, waits = FSM(), WaitWheel(system_runtime().clock)
    answer = made.answers.get(ReadKey("a"))
    waiting = [waits.wait(answer, until=1e9) for _ in range(3 * WAKE_AT_ONCE)]
    do(made, SetKey("a", b""))
    for iteration in (1, 2, 3):
        assert sum(wait.done() for wait in waiting) == iteration * WAKE_AT_ONCE
        await asyncio.sleep(0)
    await waits.close()


def test_a_transaction_may_not_read_the_store_many_times_over(monkeypatch):
    monkeypatch.setattr(weights, "MAX_REPEATED_KEYS", 300)
    made = loaded()
    assert len(made.answers.get(ReadOperations((TREE,) * 2)).value.results) == 600
    with pytest.raises(TooLarge, match="overlap by more than 300 keys"):
        made.answers.get(ReadOperations((TREE,) * 3))


DELETE = KeyOperation("delete-tree", "big/")


@pytest.mark.parametrize(
    "command",
    [
        ApplyOperations((DELETE,)),
        ApplyOperations((DELETE, KeyOperation("get", "missing"))),
        ApplyOperations((KeyOperation("set", "big/new"), TREE, DELETE)),
        DeleteTree("big/"),
        DestroySession(HOLDER),
        DeregisterEntity(CROWDED),
        DeregisterEntity("node-0"),
        DeleteAuthMethod(METHOD),
    ],
    ids=lambda it: type(it).__name__,
)
def test_a_long_command_is_unseen_until_it_is_whole_and_ends_in_the_same_state(command):
    made, plain = loaded(), loaded()
    questions = [*LONG_QUESTIONS, ReadKey(key_of(2)), ReadKey("other"), ListKeys("bi")]
    watched = [(made.answers.get(it), plain.answers.get(it)) for it in questions]
    before = frames(made.state)
    publish = made.apply_some([entry(made, command)])(lambda: None)
    assert frames(made.state) == before
    assert all(answer.live for answer, _ in watched)
    assert publish() == do(plain, command)
    assert frames(made.state) == frames(plain.state)
    assert [ours.live for ours, _ in watched] == [theirs.live for _, theirs in watched]
    for question in questions:
        assert made.answers.get(question).value == ask(answer_cache.View(made.state), question)


def test_the_chains_behind_a_large_gateway_are_checked_off_the_loop():
    made = fsm.FSM()
    services = [{"Name": f"s{number}"} for number in range(20)]
    listener = {"Port": 1, "Protocol": "http", "Services": services}
    bodies = {
        "ingress-gateway": {"Name": "edge", "Listeners": [listener]},
        "proxy-defaults": {"Name": "global", "Config": {"protocol": "http"}},
        "service-defaults": {"Name": "s0", "Protocol": "http"},
    }
    writes = [SetConfigEntry(read_new_entry(*each)) for each in bodies.items()]
    assert do(made, writes[1]) is True
    for write in writes:
        assert made.apply_some([entry(made, write)])(lambda: None)() is True


async def test_a_long_command_costs_the_loop_nothing_for_each_record_of_a_materialized_list():
    async def calls_to_publish(records):
        reading = Reading()
        made = reading.machine
        made.rebuild(large_states.build(keys=0, records=records).snapshot().frames())()
        questions = [ChecksInState("any"), NameServices(), ServiceHealth("web")]
        found = [await reading.evaluator.read(each) for each in questions]
        publish = made.apply_some([entry(made, DeregisterEntity(CROWDED))])(lambda: None)
        with counted_calls() as calls:
            publish()
        assert [each.live for each in found] == [False, False, True]
        for each in questions:
            now = await reading.evaluator.read(each)
            assert now.value == ask(answer_cache.View(made.state), each)
        return calls.total()

    assert await calls_to_publish(600) == await calls_to_publish(1200)


def delete_one_by_one(tx, rows, keys):
    for key in list(keys):
        tx.delete(rows, key)


@pytest.mark.parametrize("last", [TREE, KeyOperation("get", "missing")])
@pytest.mark.parametrize("tombstones", [3, 25, 65_536])
def test_deleting_a_tree_in_bulk_ends_in_the_same_state(last, tombstones, monkeypatch):
    monkeypatch.setattr("lictor.registry.state.table.MAX_TOMBSTONES", tombstones)
    command = ApplyOperations((KeyOperation("delete-tree", "big/1"), last))
    earlier = [DeleteKey(key_of(3 * number)) for number in range(8)]
    commands = [*earlier, command, DeleteKey(key_of(2))]
    made, plain = loaded(), loaded()
    with monkeypatch.context() as patch:
        patch.setattr(Transaction, "delete_all", delete_one_by_one)
        expected = [do(plain, each) for each in commands]
    assert [do(made, each) for each in commands] == expected
    assert frames(made.state) == frames(plain.state)
    assert list(made.state.kv.keys) == list(plain.state.kv.keys)
    assert list(made.state.kv.deleted_keys("")) == list(plain.state.kv.deleted_keys(""))


def test_a_batch_ends_before_its_commands_add_up_to_a_long_one():
    made = loaded()
    trees = [ApplyOperations((KeyOperation("get-tree", "big/0/0000/key-1"),))] * 9
    batch = [(index, entry(made, it)[1]) for index, it in enumerate(trees, 2)]
    assert len(made.apply_some(batch)) == 96 // made.state.kv.count_prefix("big/0/0000/key-1")


@given(st.lists(st.sampled_from([*CHANGES, "fork", "release"]), max_size=12))
@settings(derandomize=True, max_examples=25, deadline=None)
def test_forks_never_change_and_never_change_the_state(steps):
    def content(state):
        indexes = [
            {n: {e: list(rows) for e, rows in it.items()} for n, it in t._entries.items()}
            for t in state.tables
        ]
        return frames(state), list(state.kv.keys), indexes

    made, plain, forks = loaded(), loaded(), []
    for step in steps:
        if step == "fork":
            forks.append((made.state.fork(), content(plain.state)))
        elif step == "release":
            if forks:
                forks.pop(0)[0].release()
        else:
            assert do(made, step) == do(plain, step)
    for state, expected in (*forks, (made.state, content(plain.state))):
        assert content(state) == expected


@pytest.mark.parametrize("question", LONG_QUESTIONS, ids=lambda it: type(it).__name__)
def test_encoding_in_batches_gives_the_bytes_of_one_call(question, monkeypatch):
    value = loaded().answers.get(question).value
    body, packed = encoding._json(value, sort=True), msgspec.msgpack.encode(value)
    kind = RESULTS[type(plain_question(question))]
    monkeypatch.setattr(encoding, "WHOLE_BYTES", 200)
    assert budget.offloaded(lambda: encoding.encode_json(value), lambda: None) == body
    assert budget.offloaded(lambda: encoding.pack(value), lambda: None) == packed
    assert encoding.indent_json(body) == msgspec.json.format(body, indent=4) + b"\n"
    assert encoding.unpack(packed, kind) == msgspec.msgpack.decode(packed, type=kind)


@pytest.mark.parametrize("seconds", [0.1, 2 * subscriber.FENCE_TIMEOUT, 30.0])
@pytest.mark.parametrize("form", ["small_budgets", "whole"])
def test_a_client_agent_never_reads_an_outdated_copy_of_a_long_answer(
    seconds, form, request, monkeypatch
):
    request.getfixturevalue(form)
    monkeypatch.setattr(rpc_codec, "WHOLE_BYTES", 200)

    async def slowly(action):
        await asyncio.sleep(seconds)
        return action(lambda: None)

    async def story(world):
        cluster = FakeCluster(world, "s1")
        server = cluster.servers["s1"]
        server.evaluator = Evaluator(server.answers, replace(server.host.runtime, offload=slowly))
        client = await cluster.client()
        try:
            for number in range(200):
                cluster.put(f"big/{number}", b"")
            for number in range(200, 204):
                assert len((await client.read(ListKeys("big/"))).value) == number
                cluster.put(f"big/{number}", b"")
                began = world.now
                await client.confirm()
                assert world.now - began < 2 * subscriber.FENCE_TIMEOUT
        finally:
            await client.close()

    with World(seed=1) as world:
        world.run(story(world))

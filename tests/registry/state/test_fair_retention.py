"""Fair retention: what survives busy writers, and that a read of the past is exact or refused."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from support.catalog import SECOND, Log, check, node, service, session
from support.soak import sample

from lictor.registry.config_entries.validation import read_entry, read_intentions
from lictor.registry.errors import Gone, Refused
from lictor.registry.fsm.apply import apply
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.history import RollBackKeys, SetRetention
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, LockKey, SetKey, UnlockKey
from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    SetConfigEntry,
    SetServiceIntentions,
)
from lictor.registry.model.commands.sessions import CreateSession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.history import Retention
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    ListNodes,
    NameServices,
    NodeChecks,
    NodeServices,
    ServiceHealth,
)
from lictor.registry.model.questions.history import (
    ListKeyEvents,
    ListRevisions,
    PlanRollback,
    ReadChanges,
    ReadHistoryStatus,
    ReadTimeline,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.questions.mesh import (
    CompileChain,
    ListConfigEntries,
    ListIntentions,
    ReadConfigEntry,
)
from lictor.registry.model.questions.wrappers import At
from lictor.registry.model.records import SEMAPHORE_FLAGS
from lictor.registry.server.federation.forwarding import NO_INDEX, for_primary
from lictor.registry.state import table
from lictor.registry.state.history import changes as history
from lictor.registry.state.store import State

BUDGET = 128 << 10
HOLDERS = [f"aaaaaaaa-0000-0000-0000-00000000000{number}" for number in (1, 2)]


def at(log, question, index):
    return log.value(At(question, index, 0))


def intend(name, source):
    sources = [{"Name": source, "Action": "allow"}]
    return SetServiceIntentions(read_intentions({"Name": name, "Sources": sources}))


def register(host, name, instance, status="passing", output=""):
    own = check(host, instance, service_id=instance, status=status, output=output)
    return RegisterEntity(node(host), service(name, id=instance), (own,))


def scattered(number):
    return random.Random(number).randbytes(8).hex()


def transaction(number):
    steps = (KeyOperation("set", f"bulk/{each}", b"%900d" % number) for each in range(128))
    return ApplyOperations(tuple(steps))


def short_lived(key):
    return [SetKey(key, bytes(9000)), DeleteKey(key)]


WRITERS = {
    "one key": lambda n: [SetKey("app/state", b"%9000d" % n)],
    "huge values": lambda n: [SetKey("tf/state", b"%400000d" % n)],
    "huge transactions": lambda n: [transaction(n)],
    "keys beside it": lambda n: short_lived(f"app/pool-{n}"),
    "keys without a folder": lambda n: short_lived(scattered(n)),
    "keys in turn": lambda n: [SetKey(f"app/{n % 500}/state", b"%9000d" % n)],
    "a check": lambda n: [register("n1", "db", "db", ("passing", "critical")[n % 2], "x" * 4000)],
    "instances": lambda n: [
        register("n1", "job", f"job-{n}", output="x" * 4000),
        DeregisterEntity("n1", f"job-{n}"),
    ],
}


def churn(log, writer, size, origin=SERVER):
    """Write at least ``size`` bytes of history."""
    written = number = 0
    while written < size:
        for command in writer(number):
            log.commit(command, origin=origin)
            written += 3 * BUDGET if writer is WRITERS["huge values"] else 0
            written += BUDGET if writer is WRITERS["huge transactions"] else 4500
            assert log.state.history.size_bytes <= log.state.retention.max_bytes
        number += 1


@pytest.mark.parametrize("name", WRITERS)
@pytest.mark.parametrize("times", [10, pytest.param(100, marks=pytest.mark.slow)])
def test_quiet_records_keep_their_last_revisions_beside_a_busy_writer(name, times):
    log, keys, rules = Log().with_history(BUDGET), {}, {}
    log.commit(register("n1", "web", "web"))
    for number in range(5):
        log.commit(SetKey("app/pool", b"%d" % number))
        keys[log.index] = b"%d" % number
        log.commit(intend("db", f"web{number}"))
        rules[log.index] = f"web{number}"
    log.commit(SetKey("shop/gone", b"1"), DeleteKey("shop/gone"))
    churn(log, WRITERS[name], times * BUDGET)

    assert log.value(ReadHistoryStatus()).oldest_index > max(rules)
    assert [r.index for r in log.value(ListRevisions("kv", "app/pool", 9))] == [*keys][::-1]
    for index, source in rules.items():
        rule = at(log, ReadConfigEntry("service-intentions", "db"), index)
        assert rule.sources[0].name == source
    (gone,) = log.value(ListKeyEvents("shop/", True, 9)).changes
    assert log.commit(RollBackKeys("shop/", True, gone.previous_index, log.index))
    assert log.value(ReadKey("shop/gone")).value == b"1"
    for index, value in keys.items():
        assert log.commit(RollBackKeys("app/pool", False, index, log.index))
        assert log.value(ReadKey("app/pool")).value == value


def test_a_quiet_writer_keeps_its_revisions_among_like_names():
    log = Log().with_history(BUDGET)
    for value in (b"1", b"2", b"3"):
        log.commit(SetKey("jobs/1234", value), origin=Origin("quiet", ""))
    writer = lambda n: short_lived(f"jobs/1234{n % 7}{scattered(n)}")  # noqa: E731
    churn(log, lambda n: [*writer(n), *short_lived(f"jobs/{n}x")], 10 * BUDGET, Origin("b", ""))
    assert at(log, ReadKey("jobs/1234"), 2).value == b"1"


def test_a_hole_refuses_only_what_covers_it_and_names_an_index_that_works():
    log = Log().with_history(BUDGET)
    log.commit(register("n1", "web", "web"), SetKey("shop/a", b"1"), SetKey("app/state", b""))
    then = log.index
    log.commit(SetKey("shop/a", b"2"), register("n1", "web", "web", "critical"))
    for name in ("one key", "a check"):
        churn(log, WRITERS[name], 3 * BUDGET)
    assert [entry.value for entry in at(log, ListKeys("shop/"), then)] == [b"1"]
    assert len(at(log, ServiceHealth("web", passing=True), then)) == 1
    assert len(log.value(ReadChanges(("shop/",), ("web",), then)).events) == 2
    for ask in (
        lambda index: At(ListKeys(""), index, 0),
        lambda index: At(ReadKey("app/state"), index, 0),
        lambda index: PlanRollback("app/", True, index, 0),
        lambda index: ReadChanges(("app/",), (), index),
        lambda index: ReadChanges((), ("db",), index),
    ):
        with pytest.raises(Gone) as refused:
            log.value(ask(then))
        assert "state" not in str(refused.value)
        log.value(ask(refused.value.oldest))
    top = log.value(ReadHistoryStatus()).largest
    assert {(each.table, each.prefix) for each in top} >= {("kv", "app/state"), ("checks", "")}


def test_a_revision_that_is_older_than_the_history_can_be_restored():
    log = Log().with_history(max_age=100 * SECOND)
    log.commit(SetKey("a", b"10"), intend("db", "web"), SetKey("b", b""))
    log.time = 1000 * SECOND
    log.commit(SetKey("a", b"0"), intend("db", "api"))
    assert log.state.history.extent.floor == 4
    assert at(log, ReadConfigEntry("service-intentions", "db"), 3).sources[0].name == "web"
    assert [c.restored.value for c in log.value(PlanRollback("a", False, 2, 0)).changes] == [b"10"]
    for question in (ReadKey("b"), ReadKey("never"), ListKeys("")):
        with pytest.raises(Gone):
            at(log, question, 2)
    assert log.commit(RollBackKeys("a", False, 2, log.index))
    assert log.value(ReadKey("a")).value == b"10"


def test_a_secondary_does_not_take_a_dropped_index_of_its_own_for_one_of_the_primary():
    log = Log().with_history(BUDGET)
    for number in range(500):
        log.commit(intend("db", f"web{number}"))
    assert 9 not in {r.index for r in log.value(ListRevisions("service-intentions", "db", 1000))}
    stale = DeleteConfigEntry("service-intentions", "db", 9)
    assert for_primary(log.state, stale, None).cas == NO_INDEX


def test_excluded_keys_have_no_past_and_lose_the_one_they_had():
    log = Log().with_history()
    both = (KeyOperation("set", "vault/a", b"hunter2"), KeyOperation("set", "app", b"1"))
    log.commit(SetKey("vault/a", b"hunter2!"), ApplyOperations(both))
    log.with_history(exclude=("vault/",))
    log.commit(SetKey("vault/a", b"2"), SetKey("vault/a", b"3"), SetKey("app", b"2"))
    assert b"hunter2" not in b"".join(log.frames())
    assert at(log, ReadKey("app"), 3).value == b"1"
    assert at(log, ReadKey("vault/a"), 6).value == b"3"
    for question in (ReadKey("vault/a"), ListKeys("")):
        with pytest.raises(Gone, match=r"is 6$"):
            at(log, question, 5)


def test_an_entry_too_large_for_a_frame_costs_no_other_history(monkeypatch):
    monkeypatch.setattr(history, "MAX_COMMIT_COST", 20_000)
    log = Log().with_history()
    log.commit(SetKey("a", b"1"), SetKey("a", b"2"), transaction(1))
    assert max(commit.cost for commit in log.state.history.retained()) < 20_000
    assert at(log, ReadKey("a"), 2).value == b"1"
    assert len(log.value(ReadChanges(("bulk/",), (), 2)).events[0].kv.added) == 128


def test_a_rollback_leaves_what_belongs_to_a_holder():
    log = Log().with_history(BUDGET)
    first, second = HOLDERS
    log.commit(RegisterEntity(node("n1"), None, (check("n1", "serfHealth", status="passing"),)))
    log.commit(*(CreateSession(session(each, "n1", lock_delay=0)) for each in HOLDERS))
    log.commit(LockKey("svc/leader", b"pg1", first), LockKey("svc/was", b"1", first))
    log.commit(SetKey("svc/.lock", b"1", SEMAPHORE_FLAGS), SetKey("svc/config", b"1"))
    then = log.index
    log.commit(UnlockKey("svc/leader", b"", first), DeleteKey("svc/was"))
    log.commit(LockKey("svc/leader", b"pg2", second), LockKey("svc/job", b"", second))
    log.commit(SetKey("svc/.lock", b"2", SEMAPHORE_FLAGS), SetKey("svc/config", b"2"))
    planned = log.answers.get(PlanRollback("svc/", True, then, 0))
    assert [each.key for each in planned.value.changes if not each.locked] == ["svc/config"]
    assert len(planned.value.changes) == 5
    churn(log, lambda n: [LockKey("svc/job", b"%9000d" % n, second)], 3 * BUDGET)
    before = dict(log.state.kv.rows)
    assert log.commit(RollBackKeys("svc/", True, then, planned.index))
    assert [key for key, row in log.state.kv.rows.items() if before.get(key) != row] == [
        "svc/config"
    ]
    assert log.state.kv.rows.keys() == before.keys()
    assert isinstance(log.do(RollBackKeys("svc/leader", False, then, log.index)), Refused)


def test_a_folder_is_listed_in_pages_that_may_end_within_a_transaction():
    log = Log().with_history()
    log.commit(*(SetKey(f"a/{name}", b"1") for name in "xyz"), SetKey("b", b""))
    log.commit(DeleteTree("a/"), SetKey("a/y", b"2"), SetKey("a/y", b"3"))
    found, after = [], (0, "")
    for _ in range(4):
        page = log.value(ListKeyEvents("a/", False, 2, *after))
        found += [f"{each.action} {each.key}" for each in page.changes]
        after = (page.changes[-1].index, page.changes[-1].key)
    assert (page.next, page.complete_after) == ("", 1)
    deletes, creates = ([f"{verb} a/{name}" for name in "xyz"] for verb in ("delete", "create"))
    assert found == ["update a/y", "create a/y", *deletes, *creates[::-1]]
    deleted = log.value(ListKeyEvents("a/", True, 9)).changes
    assert [(each.key, each.previous_index) for each in deleted] == [("a/x", 2), ("a/z", 4)]


# -- against a model that keeps everything ---------------------------------------------------------

KEYS = ["a", "a/b", "a/c", "a/d/e", "a\0", "a\0b", "b", "x/1", "x/2"]
QUESTIONS = [
    *map(ReadKey, KEYS), *map(ListKeys, ["", "a", "a/", "b", "j/1", "x/"]), NameKeys("", "/"),
    NameServices(), ServiceHealth("web"), ServiceHealth("db", passing=True), ListNodes(),
    NodeServices("n2"), NodeChecks("n1"), ChecksInState("critical"), ListIntentions(),
    ReadConfigEntry("service-defaults", "web"), ListConfigEntries("service-defaults"),
    ReadConfigEntry("service-intentions", "db"), CompileChain("web", "dc1"),
]  # fmt: skip
STREAMS = [(("a/",), ()), (("b", "j/"), ()), ((), ("web",))]


def any_command(rng, max_bytes):
    pick = rng.choice
    key, value = pick([*KEYS, "a/b", "a/b", "a/b"]), rng.randbytes(pick([1, 1, 300, 3000]))
    host, name, instance = pick(["n1", "n2"]), pick(["web", "db"]), pick(["i1", "i2", "i3"])
    steps = (KeyOperation(pick(["set", "delete"]), pick(KEYS), value) for _ in range(3))
    entry = read_entry("service-defaults", {"Name": name, "Protocol": pick(["tcp", "http"])})
    limits = Retention(pick([60, 999]) * SECOND, max_bytes, 0, True, pick([(), ("x/",)]))
    return pick(
        [
            *[SetKey(key, value)] * 6,
            *[SetKey(f"j/{rng.randrange(200)}", value)] * 3,
            *[register(host, name, instance, pick(["passing", "critical"]))] * 3,
            DeleteKey(key),
            ApplyOperations(tuple(steps)),
            RegisterEntity(node(host, address=f"10.0.0.{rng.randrange(3)}"), None, ()),
            DeregisterEntity(host, pick(["", instance, instance])),
            pick([SetConfigEntry(entry), intend(name, pick("pqr"))]),
            DeleteConfigEntry(pick(["service-defaults", "service-intentions"]), name),
            pick([DeleteTree("j/"), DeleteTree("a/"), SetRetention(limits)]),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(60), 30))
def test_every_read_is_that_of_a_model_that_keeps_everything_or_is_refused(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(history, "KEPT_VERSIONS", rng.choice([2, 10]))
    monkeypatch.setattr(table, "MAX_TOMBSTONES", rng.choice([2, 1000]))
    max_bytes = rng.choice([3_000, 20_000, 60_000])
    log, model, was = Log().with_history(max_bytes), Log().with_history(1 << 30), {}
    entries = [(1, log_entry.encode(Entry(0, SERVER, SetRetention(log.state.retention))))]
    for _ in range(150):
        command, origin = any_command(rng, max_bytes), Origin(rng.choice("pqq"), "")
        log.time = model.time = log.time + SECOND
        log.do(command, origin)
        model.do(DeleteKey("-") if isinstance(command, SetRetention) else command, origin)
        entries.append((log.index, log_entry.encode(Entry(log.time, origin, command))))
        was[log.index] = [model.value(question) for question in QUESTIONS]
        assert log.state.history.size_bytes <= max_bytes
        if rng.random() < 0.05:
            log.machine.rebuild(log.frames())()

    batched = State()
    apply(batched, entries)
    for part in ("extent", "sifted", "size_bytes"):
        assert getattr(batched.history, part) == getattr(log.state.history, part)
    assert batched.history.retained() == log.state.history.retained()
    assert batched.history.holes.after(0) == log.state.history.holes.after(0)

    outcomes = Counter()

    def compare(question, expected):
        try:
            assert log.value(question) == expected, question
            outcomes["exact"] += 1
        except Gone:
            outcomes["refused"] += 1

    for index in rng.sample(sorted(was), 40):
        for question, expected in zip(QUESTIONS, was[index], strict=True):
            compare(At(question, index, 0), expected)
            compare(At(question, 0, (index - 1) * SECOND), expected)
        streams = (ReadChanges(*each, index) for each in STREAMS)
        for question in (*streams, PlanRollback("a", True, index, 0)):
            compare(question, model.value(question))
    assert outcomes["exact"]
    assert outcomes["refused"]
    assert_revisions_and_timeline_are_true(log, model, was)


def assert_revisions_and_timeline_are_true(log, model, was):
    for key in KEYS:
        for revision in log.value(ListRevisions("kv", key, 1000)):
            assert at(log, ReadKey(key), revision.index) == revision.kv
            assert revision.kv == was[revision.index][KEYS.index(key)]
    timeline = log.value(ReadTimeline("web", 1000))
    assert timeline == model.value(ReadTimeline("web", 1000))[: len(timeline)]

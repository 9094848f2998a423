"""The history against a replay of the log, its bounds, rollback, purge, and the audit chain."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import SECOND, Log, check, node, service, session

from lictor.registry.config_entries.validation import read_entry, read_intentions
from lictor.registry.errors import Gone, InvalidRequest, Refused
from lictor.registry.fsm.apply import apply
from lictor.registry.model.audit import AuditEvent, BrokenChain, ExportEnd, verify
from lictor.registry.model.commands import log_entry
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import BeginRestore, CompleteRestore, StageRestore
from lictor.registry.model.commands.history import (
    PurgeHistory,
    RecordAudit,
    RollBackKeys,
    SetRetention,
)
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, LockKey, SetKey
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
    ListNodeServices,
    NameServices,
    NodeChecks,
    NodeServices,
    ServiceChecks,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.history import (
    ListRevisions,
    PlanRollback,
    ReadChanges,
    ReadTimeline,
)
from lictor.registry.model.questions.kv import ListKeys, NameKeys, ReadKey
from lictor.registry.model.questions.mesh import (
    ListConfigEntries,
    ListIntentions,
    MatchIntentions,
    ReadConfigEntry,
)
from lictor.registry.model.questions.wrappers import At, Filtered
from lictor.registry.state import table
from lictor.registry.state.history import changes as history
from lictor.registry.state.store import State

SESSION = "aaaaaaaa-0000-0000-0000-000000000001"
KEYS = st.sampled_from(["a", "a/b", "a/c", "a/d/e", "b"])
NODES, NAMES = st.sampled_from(["n1", "N2"]), st.sampled_from(["web", "db"])
IDS, STATUSES = st.sampled_from(["i1", "i2"]), st.sampled_from(["passing", "critical"])
VALUES = st.sampled_from([b"", b"1", b"2"])


def register(host, address, name, instance, status):
    checks = (
        check(host, instance, service_id=instance, status=status),
        check(host, "serfHealth", status="passing" if address else status),
    )
    return RegisterEntity(
        node(host, address=f"10.0.0.{address}"), service(name, id=instance), checks
    )


def defaults(name, protocol):
    return SetConfigEntry(read_entry("service-defaults", {"Name": name, "Protocol": protocol}))


def intend(name, action):
    return SetServiceIntentions(
        read_intentions({"Name": name, "Sources": [{"Name": "web", "Action": action}]})
    )


STEPS = st.builds(
    KeyOperation, st.sampled_from(["set", "delete", "delete-tree", "get"]), KEYS, VALUES
)
COMMANDS = st.one_of(
    st.builds(SetKey, KEYS, VALUES),
    st.builds(DeleteKey, KEYS),
    st.builds(DeleteTree, KEYS),
    st.builds(LockKey, KEYS, VALUES, st.just(SESSION)),
    st.builds(ApplyOperations, st.lists(STEPS, min_size=1, max_size=3).map(tuple)),
    st.builds(RollBackKeys, KEYS, st.booleans(), st.integers(1, 20), st.just(1000)),
    st.builds(register, NODES, st.integers(0, 2), NAMES, IDS, STATUSES),
    st.builds(DeregisterEntity, NODES, st.sampled_from(["", "i1"])),
    st.builds(CreateSession, st.builds(session, st.just(SESSION), NODES, lock_delay=st.just(0))),
    st.builds(defaults, NAMES, st.sampled_from(["tcp", "http"])),
    st.builds(
        DeleteConfigEntry, st.sampled_from(["service-defaults", "service-intentions"]), NAMES
    ),
    st.builds(intend, NAMES, st.sampled_from(["allow", "deny"])),
)
QUESTIONS = [
    ReadKey("a"), ListKeys(""), ListKeys("a/", after="a/b", limit=2), NameKeys("", "/"),
    NameKeys("a/"), NameServices(), ServiceInstances("web"), ServiceHealth("db"),
    ServiceHealth("web", passing=True), ListNodes(), NodeServices("n2"), NodeChecks("n1"),
    ListNodeServices("n1"), ServiceChecks("web"), ChecksInState("critical"),
    ChecksInState("any"), ListIntentions(), MatchIntentions("db"), ListConfigEntries(""),
    ReadConfigEntry("service-defaults", "web"), ListConfigEntries("service-defaults"),
    Filtered(ServiceHealth("web"), 'Node.Address == "10.0.0.1"'),
]  # fmt: skip


def read(log, question, at=None):
    return log.answers.get(question if at is None else At(question, at, 0)).value


def frames(state):
    return list(state.snapshot().frames())


def reloaded(log):
    log.machine.rebuild(log.frames())()


@pytest.mark.slow
@settings(max_examples=60)
@given(
    st.lists(COMMANDS, min_size=8, max_size=25),
    st.sampled_from([8_000, 1 << 20]),
    st.sampled_from([1, 100]),
)
def test_the_state_at_a_retained_index_is_what_the_log_gave_then(commands, max_bytes, tombstones):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(table, "MAX_TOMBSTONES", tombstones)
        log, was = Log().with_history(max_bytes, fair=False), {}
        for number, command in enumerate(commands):
            log.do(command)
            was[log.index] = [read(log, question) for question in QUESTIONS]
            if number == len(commands) // 2:
                reloaded(log)
        assert log.state.history.size_bytes <= max_bytes
        for index, expected in was.items():
            if index >= log.state.history.extent.floor:
                assert [read(log, question, index) for question in QUESTIONS] == expected
            else:
                with pytest.raises(Gone):
                    read(log, QUESTIONS[1], index)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(COMMANDS, min_size=8, max_size=25))
def test_the_events_of_the_stream_add_up_to_the_state_at_each_index(commands):
    log = Log().with_history()
    for command in commands:
        log.do(command)
    events = {e.index: e for e in read(log, ReadChanges(("a/",), ("web",), 1)).events}
    keys, instances = {}, {}
    for index in range(2, log.index + 1):
        if event := events.get(index):
            assert not {entry.key for entry in event.kv.added} & keys.keys()
            for key in event.kv.deleted:
                del keys[key]
            for gone in event.services.deleted:
                del instances[gone.node, gone.service_id]
            keys |= {entry.key: entry for entry in event.kv.added + event.kv.changed}
            for each in event.services.added + event.services.changed:
                instances[each.node.name, each.service.id] = each
        assert keys == {entry.key: entry for entry in read(log, ListKeys("a/"), index)}
        healthy = read(log, ServiceHealth("web"), index)
        assert instances == {(each.node.name, each.service.id): each for each in healthy}


ON_THE_PAST = st.one_of(
    st.builds(PurgeHistory, KEYS, st.booleans()),
    st.builds(RecordAudit, st.just((AuditEvent("someone", "10.0.0.9", "PUT /", (), True),))),
    st.builds(
        SetRetention,
        st.builds(
            Retention,
            st.sampled_from([3 * SECOND, 100 * SECOND]),
            st.sampled_from([0, 2_000, 50_000]),
            st.sampled_from([0, 1_000, 3_000]),
            st.booleans(),
        ),
    ),
)


@pytest.mark.slow
@settings(max_examples=40)
@given(st.lists(COMMANDS | COMMANDS | ON_THE_PAST, min_size=8, max_size=25))
def test_history_and_audit_do_not_depend_on_batches_or_snapshots(commands):
    commands = [SetRetention(Retention(10 * SECOND, 8_000, 3_000)), *commands]
    origin = Origin("someone", "10.0.0.9")
    entries = [
        (at, log_entry.encode(Entry(at * SECOND, origin, each)))
        for at, each in enumerate(commands, 1)
    ]
    together, apart = State(), State()
    apply(together, entries)
    for entry in entries:
        apply(apart, [entry])
        apart = State.restored(frames(apart))
    for state in (together, apart):
        assert state.audit.size_bytes <= 3_000
    assert together.history.retained() == apart.history.retained()
    assert together.history.extent == apart.history.extent
    assert together.audit.read(0) == apart.audit.read(0)
    assert together.kv.rows == apart.kv.rows
    for entry in [("services", "name", "web"), ("checks", "state", "passing")]:
        assert set(together.history.former(*entry)) == set(apart.history.former(*entry))


def test_the_history_begins_anew_after_an_entry_of_a_batch_that_is_too_large(monkeypatch):
    monkeypatch.setattr(history, "MAX_COMMIT_COST", 2_000)
    log = Log().with_history(fair=False)
    writes = [SetKey("a", value) for value in (b"x" * 2_000, b"1", b"2")]
    entries = [(at, log_entry.encode(Entry(0, SERVER, each))) for at, each in enumerate(writes, 2)]
    _, touched = apply(log.state, entries)
    assert log.state.history.extent.floor == 3
    assert [commit.index for commit in log.state.history.retained()] == [4]
    assert history.TOPIC in touched


def test_a_time_names_the_last_write_at_or_before_it_and_age_evicts():
    log = Log().with_history(max_age=100 * SECOND)
    for second in (10, 20, 30):
        log.time = second * SECOND
        log.do(SetKey("a", b"%d" % second))

    def at(time):
        return read(log, At(ReadKey("a"), 0, time))

    assert [at(t * SECOND).value for t in (10, 19, 20, 99)] == [b"10", b"10", b"20", b"30"]
    assert at(9 * SECOND) is None
    log.time = 125 * SECOND
    log.do(SetKey("b", b""))
    with pytest.raises(Gone, match=r"the oldest index is 3$"):
        at(19 * SECOND)
    assert at(20 * SECOND).value == b"20"
    with pytest.raises(InvalidRequest):
        read(log, ReadKey("a"), 99)


def test_the_history_of_an_older_state_begins_when_it_is_turned_on():
    log = Log()
    log.do(SetKey("a", b"old"))
    assert not any(frame[4] > 7 for frame in frames(log.state))  # older servers can load it
    with pytest.raises(Refused, match="history is off"):
        read(log, ReadKey("a"), 1)
    log.with_history().do(SetKey("a", b"new"))
    revisions = read(log, ListRevisions("kv", "a", 9))
    assert [(r.index, r.action, r.kv.value) for r in revisions] == [
        (3, "update", b"new"),
        (1, "create", b"old"),
    ]
    assert read(log, ReadKey("a"), 1).value == b"old"
    with pytest.raises(Gone):
        read(log, ListKeys("a"), 1)


def test_a_rollback_is_atomic_and_refused_after_a_change():
    log = Log().with_history()
    for command in (
        SetKey("p/a", b"1", 7),
        SetKey("p/b", b"1"),
        SetKey("p/a", b"2"),
        DeleteKey("p/b"),
        SetKey("p/c", b"3"),
        SetKey("q", b"3"),
    ):
        log.do(command)
    planned = log.answers.get(PlanRollback("p/", True, 3, 0))
    assert [change.key for change in planned.value.changes] == ["p/a", "p/b", "p/c"]
    log.do(DeleteKey("p/c"))
    assert log.do(RollBackKeys("p/", True, 3, planned.index)) is False
    assert log.do(RollBackKeys("p/", True, 3, log.index)) is True
    found = [(e.key, e.value, e.flags, e.modify_index) for e in read(log, ListKeys(""))]
    assert found == [("p/a", b"1", 7, log.index), ("p/b", b"1", 0, log.index), ("q", b"3", 0, 7)]


def test_a_purge_erases_past_values_from_every_read_and_from_snapshots():
    log = Log().with_history()
    for command in (
        SetKey("p/other", b"1"),
        SetKey("p/key", b"hunter2"),
        SetKey("p/key", b"new"),
    ):
        log.do(command)
    questions = [
        At(ReadKey("p/key"), 3, 0), At(ListKeys("p/"), 3, 0),
        ListRevisions("kv", "p/key", 9), ReadChanges(("p/",), (), 1),
        PlanRollback("p/", True, 3, 0),
    ]  # fmt: skip
    assert all("hunter2" in repr(read(log, question)) for question in questions)
    assert log.do(PurgeHistory("p/key", False)) == 1
    with pytest.raises(Gone):
        read(log, questions[0])
    assert not any("hunter2" in repr(read(log, question)) for question in questions[1:])
    assert b"hunter2" not in b"".join(frames(log.state))
    assert [entry.key for entry in read(log, questions[1])] == ["p/other"]
    assert log.do(RollBackKeys("p/", True, 3, log.index))
    assert read(log, ReadKey("p/key")).value == b"new"


def test_a_restore_brings_its_history_and_leaves_the_audit_log():
    log = Log().with_history()
    for value in (b"1", b"2"):
        log.do(SetKey("a", value))
    saved = b"".join(frames(log.state))
    log.do(SetKey("a", b"lost"))
    for command in (BeginRestore("r"), StageRestore("r", 0, saved), CompleteRestore("r", 1)):
        log.do(command)
    log.answers.reset(log.state)
    assert [read(log, ReadKey("a"), at).value for at in (2, 3, 7)] == [b"1", b"2", b"2"]
    for question in (At(ReadKey("a"), 4, 0), ReadChanges(("",), (), 3)):
        with pytest.raises(Gone):
            read(log, question)
    lines = [each.line for each in log.state.audit.read(0)]
    assert verify(lines)[0].last == 5
    assert json.loads(lines[-1])["Operation"] == "restore-complete"


def test_a_timeline_has_changes_of_status_also_of_instances_that_are_gone():
    log = Log().with_history()
    for status in ("passing", "critical", "critical"):
        log.do(register("n1", 1, "web", "i1", status))
    log.do(DeregisterEntity("n1", "i1"))
    found = [(e.index, e.check_id, e.previous, e.status) for e in read(log, ReadTimeline("WEB", 9))]
    assert found == [
        (5, "i1", "critical", ""),
        (3, "i1", "passing", "critical"),
        (2, "i1", "", "passing"),
        (2, "serfHealth", "", "passing"),
    ]


@pytest.fixture(scope="module")
def export():
    log = Log().with_history()
    for number in range(3):
        log.do(SetKey(f"k{number}\n\u00e9", b"hunter2"), Origin("accessor", "10.0.0.9"))
    lines = [each.line for each in log.state.audit.read(0)]
    assert b"hunter2" not in b"".join(lines)
    return [*lines, ExportEnd(1, 4, log.state.audit.hash).line]


def test_verify_names_the_entry_of_any_flipped_byte(export):
    assert verify(export)[1]
    content = b"\n".join(export)
    for at in range(len(content)):
        entry = content.count(b"\n", 0, at) + 1
        named = (
            "the first entry"
            if entry == 1
            else f"entry {entry} "
            if entry < 5
            else "end line|entry 5"
        )
        for bit in (1, 32, 128):
            damaged = content[:at] + bytes([content[at] ^ bit]) + content[at + 1 :]
            with pytest.raises(BrokenChain, match=named):
                verify(damaged.split(b"\n"))


@pytest.mark.parametrize("removed", [1, 2, 3, 4])
def test_verify_names_a_removed_entry(export, removed):
    with pytest.raises(BrokenChain, match=f"entry {removed} is missing"):
        verify(export[: removed - 1] + export[removed:])

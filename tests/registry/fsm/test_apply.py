"""Commands applied to a state: what they store, refuse and touch."""

import dataclasses
import subprocess
import sys
from contextlib import suppress
from functools import reduce

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import OTHER, SECOND, SESSION, Log, check, node, service, session
from support.mentions import Mentions

from lictor.registry.cluster.autopilot import settings_of
from lictor.registry.config.sections import Autopilot
from lictor.registry.errors import Refused
from lictor.registry.fsm.apply import apply
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.cluster import SetAutopilot
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.log_entry import Entry, decode, encode
from lictor.registry.model.commands.mesh import (
    DeleteIntention,
    Ends,
    ReplaceIntention,
    SetIntention,
)
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.questions.catalog import NameServices, ServiceHealth
from lictor.registry.model.questions.cluster import ReadAutopilot
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.records import NO_PROXY, SourceIntention
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.state import declarations
from lictor.registry.state.store import State


@pytest.fixture
def live(log):
    """A log with one live node, ``n1``."""
    log.do(RegisterEntity(node("n1"), checks=(check("n1", "serfHealth"),)))
    return log


REQUIRED = {"acl": lambda *_: None, "growth": None, "consul_owns": None, "timing": None}


def test_a_command_without_an_acl_rule_does_not_load():
    with pytest.raises(TypeError):
        declarations.command(**REQUIRED | {"acl": None})


@pytest.mark.parametrize("option", REQUIRED)
def test_a_command_without_a_required_option_does_not_load(option):
    with pytest.raises(TypeError, match=option):
        declarations.command(**{name: REQUIRED[name] for name in REQUIRED.keys() - {option}})


def test_a_command_for_applications_does_not_load_without_audit_targets(monkeypatch):
    handler = declarations.COMMANDS[SetKey].apply
    monkeypatch.setattr(declarations, "COMMANDS", {})
    monkeypatch.delattr(SetKey, "targets")
    with pytest.raises(TypeError, match="targets"):
        declarations.command(**REQUIRED)(handler)


@pytest.mark.slow
@pytest.mark.parametrize(("module", "base"), [("commands", "Command"), ("questions", "Question")])
def test_a_command_or_question_without_a_handler_does_not_load(module, base):
    code = f"""
from lictor.registry.model.{module}.base import {base}
class Forgotten({base}, frozen=True, tag="forgotten"): pass
import lictor.registry.fsm.fsm
"""
    done = subprocess.run([sys.executable, "-Pc", code], capture_output=True, check=False)
    assert done.returncode == 1
    assert b"Forgotten" in done.stderr


def test_a_local_apply_failure_stops_the_server(log, monkeypatch):
    def starve(tx, command):
        raise MemoryError

    starved = dataclasses.replace(declarations.COMMANDS[SetKey], apply=starve)
    monkeypatch.setitem(declarations.COMMANDS, SetKey, starved)
    with pytest.raises(MemoryError):
        log.do(SetKey("k", b"1"))


def test_a_too_deeply_nested_command_is_not_proposed():
    def deeper(calls, action):
        return deeper(calls - 1, action) if calls else action()

    def register(config):
        proxy = msgspec.structs.replace(NO_PROXY, config=config)
        return encode(Entry(0, SERVER, RegisterEntity(node("n"), service("web", proxy=proxy))))

    def nested(depth):
        return reduce(lambda inner, _: {"a": inner}, range(depth), {})

    depth = 0
    for step in (2**power for power in range(18, -1, -1)):
        with suppress(RecursionError):
            data = register(nested(depth + step))
            depth += step
    assert 200 < depth < 512  # what the HTTP API allows, and what every Python decodes
    assert msgspec.msgpack.decode(b"\x91" * 20 + data)  # as within a snapshot, or an answer
    assert deeper(20, lambda: decode(data)).command.service.id == "web"


def test_an_identical_write_moves_no_index(log):
    log.do(SetKey("a", b"1", 7))
    log.do(SetKey("a", b"1", 7))
    assert log.touched == set()
    assert log.state.kv.rows["a"].modify_index == 1


def test_create_index_stays_and_modify_index_moves(log):
    log.do(SetKey("a", b"1"))
    log.do(SetKey("b", b"1"))
    log.do(SetKey("a", b"2"))
    entry = log.state.kv.rows["a"]
    assert (entry.create_index, entry.modify_index) == (1, 3)


def test_cas_writes_only_at_the_index_seen(log):
    assert log.do(CompareAndSetKey("a", b"1", 0)) is True
    assert log.do(CompareAndSetKey("a", b"2", 0)) is False
    assert log.do(CompareAndSetKey("a", b"2", 1)) is True
    assert log.do(CompareAndSetKey("missing", b"2", 9)) is False
    assert log.do(CompareAndDeleteKey("a", 1)) is False
    assert log.do(CompareAndDeleteKey("a", 3)) is True
    assert log.do(CompareAndDeleteKey("a", 3)) is True


def test_delete_tree_takes_every_key_with_the_prefix(log):
    for key in ("m", "m0", "m/x", "n"):
        log.do(SetKey(key, b""))
    log.do(DeleteTree("m"))
    assert list(log.state.kv.rows) == ["n"]


def test_a_lock_has_one_holder(live):
    live.do(CreateSession(session(SESSION, "n1")))
    live.do(CreateSession(session(OTHER, "n1")))
    assert live.do(LockKey("k", b"1", SESSION)) is True
    assert live.do(LockKey("k", b"2", SESSION)) is True
    assert live.do(LockKey("k", b"3", OTHER)) is False
    assert live.state.kv.rows["k"].lock_index == 1
    assert live.do(UnlockKey("k", b"4", OTHER)) is False
    assert live.do(UnlockKey("k", b"4", SESSION)) is True
    assert live.do(LockKey("k", b"5", OTHER)) is True
    assert live.state.kv.rows["k"].lock_index == 2


def test_sessions_that_held_a_key_and_ended_leave_nothing_behind(live):
    sizes = []
    for number in range(20):
        holder = f"{number:08}-1111-2222-3333-444444444444"
        live.do(CreateSession(session(holder, "n1")))
        assert live.do(LockKey("leader", b"", session=holder))
        assert live.do(UnlockKey("leader", b"", session=holder))
        live.do(DestroySession(holder))
        sizes.append(len(live.state.kv.memory()[3]))
    assert sizes[-1] == sizes[0]


def test_a_plain_write_keeps_the_holder_and_resets_the_lock_index(live):
    live.do(CreateSession(session(SESSION, "n1")))
    live.do(LockKey("k", b"1", SESSION))
    live.do(SetKey("k", b"2"))
    entry = live.state.kv.rows["k"]
    assert (entry.session, entry.lock_index) == (SESSION, 0)


def test_a_lock_delay_lasts_a_minute_at_most(live):
    live.do(CreateSession(session(SESSION, "n1", lock_delay=3_600 * SECOND)))
    live.do(LockKey("k", b"1", SESSION))
    live.do(DestroySession(SESSION))
    live.do(CreateSession(session(OTHER, "n1")))
    live.time = 59 * SECOND
    assert live.do(LockKey("k", b"1", OTHER)) is False
    live.time = 60 * SECOND
    assert live.do(LockKey("k", b"1", OTHER)) is True


def test_expired_lock_delays_are_pruned_once_per_invalidation(live):
    """A scan per key would block every server for minutes."""

    class Counted(dict):
        looks = 0

        def items(self):
            Counted.looks += 1
            return super().items()

    live.do(CreateSession(session(SESSION, "n1")))
    for number in range(20):
        live.do(LockKey(f"k{number}", b"1", SESSION))
    live.state.lock_delays = Counted(over=0)
    live.do(DestroySession(SESSION))
    assert Counted.looks == 1
    assert set(live.state.lock_delays) == {f"k{number}" for number in range(20)}


def test_the_lock_delay_follows_an_invalidation_by_the_logs_own_time(live):
    live.do(CreateSession(session(SESSION, "n1")))
    live.do(LockKey("k", b"1", SESSION))
    live.do(DestroySession(SESSION))
    live.do(CreateSession(session(OTHER, "n1")))
    live.time = 14 * SECOND
    assert live.do(LockKey("k", b"1", OTHER)) is False
    live.time = 15 * SECOND
    assert live.do(LockKey("k", b"1", OTHER)) is True


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("nonsense", "UUID must be 36 characters"),
        (SESSION, f'invalid session "{SESSION}"'),
    ],
)
def test_locking_without_a_valid_session_is_refused(log, text, sentence):
    result = log.do(LockKey("k", b"", text))
    assert isinstance(result, Refused)
    assert str(result) == Mentions(sentence)
    assert not log.state.kv.rows


@pytest.mark.parametrize("behavior", ["release", "delete"])
def test_a_critical_check_ends_the_session_and_frees_its_keys(live, behavior):
    live.do(CreateSession(session(SESSION, "n1", behavior=behavior)))
    live.do(LockKey("k", b"1", SESSION))
    live.do(
        RegisterEntity(
            node("n1"),
            checks=(check("n1", "serfHealth", status="critical"),),
            skip_node_update=True,
        )
    )
    assert not live.state.sessions.rows
    if behavior == "delete":
        assert not live.state.kv.rows
    else:
        assert live.state.kv.rows["k"].session == ""


def test_a_session_needs_its_node_and_healthy_checks(live):
    missing = live.do(CreateSession(session(SESSION, "nowhere")))
    assert str(missing) == "Missing node registration"
    unknown = live.do(CreateSession(session(SESSION, "n1", node_checks=("x",))))
    assert str(unknown) == "Missing check 'x' registration"


def test_a_registration_is_atomic(log):
    bad = check("n2", "c", service_id="nosuch")
    result = log.do(RegisterEntity(node("n2"), service=service("web"), checks=(bad,)))
    assert str(result) == Mentions('Missing service registration ... "n2"')
    assert not log.state.nodes.rows
    assert not log.state.services.rows
    assert log.touched == set()


def test_a_check_learns_its_service(live):
    live.do(
        RegisterEntity(
            node("n1"),
            service=service("web", id="web1", tags=("a",)),
            checks=(check("n1", "c", service_id="web1"),),
            skip_node_update=True,
        )
    )
    stored = live.state.checks.rows["n1", "c"]
    assert (stored.service_name, stored.service_tags) == ("web", ("a",))


def test_deregistering_a_service_takes_its_checks(live):
    live.do(
        RegisterEntity(
            node("n1"), service=service("web"), checks=(check("n1", "c", service_id="web"),)
        )
    )
    live.do(DeregisterEntity("N1", service_id="web", check_id="serfHealth"))
    assert list(live.state.checks.rows) == [("n1", "serfHealth")]
    assert not live.state.services.rows


def test_deregistering_a_node_takes_everything_on_it(live):
    live.do(CreateSession(session(SESSION, "n1")))
    live.do(RegisterEntity(node("n1"), service=service("web")))
    live.do(DeregisterEntity("n1"))
    for table in (live.state.nodes, live.state.services, live.state.checks, live.state.sessions):
        assert not table.rows


def test_a_healthy_node_keeps_its_name(live):
    live.do(RegisterEntity(node("n1", id=SESSION)))
    result = live.do(RegisterEntity(node("n1", id=OTHER, address="10.9.9.9")))
    assert str(result) == Mentions(f'"n1" ... {SESSION} ... 10.0.0.1 ... {OTHER}')


def test_a_known_node_cannot_take_a_healthy_nodes_name(live):
    live.do(RegisterEntity(node("n1", id=SESSION)))
    live.do(RegisterEntity(node("n2", id=OTHER)))
    result = live.do(RegisterEntity(node("n1", id=OTHER, address="10.9.9.9")))
    assert f"give the node {OTHER} another name" in str(result)


def test_a_node_id_moves_with_its_new_name(log):
    log.do(RegisterEntity(node("old", id=SESSION)))
    log.do(RegisterEntity(node("new", id=SESSION)))
    assert list(log.state.nodes.rows) == ["new"]


def test_intentions_keep_one_rule_a_source(log):
    allow = SourceIntention(name="web", action="allow", precedence=9, type="consul")
    wide = SourceIntention(name="*", action="deny", precedence=8, type="consul")
    log.do(SetIntention("db", wide))
    log.do(SetIntention("db", allow))
    log.do(SetIntention("db", msgspec.structs.replace(allow, action="deny")))
    entry = log.state.intentions.rows["db"]
    assert [(s.name, s.action) for s in entry.sources] == [("web", "deny"), ("*", "deny")]
    refused = log.do(SetIntention("db", allow, only_new=True))
    assert "default/web to default/db already exists" in str(refused)
    log.do(DeleteIntention("db", "web"))
    log.do(DeleteIntention("db", "*"))
    assert not log.state.intentions.rows


def rule(name, id_, **more):
    return SourceIntention(
        name=name, action="allow", precedence=9, type="consul", legacy_id=id_, **more
    )


def rules(log):
    return {
        (entry.ns, entry.name): [(source.ns, source.name) for source in entry.sources]
        for entry in log.state.intentions.rows.values()
    }


def test_an_intention_changes_source_and_destination_atomically(log):
    log.do(SetIntention("db", rule("web", "id1")))
    log.do(SetIntention("db", rule("api", "id2")))
    log.do(ReplaceIntention(destination="cache", source=rule("web", "id1"), old_id="id1"))
    assert rules(log) == {("default", "db"): [("default", "api")],
                          ("default", "cache"): [("default", "web")]}  # fmt: skip
    taken = ReplaceIntention(
        destination="DB", source=rule("API", "id1"), old_id="id1", only_new=True
    )
    assert "already exists" in str(log.do(taken))
    assert rules(log)["default", "cache"] == [("default", "web")]  # nothing was half done
    gone = ReplaceIntention(destination="x", source=rule("web", "id9"), old_id="id9")
    assert "no intention id9" in str(log.do(gone))
    assert ("default", "x") not in rules(log)


def test_intentions_are_distinct_by_namespace(log):
    log.do(SetIntention("db", rule("web", "id1")))
    foreign = rule("web", "id2", namespace="eng")
    created = ReplaceIntention(destination="db", source=foreign, only_new=True)
    assert log.do(created) is True
    assert "eng/web to default/db" in str(log.do(created))
    log.do(ReplaceIntention(destination="db", destination_ns="eng", source=rule("web", "id3")))
    assert rules(log) == {("default", "db"): [("default", "web"), ("eng", "web")],
                          ("eng", "db"): [("default", "web")]}  # fmt: skip
    log.do(DeleteIntention("db", "web"))
    log.do(ReplaceIntention(old=Ends("WEB", "DB", "default", "ENG")))
    assert rules(log) == {("default", "db"): [("eng", "web")]}


def test_only_dependent_answers_are_invalidated(live):
    live.do(RegisterEntity(node("n1"), service=service("web")))
    live.do(RegisterEntity(node("n2"), service=service("db")))
    web, db = (live.answers.get(ServiceHealth(name)) for name in ("web", "db"))
    live.do(RegisterEntity(node("n1"), checks=(check("n1", "extra"),)))
    assert (web.live, db.live) == (False, True)
    assert live.answers.get(ServiceHealth("db")) is db


@given(
    st.lists(st.tuples(st.sampled_from("sd"), st.text("ab/", min_size=1, max_size=3)), max_size=12),
    st.text("ab/", max_size=2),
)
@settings(derandomize=True)
def test_a_cached_answer_equals_a_fresh_evaluation(steps, prefix):
    log = Log()
    questions = [ListKeys(prefix), ReadKey(prefix), NameServices()]
    for kind, key in steps:
        kept = [log.answers.get(question) for question in questions]
        log.do(SetKey(key, key.encode()) if kind == "s" else DeleteKey(key))
        for answer in kept:
            if answer.live:
                assert answer.value == AnswerCache(log.state).get(answer.question).value


def test_a_prefix_index_never_goes_back_on_delete(log):
    log.do(SetKey("a/1", b""))
    log.do(SetKey("a/2", b""))
    log.do(SetKey("z", b""))
    log.do(DeleteKey("a/2"))
    assert log.answers.get(ListKeys("a/")).index == 4


def test_a_snapshot_holds_the_whole_state(live):
    live.do(RegisterEntity(node("n1"), service=service("web")))
    live.do(SetKey("a", b"\x00\xff"))
    live.do(SetKey("b", b""))
    live.do(DeleteKey("b"))
    live.do(CreateSession(session(SESSION, "n1")))
    live.do(LockKey("k", b"1", SESSION))
    live.do(DestroySession(SESSION))
    chunks = []
    write_to = live.state.snapshot().write_to
    live.do(SetKey("later", b""))
    write_to(chunks.append)
    restored = State.restored(chunks)
    again = []
    restored.snapshot().write_to(again.append)
    assert again == chunks
    assert "later" not in restored.kv.rows
    assert restored.kv.key_index("b") == live.state.kv.key_index("b")
    assert restored.lock_delays == live.state.lock_delays


@pytest.mark.parametrize("size", [1, 7, 100, 1_000_000])
def test_a_snapshot_may_be_cut_anywhere(live, size):
    live.do(RegisterEntity(node("n1"), service=service("web")))
    live.do(SetKey("a", b"\x00\xff" * 50))
    written = []
    live.state.snapshot().write_to(written.append)
    stream = b"".join(written)
    cut = [stream[start : start + size] for start in range(0, len(stream), size)]
    again = []
    State.restored(cut).snapshot().write_to(again.append)
    assert again == written
    with pytest.raises(ValueError, match="ends early"):
        State.restored([stream[:-1]])


def test_half_a_snapshot_is_refused(live):
    chunks = []
    live.state.snapshot().write_to(chunks.append)
    with pytest.raises(ValueError, match="ends early"):
        State.restored(chunks[:-1])


def test_an_unknown_command_stops_the_process(log):
    newer = msgspec.msgpack.encode([0, ["", "", ""], {"type": "from-the-future"}])
    with pytest.raises(msgspec.DecodeError):
        apply(log.state, [(1, newer)])


def test_autopilot_cas_requires_the_current_index():
    log = Log()
    given = settings_of(Autopilot())
    assert log.do(SetAutopilot(given, index=0)) is True
    assert log.do(SetAutopilot(given, index=0)) is False
    assert log.do(SetAutopilot(given, index=7)) is False
    changed = msgspec.structs.replace(given, min_quorum=3)
    assert log.do(SetAutopilot(changed, index=1)) is True
    assert log.answers.get(ReadAutopilot()).value == msgspec.structs.replace(
        changed, create_index=1, modify_index=4
    )
    assert log.do(SetAutopilot(changed)) is True
    assert log.answers.get(ReadAutopilot()).value.modify_index == 5  # a write is a write


KEYS = st.sampled_from("abc")
STEPS = st.builds(
    KeyOperation,
    st.sampled_from(["set", "delete", "check-not-exists"]),
    KEYS,
    st.binary(max_size=1),
)


@given(st.lists(st.lists(STEPS, min_size=1, max_size=3), max_size=8))
def test_batched_apply_equals_sequential_apply(transactions):
    entries = [
        (index, encode(Entry(index, SERVER, ApplyOperations(tuple(steps)))))
        for index, steps in enumerate(transactions, 1)
    ]
    together, apart = State(), State()
    results, touched = apply(together, entries)
    each = [apply(apart, [entry]) for entry in entries]
    assert results == [result for (result,), _ in each]
    assert touched == set().union(*(topics for _, topics in each))
    assert (together.kv.rows, together.kv.memory()) == (apart.kv.rows, apart.kv.memory())

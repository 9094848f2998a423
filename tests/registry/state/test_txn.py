"""Transactions: atomicity and error texts."""

from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import SESSION, Log, check, node, service, session
from support.mentions import Mentions

from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import DeleteKey, LockKey, SetKey, UnlockKey
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    GetNode,
    KeyOperation,
    NodeOperation,
    ServiceOperation,
)
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.records import Weights
from lictor.registry.state.commands import kv


@pytest.fixture
def log():
    made = Log()
    made.do(RegisterEntity(node("n1")))
    made.do(SetKey("a", b"1"))
    return made


def run(log, *steps):
    return log.do(ApplyOperations(steps))


def texts(settled):
    return [(error.op_index, error.what) for error in settled.errors]


def test_all_steps_share_one_index(log):
    settled = run(
        log,
        KeyOperation("set", "b", b"2"),
        NodeOperation("set", node("n2")),
        ServiceOperation("set", "n2", service("web")),
        CheckOperation("set", check("n2", "c", service_id="web")),
    )
    assert [next(iter(found)) for found in settled.results] == ["KV", "Node", "Service", "Check"]
    assert {next(iter(found.values())).modify_index for found in settled.results} == {3}
    assert log.state.checks.rows["n2", "c"].service_name == "web"


def test_one_failure_rolls_back_and_all_errors_are_reported(log):
    log.do(CreateSession(session(SESSION, "n1", node_checks=None)))
    before = log.state.kv.memory(), dict(log.state.nodes.rows)
    settled = run(
        log,
        KeyOperation("set", "b", b"2"),
        KeyOperation("lock", "a", b"", session=SESSION),
        KeyOperation("cas", "a", index=77),
        NodeOperation("delete", node("n1")),
        KeyOperation("get", "none"),
    )
    assert settled.results is None
    assert texts(settled) == [
        (2, 'key "a" was not set: the index is stale'),
        (4, 'key "none" doesn\'t exist'),
    ]
    assert log.state.kv.memory()[0] == before[0][0]
    assert log.state.nodes.rows == before[1]
    assert list(log.state.kv.rows) == ["a"]
    assert log.state.kv.rows["a"].session == ""
    assert log.state.lock_delays == {}
    assert log.touched == set()


@pytest.mark.parametrize(
    ("step", "what"),
    [
        (KeyOperation("bogus", "a"), 'Verb is "bogus"'),
        (KeyOperation("lock", "a"), "missing session"),
        (
            KeyOperation("unlock", "a", session=SESSION),
            '"a" was not unlocked',
        ),
        (
            KeyOperation("check-index", "a", index=1),
            '"a" ... index 2, not 1',
        ),
        (
            KeyOperation("check-session", "a", session="abc"),
            '"a" ... Session "", not "abc"',
        ),
        (KeyOperation("check-not-exists", "a"), 'key "a" exists'),
        (KeyOperation("delete-cas", "a", index=1), '"a" ... deleted ... index is stale'),
        (NodeOperation("bogus", node("n1")), 'Verb is "bogus"'),
        (NodeOperation("cas", node("n1")), 'set node "n1" ... index is stale'),
        (ServiceOperation("set", "zz", service("web")), "Missing node registration"),
        (
            ServiceOperation("delete-cas", "n1", service("web", modify_index=3)),
            'delete service "web" on node "n1" ... index is stale',
        ),
        (CheckOperation("set", check("n1", "c", service_id="x")), "Missing service registration"),
        (CheckOperation("get", check("n1", "c")), 'check "c" on node "n1" doesn\'t exist'),
    ],
)
def test_a_step_that_fails_says_why(log, step, what):
    [(position, text)] = texts(run(log, step))
    assert position == 0
    assert text == Mentions(what)


def test_write_steps_return_no_value_and_deletes_no_result(log):
    settled = run(
        log,
        KeyOperation("set", "b", b"2"),
        KeyOperation("get", "b"),
        KeyOperation("delete", "a"),
        KeyOperation("get-tree", ""),
    )
    assert [found["KV"].value for found in settled.results] == [None, b"2", b"2"]


def test_a_reading_transaction_is_a_question_that_its_records_wake(log):
    question = ReadOperations((KeyOperation("get", "a"), GetNode("", "N1")))
    first = log.answers.get(question)
    assert [next(iter(found)) for found in first.value.results] == ["KV", "Node"]
    log.do(SetKey("other", b""))
    assert log.answers.get(question) is first
    log.do(SetKey("a", b"2"))
    assert log.answers.get(question).value.results[0]["KV"].value == b"2"


def test_a_lock_delay_fails_before_any_operation_runs(log):
    log.do(CreateSession(session(SESSION, "n1", node_checks=None, lock_delay=10**9)))
    log.do(LockKey("a", b"x", SESSION))
    log.do(DestroySession(SESSION))
    log.do(CreateSession(session(SESSION, "n1", node_checks=None)))
    lock = KeyOperation("lock", "a", b"", session=SESSION)
    settled = run(log, KeyOperation("get", "none"), lock)
    assert texts(settled) == [(1, 'key "a" is in the lock delay of its last holder; retry later')]
    log.time += 2 * 10**9
    assert run(log, lock).errors is None


@pytest.mark.parametrize(
    "step",
    [
        NodeOperation("delete-cas", node("none")),
        ServiceOperation("delete-cas", "n1", service("none")),
        CheckOperation("delete-cas", check("n1", "none")),
    ],
)
def test_delete_cas_fails_for_a_missing_record(log, step):
    ((_, what),) = texts(run(log, step))
    assert "delete" in what
    assert what.endswith("index is stale")


class LenientWeights(Weights, frozen=True, kw_only=True):
    """Weights whose members may be missing: what is a default is left out when it is encoded."""

    warning: int = 0


def test_an_undecodable_command_is_never_proposed():
    odd = msgspec.structs.replace(service("web"), weights=LenientWeights(passing=1))
    entry = Entry(1, SERVER, ApplyOperations((ServiceOperation("set", "n1", odd),)))
    with pytest.raises(msgspec.ValidationError):
        encode(entry)


names = st.sampled_from("abcdefghijkl")
sets = st.builds(
    KeyOperation, st.just("set"), names, st.sampled_from([b"", b"1"]), st.integers(0, 1)
)
writes = st.one_of(
    st.builds(ApplyOperations, st.lists(sets, max_size=3).map(tuple)),
    st.builds(ApplyOperations, st.lists(sets, unique_by=lambda step: step.key).map(tuple)),
    st.builds(DeleteKey, names),
    st.builds(LockKey, key=names, value=st.just(b"1"), session=st.just(SESSION)),
    st.builds(UnlockKey, key=names, value=st.just(b"1"), session=st.just(SESSION)),
)


@given(st.lists(writes, max_size=12))
@settings(derandomize=True, max_examples=150)
def test_keys_that_are_set_at_once_equal_those_set_one_by_one(writes):
    def outcomes():
        log = Log().with_history(8 << 10)
        log.commit(
            RegisterEntity(node("n1")), CreateSession(session(SESSION, "n1", node_checks=None))
        )
        table = log.state.kv
        return [
            (log.do(write), log.touched, log.frames(), list(table.keys), table.size_bytes)
            for write in writes
        ]

    with patch.object(kv, "set_keys", return_value=None):
        one_by_one = outcomes()
    assert outcomes() == one_by_one

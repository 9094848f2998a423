"""Chunked tree deletes: equivalent to one command, and each of bounded size."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import Log

from lictor.registry.errors import Gone
from lictor.registry.fsm import chunking
from lictor.registry.fsm.apply import apply
from lictor.registry.fsm.chunking import steps, takes_steps
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.history import RollBackKeys
from lictor.registry.model.commands.kv import DeleteKey, DeleteKeys, DeleteTree, SetKey
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.format_version import for_version
from lictor.registry.model.questions.history import ReadChanges
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.questions.wrappers import At
from lictor.registry.state.store import State


def log_of(keys):
    log = Log()
    log.commit(*(SetKey(key, b"x") for key in keys))
    return log


@pytest.fixture(autouse=True)
def few_at_once(monkeypatch):
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 3)


keys = st.lists(st.text("ab/\u00e9\U0010ffff", max_size=4), max_size=30, unique=True)


@given(keys, st.text("ab/\U0010ffff", max_size=2), keys)
@settings(derandomize=True, max_examples=200)
def test_a_chunked_delete_equals_a_single_one_despite_concurrent_writes(there, prefix, meanwhile):
    log = log_of(there)
    state = log.state
    written = set()
    for number, step in enumerate(steps(state, DeleteTree(prefix))):
        before = len(state.kv.rows)
        assert log.do(step) is True
        gone = before - len(state.kv.rows)
        assert gone <= 3 + len(written)
        assert len(log.touched) == gone + bool(gone)
        if number < len(meanwhile):
            log.do(SetKey(meanwhile[number], b"y"))
            written.add(meanwhile[number])
    left = set(state.kv.rows)
    assert left - written == {key for key in there if not key.startswith(prefix)} - written


def test_a_small_tree_is_deleted_in_one_command():
    state = log_of(["a/1", "a/2", "a/3", "b"]).state
    assert not takes_steps(state, DeleteTree("a/"))
    assert list(steps(state, DeleteTree("a/"))) == [DeleteTree("a/")]
    assert takes_steps(state, DeleteTree(""))
    assert list(steps(state, DeleteKey("a/1"))) == [DeleteKey("a/1")]


SETTINGS = [f"tree/config/{number}" for number in range(10)]
JOBS = [f"tree/{team}/{number:04}" for team in ("a", "z") for number in range(800)]


@pytest.fixture(params=[100, chunking.SAMPLES])
def large_tree(request, monkeypatch):
    """Four times as many keys as the history holds, some of which still have a version."""
    monkeypatch.setattr(chunking, "KEYS_PER_COMMAND", 50)
    monkeypatch.setattr(chunking, "SAMPLES", request.param)
    log = Log().with_history(128 << 10)
    shuffled = random.Random(1).sample(JOBS, len(JOBS))
    log.commit(*(SetKey(key, b"x") for key in ("other", *SETTINGS, *shuffled)))
    return log


def test_the_past_of_a_tree_larger_than_the_history_is_exact_or_refused(large_tree):
    log, then = large_tree, large_tree.index
    commands = list(steps(log.state, DeleteTree("tree/")))
    assert commands[0].crowded
    log.commit(SetKey("other", b"y"), *commands)
    refused = set()
    for key in ("other", *SETTINGS, *JOBS):
        try:
            assert log.value(At(ReadKey(key), then, 0)).value == b"x"
        except Gone:
            refused.add(key)
    assert refused <= set(JOBS[:-150])
    for question in (At(ListKeys("tree/a/"), then, 0), ReadChanges(("tree/a/",), (), then)):
        with pytest.raises(Gone):
            log.value(question)
    assert log.state.history.complete_since[0] > then
    assert log.state.history.size_bytes <= 128 << 10
    assert log.commit(RollBackKeys("tree/config/", recurse=True, to=then, expected=log.index))
    assert list(log.state.kv.keys) == ["other", *SETTINGS]


def test_a_server_that_began_from_a_snapshot_skips_the_same_keys(large_tree):
    log, other = large_tree, State.restored(large_tree.frames())
    commands = list(steps(log.state, DeleteTree("tree/")))
    apply(other, enumerate((encode(Entry(0, SERVER, it)) for it in commands), log.index + 1))
    log.commit(*commands)
    assert list(other.snapshot().frames()) == log.frames()


def test_no_key_is_skipped_for_an_older_server_or_in_a_tree_that_fits(large_tree):
    state = large_tree.state
    assert not any(for_version(it, 9).crowded for it in steps(state, DeleteTree("tree/")))
    assert not any(it.crowded for it in steps(state, DeleteTree("tree/a/01")))


def test_a_command_makes_no_hole_beyond_the_keys_that_it_deletes():
    log = log_of(["own/a", "own/b", "other/a"]).with_history()
    then = log.index
    log.commit(DeleteKey("other/a"), DeleteKeys("own/", "own/", None, ("", "other/")))
    assert len(log.value(At(ListKeys("other/"), then, 0))) == 1

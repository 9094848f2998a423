"""Chunked tree deletes: equivalent to one command, and each of bounded size."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.catalog import Log

from lictor.registry.fsm import chunking
from lictor.registry.fsm.chunking import steps, takes_steps
from lictor.registry.model.commands import DeleteKey, DeleteTree, SetKey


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

"""The dependencies and the index of a list of a prefix without keys."""

import random
from itertools import product

import pytest
from support.catalog import Log

from lictor.registry.model.commands.cluster import ReapTombstones
from lictor.registry.model.commands.kv import DeleteKey, DeleteTree, SetKey
from lictor.registry.model.questions.kv import ListKeys, NameKeys
from lictor.registry.state import table


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize(
    ("existing", "written", "wakes"),
    [
        ("a/b/x", "a/b/y/z", True),
        ("a/b/x", "a/y", False),
        ("a/b/a", "a/y", False),
        ("a/bb", "a/y", True),
        ("other/x", "a/y", True),
        ("other/x", "other/y", False),
        ("other/x", "ab", False),
    ],
)
def test_an_empty_prefix_follows_the_nearest_folder(existing, written, wakes, is_old, monkeypatch):
    monkeypatch.setattr(table, "MAX_TOMBSTONES", 1)
    log = Log()
    for key in "xyz" if is_old else "":  # raises the table's floor
        log.commit(SetKey(key, b""), DeleteKey(key))
    log.commit(SetKey(existing, b""))
    questions = [ListKeys("a/b/c/"), ListKeys("a/b/c", limit=5), NameKeys("a/b/c/d/", "/")]
    before = [log.answers.get(each).index for each in questions]
    log.commit(SetKey(written, b""))
    after = [log.answers.get(each).index for each in questions]
    assert after == ([log.index] * 3 if wakes else before)


def test_no_index_goes_back_while_folders_come_and_go(monkeypatch):
    monkeypatch.setattr(table, "MAX_TOMBSTONES", 4)
    folders = ["".join(each) for size in (1, 2, 3) for each in product(("a/", "b/"), repeat=size)]
    rng, log = random.Random(1), Log()
    last = {kind(folder): 0 for kind in (ListKeys, NameKeys) for folder in folders}
    for _ in range(200):
        folder, reap = rng.choice(folders), ReapTombstones(("kv",), log.index)
        log.commit(rng.choice([SetKey(folder + "k", b""), DeleteTree(folder), reap]))
        for question, before in last.items():
            last[question] = log.answers.get(question).index
            assert last[question] >= before

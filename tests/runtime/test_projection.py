"""Edits between lists, and lists that are converted again only where they changed."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.runtime.lru import SizedLRU
from lictor.runtime.projection import SORT_ABOVE, Edit, edit_between, project

LISTS = st.lists(st.integers(0, 9), max_size=12)


@given(old=LISTS, new=LISTS, by_value=st.booleans())
@settings(derandomize=True)
def test_an_edit_turns_any_list_into_any_other(old, new, by_value):
    assert edit_between(old, new, by_value=by_value).applied(old) == new


def test_an_edit_has_only_what_changed():
    old = [[number] for number in range(100)]
    new = [*old[:3], *old[4:90], [90], *old[91:]]
    assert edit_between(old, new) == Edit([3, 90], [(89, [90])])


@pytest.mark.parametrize("edit", [Edit([2], []), Edit([], [(3, "c")])])
def test_an_edit_for_another_list_is_refused(edit):
    with pytest.raises(IndexError):
        edit.applied("ab")


@pytest.mark.parametrize("key", [None, len])
def test_a_projection_equals_a_fresh_one_and_converts_only_new_items(key):
    rng, converted = Random(1), []

    def convert(item):
        converted.append(item)
        return ["x"] * (item[0] % 7) if item[0] % 5 else None

    source, made = [], None
    for added in (SORT_ABOVE + 1, *(rng.randrange(3) for _ in range(60))):
        source = [item for item in source if rng.random() > 0.005]
        for _ in range(added):
            source.insert(rng.randint(0, len(source)), [rng.randrange(100)])
        converted.clear()
        made = project(source, convert, made, key=key)
        assert len(converted) == added
        fresh = [value for value in map(convert, source) if value is not None]
        assert list(made.values) == (sorted(fresh, key=key) if key else fresh)


def test_equal_conversions_of_one_list_share_a_projection():
    source = [1, 2]
    made = project(source, str)
    assert project(source, str) is made
    assert project(source, float).values == (1.0, 2.0)


def test_recent_values_are_bounded_by_their_size():
    recent = SizedLRU(10)
    for name in "abab":
        recent.put(name, name, 5)
    recent.put("c", "c", 1)
    assert [recent.get(name) for name in "abc"] == [None, "b", "c"]
    recent.put("d", "d", 11)
    assert [recent.get(name) for name in "bcd"] == [None, None, "d"]

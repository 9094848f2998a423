"""The sorted keys of a table, compared with a plain set."""

from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.prefixes import common_prefix
from lictor.registry.state import sorted_keys
from lictor.registry.state.sorted_keys import SortedKeys

names = st.text("ab/\U0010ffff", max_size=4)
changes = st.lists(st.tuples(st.sampled_from(["one", "all", "some", "run"]), st.sets(names)))


def change(keys, model, kind, some):
    if kind == "one":
        for key in sorted(some - model, key=lambda key: key[::-1]):
            keys.add(key)
    elif kind == "all":
        keys.add_all(sorted(some - model))
    else:
        if kind == "run" and some:
            some = {key for key in model if min(some) <= key <= max(some)}
        keys.remove_all(sorted(some & model))
        return model - some
    return model | some


@given(changes, names, st.none() | names, st.integers(1, 12))
@settings(derandomize=True, max_examples=200)
def test_every_read_agrees_with_a_set_and_a_copy_stays(changes, first, end, step):
    keys, model = SortedKeys(), set()
    for kind, some in changes:
        copy, before = keys.copy(), sorted(model)
        with patch.multiple(sorted_keys, PAGE_KEYS=8, FEW_KEYS=3):
            model = change(keys, model, kind, some)
        assert (list(keys), len(keys), list(copy)) == (sorted(model), len(model), before)
        within = sorted(key for key in model if first <= key and (end is None or key < end))
        assert list(keys.between(first, end)) == within
        assert keys.count(first, end) == len(within)
        assert keys.every(step, first, end) == within[::step]
        assert keys.first_from(first) == min((key for key in model if key >= first), default=None)
        assert keys.has_prefix(first) == any(key.startswith(first) for key in model)
        shared = max((common_prefix(key, first) for key in model), default="")
        assert keys.shared_prefix(first) == shared

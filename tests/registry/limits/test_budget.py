"""Work budgets."""

from operator import itemgetter
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.registry.limits.budget import ordered


@given(st.lists(st.integers(0, 20), max_size=120))
@settings(derandomize=True)
def test_sorting_in_batches_is_stable(numbers):
    pairs = list(zip(numbers, range(len(numbers), 0, -1), strict=True))
    with patch("lictor.registry.limits.budget.SORT_BATCH", 8):
        assert ordered(pairs, key=itemgetter(0)) == sorted(pairs, key=itemgetter(0))
        assert ordered(numbers) == sorted(numbers)

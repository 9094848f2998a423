"""The order in which the fair queue serves callers, and whom it refuses."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from lictor.registry.limits import fair_queue
from lictor.registry.limits.fair_queue import LONG_BACKLOG, MAX_DELAY, Entry, FairQueue


def push(queue, caller, count=1, *, flow="", size_bytes=1, now=0.0):
    """Add entries whose values count up; return those that were refused."""
    entries = (Entry(caller, flow, number, size_bytes, now) for number in range(count))
    return [refused for entry in entries for refused in queue.push(entry)]


def serve(queue, count, costs=None):
    served = []
    for _ in range(count):
        served.append(entry := next(queue.heads()))
        queue.take(entry)
        queue.charge(entry.caller, costs[entry.caller] if costs else 1.0)
    return served


@given(st.dictionaries(st.sampled_from("abcd"), st.integers(1, 20), min_size=2))
def test_backlogged_callers_get_equal_cost_whatever_their_counts(costs):
    queue, spent = FairQueue(), Counter(dict.fromkeys(costs, 0))
    for number, caller in enumerate(costs, 1):
        push(queue, caller, 60 * number)
    for entry in serve(queue, 50, costs):
        spent[entry.caller] += costs[entry.caller]
        assert max(spent.values()) - min(spent.values()) <= max(costs.values())


def test_a_newcomer_goes_next_but_has_saved_up_no_credit():
    queue = FairQueue()
    push(queue, "flood", 100)
    serve(queue, 50)
    push(queue, "other", 10)
    callers = [entry.caller for entry in serve(queue, 10)]
    assert callers[0] == "other"
    assert callers.count("other") in {5, 6}


def test_a_caller_with_one_costly_entry_at_a_time_still_pays_for_it():
    queue, costs = FairQueue(), {"many": 1, "one": 10}
    push(queue, "many", 100)
    push(queue, "one")
    served = Counter()
    for _ in range(55):
        [entry] = serve(queue, 1, costs)
        served[entry.caller] += 1
        if entry.caller == "one":
            push(queue, "one")
    assert served == {"many": 50, "one": 5}


def test_the_flows_of_a_caller_take_turns_and_each_keeps_its_order():
    queue = FairQueue()
    push(queue, "a", 3, flow="list")
    push(queue, "a", 2, flow="put")
    order = [(entry.flow, entry.value) for entry in serve(queue, 5)]
    assert order == [("list", 0), ("put", 0), ("list", 1), ("put", 1), ("list", 2)]
    assert (queue.length, list(queue.heads())) == (0, [])


def test_a_full_queue_refuses_the_newest_entries_of_the_caller_that_holds_most():
    queue = FairQueue(max_bytes=100)
    assert push(queue, "flood", 10, size_bytes=10) == []
    refused = push(queue, "other", size_bytes=15)
    assert [(entry.caller, entry.value) for entry in refused] == [("flood", 9), ("flood", 8)]
    assert [entry.caller for entry in push(queue, "flood", size_bytes=10)] == ["flood"]
    assert queue.length == 9


def test_a_caller_is_refused_only_if_its_backlog_is_both_long_and_slow():
    queue, late = FairQueue(), MAX_DELAY + 1
    assert push(queue, "burst", 2 * LONG_BACKLOG) == []
    assert push(queue, "slow", 200) == push(queue, "slow", 200, now=late) == []
    assert len(push(queue, "burst", now=late)) == 1


def test_a_discarded_entry_is_not_served_and_frees_its_room():
    queue, gone = FairQueue(max_bytes=10), Entry("a", "", "gone", 10, 0.0)
    queue.push(gone)
    queue.discard(gone)
    queue.discard(gone)
    assert push(queue, "b", size_bytes=10) == []
    assert [entry.caller for entry in queue.heads()] == ["b"]


def test_idle_callers_are_forgotten_beyond_a_bound(monkeypatch):
    monkeypatch.setattr(fair_queue, "MAX_IDLE_CALLERS", 8)
    queue = FairQueue()
    push(queue, "flood")
    for number in range(100):
        queue.charge(str(number), 1.0)
    assert len(queue._served) <= 10

"""A state copy is untracked by the garbage collector, and still freed by reference counting."""

import gc
import weakref

from support.catalog import Log, node, service

from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.state.history.gc_untracked import LARGE, untrack_rows, untracked
from lictor.registry.state.store import State


class Item:
    pass


def test_items_live_as_long_as_their_untracked_container():
    made = untracked([Item()])
    item = weakref.ref(made[0])
    gc.collect()
    assert item() is made[0]
    del made
    assert item() is None


def test_the_gc_does_not_traverse_a_state_copy():
    tables = State().snapshot()._tables
    assert tables
    assert not any(gc.is_tracked(rows) for _, rows, *_ in tables)


def visits(state):
    """How many references a collection follows in the state's own objects and containers."""
    count, pending, seen = 0, [state], set()
    while pending:
        one = pending.pop()
        if gc.is_tracked(one) and id(one) not in seen and not callable(one):
            seen.add(id(one))
            count += len(held := gc.get_referents(one))
            pending += held
    return count


def test_a_collection_costs_no_more_for_a_larger_state():
    log, counts = Log().with_history(1 << 30), []
    for size in (2 * LARGE, 4 * LARGE):
        for number in range(size - 2 * LARGE, size):
            log.commit(SetKey(f"k{number}", b""))
            log.commit(RegisterEntity(node(f"n{number}"), service(f"s{number}")))
        assert max(untrack_rows(log.state)) <= LARGE
        counts.append(visits(log.state))
    assert counts[1] - counts[0] < LARGE


def test_a_container_that_could_be_in_a_cycle_stays_tracked():
    plain, mixed = [[1] for _ in range(LARGE)], [[Item()], *range(LARGE)]
    assert sum(untrack_rows([plain, mixed]))
    assert [gc.is_tracked(each) for each in (plain, mixed, mixed[0])] == [False, True, True]

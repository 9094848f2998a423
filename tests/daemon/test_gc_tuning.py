import gc

import pytest

from lictor.daemon.gc_tuning import SLOW_COLLECTION, Collector, paused


@pytest.fixture
def collector():
    moments = iter(())
    collector = Collector(now=lambda: next(collector.moments))
    collector.moments = moments
    collector.start()
    yield collector
    collector.stop()
    gc.freeze()  # as conftest.py left it for the tests that follow


def test_what_is_created_during_a_pause_is_never_scanned():
    with paused():
        created = [[]]
    assert gc.isenabled()
    assert not any(each is created for each in gc.get_objects())


@pytest.mark.slow
def test_survivors_of_a_long_collection_are_frozen(collector):
    before = gc.get_freeze_count()
    kept = [[] for _ in range(10_000)]
    collector.moments = iter((0.0, 2 * SLOW_COLLECTION))
    gc.collect()
    assert gc.get_freeze_count() >= before + len(kept)
    assert collector.longest == 2 * SLOW_COLLECTION


@pytest.mark.slow
def test_short_collections_and_young_ones_change_nothing(collector):
    before = gc.get_freeze_count()
    kept = [[] for _ in range(10_000)]
    collector.moments = iter((0.0, SLOW_COLLECTION / 2))
    gc.collect()
    gc.collect(1)
    assert gc.get_freeze_count() < before + len(kept)

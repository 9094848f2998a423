"""How many workers of the containers' proxy take new connections."""

import pytest

from lictor.run.container.load import workers_for


def settled(demand, cores, workers):
    """The number of workers once calls have needed ``demand`` of the free ``cores`` a while."""
    for _ in range(20):
        used = min(demand, workers, cores)
        workers = workers_for(workers, used_cores=used, idle_cores=cores - used)
    return workers


@pytest.mark.parametrize(
    ("demand", "cores", "before", "after"),
    [(0.7, 8, 1, 1), (2.5, 8, 1, 4), (9, 4, 1, 4), (9, 1, 1, 1), (0.3, 8, 6, 1), (0, 8, 1, 1)],
)
def test_workers_follow_the_load_as_far_as_cores_are_free(demand, cores, before, after):
    assert settled(demand, cores, before) == after


def test_a_steady_load_keeps_its_number_of_workers():
    for demand in (tenths / 10 for tenths in range(60)):
        workers = settled(demand, 16, 1)
        assert workers_for(workers, used_cores=demand, idle_cores=8) == workers

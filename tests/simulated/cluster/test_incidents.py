"""One simulated incident for each kind of fault; ``make incidents`` runs a thousand."""

import pytest
from soak.incidents.faults import FAULTS
from soak.incidents.run import main_fault, run_incident

pytestmark = pytest.mark.slow

SEEDS = range(len(FAULTS))


def test_the_seeds_cover_every_fault():
    assert {main_fault(seed) for seed in SEEDS} == set(FAULTS)


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: main_fault(seed).__name__)
def test_every_agent_recovers_and_no_write_is_lost_without_a_report(seed):
    story = run_incident(seed)
    assert story.faults[main_fault(seed).__name__]
    assert story.acknowledged

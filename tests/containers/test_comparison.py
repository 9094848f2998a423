"""The parts of the comparison that need no engine."""

import re

import pytest
from support.processes import REPOSITORY

from containers.comparison import without_labels
from containers.differences import ACCEPTED, MANUAL, Fact, Question, faults
from containers.generated import Generated

ANSWER = "the container at its port"


@pytest.mark.parametrize(
    ("fact", "without", "labelled", "is_fault"),
    [
        (Fact.WITHIN_MESH, "refused", "reset", False),
        (Fact.WITHIN_MESH, "refused", "no answer", True),
        (Fact.WITHIN_MESH, "refused", ANSWER, True),
        (Fact.WITHIN_MESH, ANSWER, "reset", True),
        (Fact.WITHIN_MESH, ANSWER, f"another replica at its port or {ANSWER}", True),
        (Fact.WITHIN_MESH, "the caller", "the fixed address", True),
        (Fact.WITHIN_MESH, "no answer", "refused or reset", True),
        (Fact.ENVOY_OR_IPV6, "the caller", "the fixed address", False),
        (Fact.ENVOY_OR_IPV6, "the caller", "127.0.0.1", True),
        (Fact.RESTART, "1 s", "3.0 s", False),
        (Fact.RESTART, "1 s", "3.1 s", True),
    ],
)
def test_a_difference_is_a_fault_unless_a_row_accepts_it(fact, without, labelled, is_fault):
    question = Question("a call", frozenset({fact}))
    assert bool(faults({question: without}, {question: labelled})) == is_fault


def test_the_manual_has_the_section_of_each_accepted_difference():
    headings = re.findall(r"(?m)^#+ (.+)", (REPOSITORY / MANUAL).read_text())
    assert {row.anchor for row in ACCEPTED} <= {it.lower().replace(" ", "-") for it in headings}


def test_a_seed_decides_the_stack_and_only_labels_are_taken_from_it():
    project = Generated(1).project()
    assert project == Generated(1).project() != Generated(2).project()
    for name, service in without_labels(project)["services"].items():
        assert service == project["services"][name] | {"labels": {}}

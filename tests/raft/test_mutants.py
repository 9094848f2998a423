"""The table of mutations fits the source and the tests. ``make release-check`` tries them all."""

import re

import pytest
from soak.mutants import SEEDS, TESTS, broken_sources, table
from soak.mutations import MUTANTS

TESTS_OF_A_FILE = re.compile(r"^(?:async )?def (test_\w+)", re.MULTILINE)


def test_every_mutation_applies_and_names_a_test():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)
    for mutant in MUTANTS:
        assert broken_sources(mutant)
        assert mutant.noticed_by, mutant.name


def test_the_tests_that_mutations_name_exist():
    known = {
        path.relative_to(TESTS).as_posix(): set(TESTS_OF_A_FILE.findall(path.read_text()))
        for path in TESTS.rglob("*.py")
    }
    for mutant in MUTANTS:
        for who in mutant.noticed_by:
            file, _, test = who.partition("::")
            assert SEEDS.fullmatch(who) or test.partition("[")[0] in known[file], who


def test_the_replaced_text_must_occur_exactly_once():
    with pytest.raises(AssertionError, match="found 0 times"):
        broken_sources(type(MUTANTS[0])(name="x", edits=(("no such line", ""),)))


def test_the_table_has_a_row_for_each_mutation():
    assert len(table().splitlines()) == len(MUTANTS) + 2

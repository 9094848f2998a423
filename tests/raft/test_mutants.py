"""Our tests are tested: faults that are put into the consensus on purpose must be noticed.

Here some of them are tried, each with one test; ``make release-check`` tries all.
"""

import re
import subprocess
import sys

import pytest
from soak.mutants import ROOT, SEEDS, TESTS, broken_sources, table
from soak.mutations import MUTANTS

TESTS_OF_A_FILE = re.compile(r"^(?:async )?def (test_\w+)", re.MULTILINE)


@pytest.mark.release
@pytest.mark.slow
def test_mutations_are_detected():
    command = [sys.executable, "-P", "-m", "soak.mutants", "--quick", "--jobs", "1"]
    path = [str(ROOT / "tests"), *[entry for entry in sys.path if entry.endswith("src")]]
    done = subprocess.run(
        command,
        env={"PATH": "", "PYTHONPATH": ":".join(path)},
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"^\d\d faults, 0 not noticed", done.stdout)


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

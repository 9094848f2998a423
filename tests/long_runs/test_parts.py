"""The tables of parts, and the choice of the tests that they repeat."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.requirements import REQUIREMENTS
from support.soak import CANNOT_RUN

from long_runs import parts, runner, selection
from long_runs.__main__ import parse

TESTS = Path(__file__).parents[1]
ALL = [*parts.RELEASE_CHECK, *parts.SOAK]
CROWDING = 1.2
"""An allowance for light parts that are busy at the same time."""
SOURCE = """
from hypothesis import given
from support.soak import SOAK, sample

ROUNDS, OTHER = 9 if SOAK else 1, 2

@fixture(params=sample("ab", 2))
def letter(): ...
def test_table(letter): ...
def test_plain(): ...
async def test_rounds(): ROUNDS
@given()
def test_property(): ...
@parametrize("seed", sample(range(9), 3))
def test_seeds(seed): ...
"""


def test_every_soak_program_is_a_part_and_every_part_exists():
    modules = {TESTS / part.command.split()[1].replace(".", "/") for part in ALL}
    listed = {it / "__main__.py" if it.is_dir() else it.with_suffix(".py") for it in modules}
    assert [path for path in listed if not path.exists()] == []
    programs = {path for path in TESTS.glob("soak/**/*.py") if '"__main__"' in path.read_text()}
    # `make beside`, and a tool for developers
    assert programs - listed == {TESTS / "soak/beside.py", TESTS / "soak/hosts/by_hand.py"}
    assert {name for part in ALL for name in part.needs.split()} <= REQUIREMENTS.keys()


def test_the_release_check_is_planned_for_at_most_110_minutes():
    now, ends = 0, {}
    for part in parts.RELEASE_CHECK:
        while not runner.can_start(part, list(ends)):
            now = ends.pop(min(ends, key=ends.get))
        ends[part] = now + part.seconds * (CROWDING if part.is_light else 1)
    assert max(ends.values()) <= 6600


def test_only_takes_the_names_of_parts(capsys):
    _, chosen = parse(["soak", "--only", "tests,dns"])
    assert {part.name for part in chosen} == {"tests", "dns"}
    with pytest.raises(SystemExit):
        parse(["soak", "--only", "dns,compose"])
    assert "compose" in capsys.readouterr().err


def test_tables_and_random_tests_are_told_apart():
    tables, random = selection.classify(SOURCE)
    assert tables == ["test_table"]
    assert random == ["test_property", "test_rounds", "test_seeds"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("last_case", "code"),
    [("pass", 0), ("1 / 0", 1), ("pytest.skip('needs root: run as root')", CANNOT_RUN)],
)
def test_a_table_passes_only_if_every_case_does(tmp_path, last_case, code):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_a.py").write_text(f"""
import pytest
from support.soak import sample

@pytest.mark.parametrize("is_last", sample([False, True], 2))
def test_a(is_last):
    if is_last: {last_case}
""")
    command = [sys.executable, "-m", "long_runs.suite", "tables", "--disable-plugin-autoload"]
    environment = os.environ | {"PYTHONPATH": str(TESTS)}
    assert subprocess.run(command, cwd=tmp_path, env=environment, check=False).returncode == code

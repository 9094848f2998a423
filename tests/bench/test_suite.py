"""When ``make bench`` passes and fails, and what it records."""

import itertools
import re

import msgspec
import pytest
from support.processes import REPOSITORY

from bench import baseline, client_agent, production, programs, results, rows, suite, verdict
from bench.baseline import Entry
from bench.load import Measured
from bench.programs import Program
from bench.report import Line
from bench.results import Result
from bench.verdict import Outcome, Run

BASELINE = {"a": {"100 reads": Entry(2.0, 0.2)}, "b": {"writes": Entry()}}


@pytest.fixture
def saved(tmp_path, monkeypatch):
    """Installs ``BASELINE``; returns a function that saves a run of one row."""
    monkeypatch.setattr(baseline, "PATH", tmp_path / "baseline.toml")
    monkeypatch.setattr(suite, "RUNS", tmp_path / "runs")
    baseline.save(BASELINE)
    numbers = itertools.count()

    def save(ratio=2.0, *, program="a", name="100 reads", quick=False, missed=False, **fields):
        outcome = Outcome(program, [Result(name, ratio, ">= 9x", missed)], **fields)
        path = tmp_path / f"{next(numbers)}.json"
        path.write_bytes(msgspec.json.encode(Run("", quick, [outcome])))
        return str(path)

    return save


@pytest.mark.parametrize(
    ("run", "code"),
    [
        ({"ratio": 9.0}, 0),
        ({"ratio": 1.61}, 0),
        ({"ratio": 1.59}, 1),
        ({"ratio": 0.0}, 1),
        ({"ratio": None}, 1),
        ({"ratio": float("nan")}, 1),
        ({"error": "crashed"}, 1),
        ({"name": "10 reads"}, 1),
        ({"name": "other", "rows": "^other"}, 0),
        ({"program": "b", "name": "writes", "ratio": 0.1}, 0),
        ({"program": "b"}, 1),
        ({"quick": True, "name": "10 reads", "ratio": 0.1}, 0),
        ({"quick": True, "name": "other"}, 1),
        ({"quick": True, "ratio": None}, 1),
    ],
    ids=str,
)
def test_only_an_error_or_a_fall_beyond_the_noise_fails(saved, run, code):
    assert suite.main(["--saved", saved(**run)]) == code


@pytest.mark.parametrize("missed", [False, True])
def test_a_goal_is_printed_and_never_fails(saved, capsys, missed):
    assert suite.main(["--saved", saved(program="unguarded", missed=missed)]) == 0
    output = capsys.readouterr().out
    assert ">= 9x" in output
    assert ("MISSED" in output) == missed


@pytest.mark.parametrize(("factor", "count"), [(0.95, 0), (0.67, 1)])
def test_a_slowdown_of_a_half_fails_every_recorded_row(factor, count):
    recorded = baseline.load()
    for program, entries in recorded.items():
        for name, entry in entries.items():
            if entry.ratio:
                run = Run("", False, [Outcome(program, [Result(name, entry.ratio * factor)])])
                assert len(verdict.regressions(run, recorded)) == count, name


def test_a_quick_run_distinguishes_percentiles():
    run = Run("", True, [Outcome("a", [Result("p99", 1.0)])])
    assert len(verdict.errors(run, {"a": {"p50": Entry(), "p99": Entry()}})) == 1


def test_the_baseline_names_programs_and_has_the_cited_rows():
    recorded, known = baseline.load(), {each.name: each for each in programs.ALL}
    assert {each.name for each in programs.DEFAULT} <= set(recorded) <= set(known)
    modules = {"production": production, "one_server": rows, "client_agent": client_agent}
    for name, module in modules.items():
        is_cited = re.compile(known[name].cited_rows).search
        measured = {row.name for row in module.ROWS if is_cited(row.name)}
        assert measured == set(filter(is_cited, recorded[name]))


@pytest.mark.parametrize(
    ("ratios", "entry"),
    [([1.0], Entry(1.0, 0.2)), ([1.0, 0.84, 0.9], Entry(0.9, 0.24)), ([1, 5], Entry(1.0, 0.3))],
)
def test_recording_changes_only_the_measured_rows(saved, ratios, entry):
    assert suite.main(["--record", "--saved", *map(saved, ratios)]) == 0
    assert baseline.load() == BASELINE | {"a": {"100 reads": entry}}


@pytest.mark.parametrize("run", [{"quick": True}, {"error": "crashed"}, {"name": "other"}], ids=str)
def test_a_quick_or_failed_run_is_not_recorded(saved, run):
    assert suite.main(["--record", "--saved", saved(3.0, **run)]) == 1
    assert baseline.load() == BASELINE


@pytest.mark.usefixtures("saved")
def test_the_suite_continues_after_a_failure_and_saves_the_run(tmp_path, monkeypatch):
    (tmp_path / "failing.py").write_text("raise SystemExit(1)")
    (tmp_path / "passing.py").write_text(
        "from bench.results import Result, submit\nsubmit([Result('100 reads', 2.0)])"
    )
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{REPOSITORY / 'tests'}")
    both = (Program("c", "", command="failing"), Program("a", "", command="passing"))
    monkeypatch.setattr(programs, "ALL", both)
    assert suite.main(["--all"]) == 1
    (path,) = suite.RUNS.iterdir()
    assert suite.main(["--saved", str(path)]) == 1
    assert suite.main(["--saved", str(path), "--only", "a"]) == 0


def test_a_missing_peer_fails_before_anything_runs(tmp_path, monkeypatch):
    monkeypatch.setenv("CONSUL_ORACLE", str(tmp_path / "absent"))
    monkeypatch.delattr(suite, "run_program")
    with pytest.raises(SystemExit, match="consul"):
        suite.main([])


def test_only_selects_known_programs():
    selected = suite.parse(["--only", "dns,writes"]).programs
    assert [each.name for each in selected] == ["dns", "writes"]
    with pytest.raises(SystemExit):
        suite.parse(["--only", "write"])


@pytest.mark.parametrize(
    ("at_most", "errors", "fails"), [(1, 0, False), (0, 0, True), (9, 1, True)]
)
def test_failed_requests_are_errors_and_a_missed_limit_is_not(at_most, errors, fails):
    row = rows.Row(name="row", kind="figure", at_most=at_most)
    assert Line(row, {"lictor": Measured(2, 0, 0, errors)}).has_errors() == fails


def test_rows_that_continue_another_get_unique_names():
    names = ("a: CPU", "the same: p99", "b", "the same: p99")
    lines = [Line(rows.Row(name=name, kind="figure"), {}) for name in names]
    assert [each.name for each in results.of_lines(lines)] == ["a: CPU", "a: p99", "b", "b: p99"]

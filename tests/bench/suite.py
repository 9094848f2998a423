"""``make bench``: run the benchmarks that the README cites, and compare them with the baseline.

It fails on an error, a broken promise of the manual, or a ratio that has fallen by more than its
noise. A missed goal is only marked.
"""

from __future__ import annotations

import argparse
import os
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec
from support.processes import REPOSITORY

from bench import baseline, programs, report, results, verdict
from bench.programs import Program
from bench.verdict import Outcome, Run

RUNS = REPOSITORY / ".bench/runs"


def parse(arguments: list[str]) -> argparse.Namespace:
    known = {each.name: each for each in programs.ALL}
    parser = argparse.ArgumentParser(prog="bench.suite", description=__doc__)
    parser.add_argument("--all", action="store_true", help="every program, with all its rows")
    parser.add_argument("--only", default="", help=f"programs, of: {', '.join(known)}")
    parser.add_argument("--quick", action="store_true", help="small sizes; compares no ratios")
    parser.add_argument("--record", action="store_true", help="write the ratios to the baseline")
    parser.add_argument(
        "--saved", nargs="+", type=Path, metavar="FILE", help="use these runs; measure nothing"
    )
    options = parser.parse_args(arguments)
    options.only = options.only.replace(",", " ").split()
    if unknown := [name for name in options.only if name not in known]:
        parser.error(f"no such program: {', '.join(unknown)}; choose from {', '.join(known)}")
    if options.quick and (options.record or options.saved):
        parser.error("--quick cannot be combined with --record or --saved")
    usual = programs.ALL if options.all else programs.DEFAULT
    options.programs = [known[name] for name in options.only] or usual
    return options


def run_program(program: Program, *, quick: bool, all_rows: bool) -> Outcome:
    arguments = program.arguments(quick=quick, all_rows=all_rows)
    print(f"\n== {program.name}: python -m {shlex.join(arguments)}", flush=True)
    began = time.monotonic()
    with tempfile.NamedTemporaryFile() as file:
        environment = {**os.environ, results.VARIABLE: file.name}
        done = subprocess.run([sys.executable, "-m", *arguments], env=environment, check=False)
        found = results.read(Path(file.name))
    print(f"== {program.name} took {time.monotonic() - began:.0f} s", flush=True)
    error = f"an error or a broken promise (exit code {done.returncode})" if done.returncode else ""
    return Outcome(program.name, found, error, "" if all_rows else program.cited_rows)


def measure(options: argparse.Namespace) -> Run:
    """Run the selected programs, and save their results."""
    if missing := sorted({name for each in options.programs for name in each.missing()}):
        sys.exit(f"bench.suite: not installed: {', '.join(missing)}; see docs/design/bench.md")
    outcomes = [
        run_program(each, quick=options.quick, all_rows=options.all) for each in options.programs
    ]
    run = Run(report.machine(), options.quick, outcomes)
    RUNS.mkdir(parents=True, exist_ok=True)
    path = RUNS / time.strftime("%Y%m%d-%H%M%S.json")
    path.write_bytes(msgspec.json.format(msgspec.json.encode(run)) + b"\n")
    print(f"\nSaved the results in {path}")
    return run


def load(path: Path, only: list[str]) -> Run:
    """A saved run, reduced to the programs ``only`` if there are any."""
    try:
        run = msgspec.json.decode(path.read_bytes(), type=Run)
    except (OSError, msgspec.DecodeError) as error:
        sys.exit(f"bench.suite: cannot read {path}: {error}")
    if absent := set(only) - {each.program for each in run.outcomes}:
        sys.exit(f"bench.suite: {path} has no results of {', '.join(sorted(absent))}")
    outcomes = [each for each in run.outcomes if not only or each.program in only]
    return msgspec.structs.replace(run, outcomes=outcomes)


def main(arguments: list[str]) -> int:
    options, entries = parse(arguments), baseline.load()
    runs = [load(path, options.only) for path in options.saved or ()] or [measure(options)]
    for run in runs:
        note = "; a quick run, whose ratios are not compared" if run.is_quick else ""
        print(f"\n{run.machine}{note}\n\n{verdict.summary(run, entries)}\n")
    failures = [each for run in runs for each in verdict.errors(run, entries)]
    regressions = [each for run in runs for each in verdict.regressions(run, entries)]
    if not options.record:
        failures += regressions
    elif failures or any(run.is_quick for run in runs):
        failures.append("nothing was recorded: that requires full-size runs without errors")
    else:
        baseline.save(verdict.recorded(runs, entries))
        print(*regressions, f"Recorded the ratios in {baseline.PATH}", sep="\n")
    print("\n".join(f"FAILED {each}" for each in failures) or "Passed.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

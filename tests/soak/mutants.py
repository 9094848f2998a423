"""Break the consensus on purpose, one fault at a time, and see that it is noticed.

    PYTHONPATH=tests python -m soak.mutants              # all of them
    PYTHONPATH=tests python -m soak.mutants --quick      # some, each with one test
    PYTHONPATH=tests python -m soak.mutants --find NAME  # who notices it?

Each fault lives in a fork that has not loaded our code yet, so that nothing is copied or compiled
twice. ``--table`` prints who notices what.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from itertools import repeat
from multiprocessing import get_context
from pathlib import Path
from types import CodeType

import aiohttp  # noqa: F401 - loaded once, before the forks
import hypothesis  # noqa: F401
import prometheus_client  # noqa: F401
import pytest
import structlog  # noqa: F401

from soak.mutations import MUTANTS, Mutant

ROOT = Path(__file__).resolve().parents[2]
SOURCES = sorted([*ROOT.glob("raft/**/*.py"), *ROOT.glob("src/lictor/runtime/**/*.py")])
TESTS = ROOT / "tests" / "raft"
TIMEOUT = 60
"""Seconds; who takes longer has noticed, too: it hangs."""
DIRECTED = [
    "core/test_interaction.py",
    "core/test_quorum.py",
    "test_membership.py",
    "core/test_log.py",
    "core/test_raft.py",
    "node/test_node.py",
    "storage/test_sqlite.py",
    "storage/test_snapshot_files.py",
    "transport/test_tcp.py",
    "test_messages.py",
    "simulation/test_world_faults.py",
    "test_cluster.py",
    "test_catching_up.py",
    "test_elections.py",
    "core/test_faults.py",
]
FIND_SEEDS = range(30)
SEEDS = re.compile(r"(nodes|cores) (\d+)-(\d+)")
NO_ANSWER = "the soak itself failed:"


def module_name(path: Path) -> str:
    """The import name of the module in ``path``."""
    relative = path.relative_to(ROOT).with_suffix("").as_posix().removeprefix("src/lictor/")
    return "lictor." + relative.replace("/", ".")


def broken_sources(mutant: Mutant) -> dict[str, str]:
    """By module name: what ``mutant`` makes of our source.

    Raises:
        AssertionError: what is to be replaced is not there exactly once.
    """
    texts = {module_name(path): path.read_text() for path in SOURCES}
    made: dict[str, str] = {}
    for old, new in mutant.edits:
        found = [name for name, text in texts.items() if old in text]
        occurrences = sum(text.count(old) for text in texts.values())
        assert occurrences == 1, f"{mutant.name}: found {occurrences} times: {old!r}"
        texts[found[0]] = made[found[0]] = texts[found[0]].replace(old, new)
    return made


class _BrokenLoader(SourceFileLoader):
    """Compiles what it is given instead of the file."""

    text = ""

    def get_code(self, fullname: str) -> CodeType:
        return compile(self.text, self.get_filename(fullname), "exec")


class _BrokenFinder(MetaPathFinder):
    """Finds broken modules before anybody finds the whole ones."""

    def __init__(self, sources: dict[str, str]) -> None:
        self._sources = sources

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target=None
    ) -> ModuleSpec | None:
        text = self._sources.get(fullname)
        if text is None:
            return None
        spec = PathFinder.find_spec(fullname, path)
        assert spec is not None
        spec.loader = _BrokenLoader(fullname, spec.origin)
        spec.loader.text = text
        return spec


def in_a_fork(sources: dict[str, str], work: Callable[[], str], *, timeout: int = TIMEOUT) -> str:
    """What ``work`` returned, done where our code is broken; "hangs" if that took too long."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.close(reader)
            signal.alarm(timeout)
            sys.meta_path.insert(0, _BrokenFinder(sources))
            silence = io.StringIO()
            with contextlib.redirect_stdout(silence), contextlib.redirect_stderr(silence):
                outcome = work()
        except BaseException as error:  # noqa: BLE001 - sent to the parent, and raised there
            outcome = f"{NO_ANSWER} {error!r}"
        os.write(writer, outcome.encode()[:4_000])
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as stream:
        outcome = stream.read()
    os.waitpid(child, 0)
    assert not outcome.startswith(NO_ANSWER), outcome
    return outcome or "hangs"


def run_tests(tests: Iterable[str], *, first: bool) -> str:
    """The tests that failed, one a line."""
    options = ["-q", "-p", "no:cacheprovider", "-p", "no:lictor", "--timeout", "20", "-rfE"]
    options += ["-W", "ignore::pytest.PytestAssertRewriteWarning", "-p", "no:xdist"]
    options += ["-c", str(ROOT / "pyproject.toml"), "--rootdir", str(ROOT), "--tb", "no"]
    options += ["--assert", "plain"]  # pytest would find the whole modules before us
    options += ["-x"] if first else ["-m", "not slow", "--maxfail", "12"]
    output = io.StringIO()
    with contextlib.redirect_stdout(output):
        code = pytest.main([*options, *(str(TESTS / test) for test in tests)])
    if code == 0:
        return "whole"
    failed = re.findall(r"^(?:FAILED|ERROR) tests/raft/(\S+)", output.getvalue(), re.MULTILINE)
    return "\n".join(failed) or f"exit code {int(code)}\n{output.getvalue()[-2_000:]}"


def run_seed(kind: str, seed: int) -> str:
    """Why the simulation of ``seed`` failed; "whole" if it did not."""
    from soak.__main__ import be_quiet, play

    be_quiet()
    failure = play(kind, seed).failure
    return failure.strip().rpartition("\n")[2] if failure else "whole"


def notice(sources: dict[str, str], who: str) -> str:
    """What ``who`` says."""
    seeds = SEEDS.fullmatch(who)
    if seeds is None:
        return in_a_fork(sources, lambda: run_tests([who], first=True))
    for seed in range(int(seeds[2]), int(seeds[3]) + 1):
        output = in_a_fork(sources, partial(run_seed, seeds[1], seed))
        if output != "whole":
            return output
    return "whole"


def check(name: str, limit: int) -> list[str]:
    """Who should notice the mutant called ``name`` and does not, of the first ``limit``."""
    mutant = next(each for each in MUTANTS if each.name == name)
    sources = broken_sources(mutant)
    return [who for who in mutant.noticed_by[:limit] if notice(sources, who) == "whole"]


def find(mutant: Mutant) -> list[str]:
    """Everybody who notices ``mutant``: tests, and the first seed of each simulation."""
    sources = broken_sources(mutant)
    found = []
    tests = in_a_fork(sources, lambda: run_tests(DIRECTED, first=False), timeout=10 * TIMEOUT)
    found += [] if tests == "whole" else tests.split("\n")
    for kind in ("cores", "nodes"):
        for seed in FIND_SEEDS:
            output = notice(sources, f"{kind} {seed}-{seed}")
            if output != "whole":
                found.append(f"{kind} {seed}: {output[:150]}")
                break
    return found


def table() -> str:
    """Which fault is noticed by whom, in Markdown."""
    lines = ["| fault | noticed by |", "|---|---|"]
    lines += [
        f"| {mutant.name} | {', '.join(map(shown, mutant.noticed_by))} |" for mutant in MUTANTS
    ]
    return "\n".join(lines) + "\n"


def shown(who: str) -> str:
    """``who``, for people."""
    if (seeds := SEEDS.fullmatch(who)) is not None:
        return f"{seeds[1][:-1]} simulation {seeds[2]} to {seeds[3]}"
    file, _, test = who.partition("::")
    if file == "core/test_interaction.py":
        return f"etcd's traces ({test.partition('[')[2].rstrip(']')})" if test else "etcd's traces"
    return f"`{file.removesuffix('.py')}`: {test.removeprefix('test_').replace('_', ' ')}"


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="soak.mutants", description=__doc__.split("\n")[0])
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--find", metavar="NAME", help="who notices those whose name has this?")
    parser.add_argument("--table", action="store_true")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    options = parser.parse_args(arguments)
    if options.table:
        print(table(), end="")
        return 0
    if options.find is not None:
        for mutant in MUTANTS:
            if options.find in mutant.name:
                print(mutant.name, *find(mutant), sep="\n    ", flush=True)
        return 0
    chosen = [each for each in MUTANTS if each.quick or not options.quick]
    began, missed = time.monotonic(), 0
    if not options.quick:
        everybody = sorted({who for each in chosen for who in each.noticed_by})
        nervous = [who for who in everybody if notice({}, who) != "whole"]
        assert not nervous, f"these notice something where nothing is broken: {nervous}"
    with ProcessPoolExecutor(options.jobs, mp_context=get_context("fork")) as pool:
        checked = pool.map(
            check, [each.name for each in chosen], repeat(1 if options.quick else len(MUTANTS))
        )
        for mutant, silent in zip(chosen, checked, strict=True):
            if silent or not mutant.noticed_by:
                missed += 1
                print(f"NOT NOTICED: {mutant.name}, not by {silent or 'anybody'}", flush=True)
    print(f"{len(chosen)} faults, {missed} not noticed, {time.monotonic() - began:.1f} s")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

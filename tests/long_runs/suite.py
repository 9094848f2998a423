"""The parts that pytest runs: ``python -m long_runs.suite KIND [PYTEST ARGUMENT...]``.

fixed    the tests that the arguments select
tables   all cases of the tests of which CI runs a sample
random   some random tests of one file; the variable SEED picks them and their inputs
"""

import os
import re
import sys
from pathlib import Path
from random import Random

import pytest

from long_runs import selection

CASES_PER_ROUND = 12


class UnmetNeeds:
    """A plugin that notes each test that was skipped for a missing program or privilege."""

    def __init__(self):
        self.names = []

    def pytest_runtest_logreport(self, report):
        if report.skipped:
            self.names += re.findall(r"Skipped: needs (\w+):", str(report.longrepr))


class Round:
    """A plugin that keeps a round short, although a test may have hundreds of seeds."""

    def __init__(self, rng):
        self._rng = rng

    def pytest_collection_modifyitems(self, items):
        kept = self._rng.sample(items, min(len(items), CASES_PER_ROUND))
        items[:] = [item for item in items if item in kept]

    def pytest_runtest_logreport(self, report):
        if report.failed:  # at once, since the soak may end before pytest's summary
            print(f"\nFAILED {report.nodeid}")


def main(kind, *arguments):
    unmet = UnmetNeeds()
    words, plugins = ["-q", "-rfEs", "-p", "no:cacheprovider", *arguments], [unmet]
    if kind == "tables":
        os.environ["LICTOR_ALL_CASES"] = "1"
        words += selection.table_tests(Path("tests"))
    elif kind == "random":
        os.environ["LICTOR_SOAK"] = "1"
        seed = int(os.environ.get("SEED") or 0)
        tests = selection.random_tests(Path("tests"), rng := Random(seed))
        words += ["-x", "-vv", f"--hypothesis-seed={seed}", *tests]
        plugins = [Round(rng)]  # one skipped file must not end the rounds of all others
    elif kind != "fixed":
        sys.exit(__doc__)
    if pytest.main(words, plugins) != pytest.ExitCode.OK:
        sys.exit(1)
    if unmet.names:
        from support.soak import cannot_run  # not earlier: it reads the variables set above

        needs = ", ".join(sorted(set(unmet.names)))
        cannot_run(f"{len(unmet.names)} of its tests need {needs}; no other test failed")


if __name__ == "__main__":
    main(*sys.argv[1:])

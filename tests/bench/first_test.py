"""The CPU time of a new project's first test with ``lictor_agent``, beside ``--assert=plain``.

``PYTHONPATH=tests python -m bench.first_test`` installs the wheel with its bytecode, as pip does.
Nothing is cached afterwards, so each run is a first one.
"""

import argparse
import sys
import tempfile
from pathlib import Path
from statistics import median

from support import wheels
from support.source_archive import without_links

from bench import results

from .python_client import cpu_of_command

TARGET = 1.2
TEST = """
from lictor.client import Client

def test_first(lictor_agent):
    with Client(lictor_agent.address) as client:
        assert client.kv.get("a") is None
"""


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.first_test", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    rounds = parser.parse_args(arguments).rounds
    with tempfile.TemporaryDirectory() as folder:
        environment = wheels.Environment(Path(folder, "venv"))
        environment.install("--compile", wheels.build(without_links(Path(folder, "source"))))
        environment.hide_plugins()
        (test := Path(folder, "test_first.py")).write_text(TEST)
        environment.run("-m", "pytest", "--assert=plain", test)  # compiles the other libraries
        pytest = [environment.python, "-BI", "-m", "pytest", test]
        pairs = [
            (cpu_of_command(pytest), cpu_of_command([*pytest, "--assert=plain"]))
            for _ in range(rounds)
        ]
    default, plain = map(median, zip(*pairs, strict=True))
    ratio = default / plain
    print(f"first test : --assert=plain  {default:.0f} : {plain:.0f} ms  {ratio:.2f}x the CPU time")
    results.goal("the first test's CPU time", f"<= {TARGET:g}x", is_met=ratio <= TARGET)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""The CPU time of two built-in sidecars, beside those of an earlier commit.

``PYTHONPATH=tests python -m bench.sidecar_cost``. Both pairs run throughout and take short turns,
so that a machine whose speed drifts affects them alike.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from support import releases
from support.processes import Agent
from support.sidecars import dial

from bench import pages, report
from bench.pairs import backend, running, sidecars
from bench.request_cost import CONNECTIONS, request_on_each

ROWS = (
    ("HTTP request", "http", False),
    ("request relayed as TCP", "tcp", False),
    ("new HTTP connection", "http", True),
    ("new TCP connection", "tcp", True),
)
"""The name, the declared protocol, and whether each request has a connection of its own."""


def measure(sides, turns, *, reconnects):
    """Microseconds of CPU time per request, for each of ``sides``."""
    with ExitStack() as kept:
        pools = [connect(kept, side) for side in sides]
        before = [side.cpu() for side in sides]
        for _ in range(turns):
            for side, pool in zip(sides, pools, strict=True):
                with ExitStack() as brief:
                    request_on_each(connect(brief, side) if reconnects else pool)
        spent = [side.cpu() - start for side, start in zip(sides, before, strict=True)]
    return [seconds / turns / CONNECTIONS * 1e6 for seconds in spent]


def connect(stack, side):
    return [stack.enter_context(dial(side.port)) for _ in range(CONNECTIONS)]


def start(stack, python, app, protocol):
    command = [*python, "-m", "lictor.cli.main"]
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    agent = stack.enter_context(running(Agent("bench", command, directory, ["-dev"])))
    pair = sidecars(agent, directory, app, "-workers=1", proxies=command, protocol=protocol)
    return stack.enter_context(pair)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=releases.RELEASES[-1], help="the one to compare with")
    parser.add_argument("--turns", type=int, default=2000, help=f"of {CONNECTIONS} requests")
    given = parser.parse_args()
    lines = [["µs of CPU time", "this tree", given.commit, "change"]]
    with tempfile.TemporaryDirectory() as directory, backend() as app:
        releases.export(given.commit, source := Path(directory, "source"))
        pythons = [sys.executable, "-P"], releases.python_of(source)
        for name, protocol, reconnects in ROWS:
            with ExitStack() as stack:
                sides = [start(stack, python, app, protocol) for python in pythons]
                turns = given.turns // 4 if reconnects else given.turns
                measure(sides, 20, reconnects=reconnects)
                now, earlier = measure(sides, turns, reconnects=reconnects)
            lines.append([name, f"{now:.0f}", f"{earlier:.0f}", f"{now / earlier - 1:+.1%}"])
    print(report.markdown(lines, {0}))
    pages.record("sidecar-cost", pages.table(lines))


if __name__ == "__main__":
    main()

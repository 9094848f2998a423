"""``lictor run -mesh`` with each proxy: memory, and the time until the first request.

``PYTHONPATH=tests python -m bench.run``. Memory is the anonymous memory of all processes but the
program, after a request and a few idle seconds.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from support import processes
from support.envoy import xds_arguments
from support.processes import Agent, free_port
from support.runs import Runs, server
from support.sidecars import Sidecar

from bench import pages, report
from bench.pairs import Side, await_way, running

MEMORY_LIMITS = {"built-in": 28, "Envoy": 40}
"""MB, by data plane."""
IDLE = 6.0
"""Seconds in which a proxy sends its first report."""


def measure(agent: Agent, directory: Path, plane: str) -> tuple[float, float]:
    """The MB and the seconds of one run."""
    name, way = f"run-{directory.name}", free_port()
    agent.put("/v1/config", {"Kind": "service-defaults", "Name": name, "Protocol": "http"})
    with Runs(directory, {"CONSUL_HTTP_ADDR": agent.address}) as runs:
        directory.mkdir()
        caller = Sidecar(agent, ["-service=caller", f"-upstream={name}:{way}"], directory)
        runs.callback(caller.stop)
        caller.start()
        began = time.monotonic()
        flags = ["-mesh", f"-sidecar-port={free_port()}", *(["-envoy"] if plane == "Envoy" else [])]
        run = runs.start(f"-name={name}", *flags, *server())
        await_way(way)
        seconds = time.monotonic() - began
        time.sleep(IDLE)
        child = int(re.findall(r"program started: pid=(\d+)", run.log)[0])
        return Side(0, lambda: [pid for pid in run.pids() if pid != child]).memory(), seconds


def main() -> None:
    """Run, print, and fail if a memory target was missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    lines, misses = [["proxy", "memory, MB", "target", "until the first request, s"]], []
    with (
        tempfile.TemporaryDirectory() as name,
        running(processes.lictor(Path(name, "agent"), arguments=xds_arguments())) as agent,
    ):
        for plane, limit in MEMORY_LIMITS.items():
            rounds = [
                measure(agent, Path(name, f"{plane.lower()}-{n}"), plane)
                for n in range(given.rounds)
            ]
            memory, seconds = (median(each) for each in zip(*rounds, strict=True))
            lines.append([plane, f"{memory:.1f}", f"at most {limit}", f"{seconds:.1f}"])
            misses += [plane] if memory > limit else []
    print(report.markdown(lines, {0}))
    pages.record("run", pages.table(lines))
    sys.exit(f"missed: the memory with {' and '.join(misses)}" if misses else 0)


if __name__ == "__main__":
    main()

"""``lictor run -mesh`` beside a sidecar alone: memory, and the time until the first request.

``PYTHONPATH=tests python -m bench.run``. Both sides start the same small program, and run at the
same time when their memory is read, so that they share libraries alike.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from support import processes
from support.processes import MESH, Agent, free_port
from support.runs import Runs, server
from support.sidecars import Sidecar

from bench import pages, report
from bench.pairs import Side, await_way, running

MEMORY_LIMIT = 1.3


def measure(agent: Agent, directory: Path) -> tuple[float, float, float, float]:
    """MB with ``lictor run`` and with a sidecar alone, then the seconds of each."""
    own, other = f"run-{directory.name}", f"alone-{directory.name}"
    ways = {own: free_port(), other: free_port()}
    with Runs(directory, {"CONSUL_HTTP_ADDR": agent.address}) as runs:
        directory.mkdir()
        upstreams = [f"-upstream={name}:{port}" for name, port in ways.items()]
        caller = Sidecar(agent, ["-service=caller", *upstreams], directory)
        runs.callback(caller.stop)
        caller.start()

        began = time.monotonic()
        run = runs.start(f"-name={own}", "-mesh", f"-sidecar-port={free_port()}", *server())
        await_way(ways[own])
        own_time = time.monotonic() - began

        began, port = time.monotonic(), free_port()
        program = subprocess.Popen(server(port=port)[2:], cwd=directory)
        runs.callback(runs.enter_context(program).kill)
        connect = {"SidecarService": {"Port": free_port()}}
        agent.put("/v1/agent/service/register", {"Name": other, "Port": port, "Connect": connect})
        sidecar = Sidecar(agent, [f"-sidecar-for={other}"], directory).launch()
        runs.callback(sidecar.stop)
        await_way(ways[other])
        other_time = time.monotonic() - began

        child = int(re.findall(r"program started: pid=(\d+)", run.log)[0])
        ours = Side(0, lambda: [pid for pid in run.pids() if pid != child])
        alone = Side(0, lambda: [sidecar.process.pid, *sidecar.workers()])
        return ours.memory(), alone.memory(), own_time, other_time


def main() -> None:
    """Run, print, and fail if the memory target was missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    given = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as name,
        running(processes.lictor(Path(name, "agent"), arguments=[MESH])) as agent,
    ):
        rounds = [measure(agent, Path(name, str(number))) for number in range(given.rounds)]
    own, other, *times = (median(each) for each in zip(*rounds, strict=True))
    lines = [["", "`lictor run -mesh`", "sidecar alone", "ratio", "target"]]
    for what, ours, theirs, target in (
        ("memory, MB", own, other, f"at most {MEMORY_LIMIT}x"),
        ("until the first request, s", *times, ""),
    ):
        lines.append([what, f"{ours:.1f}", f"{theirs:.1f}", f"{ours / theirs:.2f}x", target])
    print(report.markdown(lines, {0}))
    pages.record("run", pages.table(lines))
    sys.exit("missed: memory" if own > MEMORY_LIMIT * other else 0)


if __name__ == "__main__":
    main()

"""How soon does a test have a cluster: ``lictor.testing.cluster(3)`` beside three Consul servers?

``PYTHONPATH=tests python -m bench.cluster_start`` times each in turns, until a write succeeds.
The first cluster of a process also pays for the imports. Its target is against Consul's default
timing; that of later clusters is against Consul's fastest. All four ratios are shown.
"""

from __future__ import annotations

import argparse
import http.client
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from statistics import median

from support import processes
from support.polling import attempts
from support.process_cluster import RETRY_JOIN, ProcessCluster

from bench import results

TARGET = 3.0
"""How many times as fast as Consul's servers a test cluster must start."""

FIRST, LATER = "the first, with imports", "each later one"
MULTIPLIERS = {FIRST: 5, LATER: 1}
"""The ``raft_multiplier`` of the Consul servers that each is held against; 5 is the default."""

PROGRAM = """
import time, urllib.request

for _ in range(2):
    began = time.perf_counter()
    import lictor.testing

    with lictor.testing.cluster(3) as c:
        put = urllib.request.Request(f"{c.servers[0].http_url}/v1/kv/a", b"1", method="PUT")
        with urllib.request.urlopen(put) as response:
            assert response.read() == b"true"
        print(time.perf_counter() - began)
"""


def start_ours() -> tuple[float, float]:
    """Seconds for the first cluster of a process, and for the next."""
    command = [sys.executable, "-P", "-c", PROGRAM]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=120)
    first, later = map(float, done.stdout.split())
    return first, later


def start_consul(binary: str, multiplier: int) -> float:
    """Seconds from the launch of three servers to an acknowledged write."""
    timing = [RETRY_JOIN, f"-hcl=performance {{ raft_multiplier = {multiplier} }}"]
    with (
        tempfile.TemporaryDirectory() as directory,
        ProcessCluster(Path(directory), 3, command=[binary], timing=timing) as cluster,
    ):
        began = time.perf_counter()
        cluster.launch()
        for _ in attempts("a write", seconds=60.0):
            with suppress(OSError, http.client.HTTPException):
                # a write that arrives before the election would be held, and retried late
                has_leader = cluster.agent.request("GET", "/v1/status/leader").json()
                if has_leader and cluster.agent.request("PUT", "/v1/kv/a", b"1").status == 200:
                    break
        return time.perf_counter() - began


def shown(name: str, times: list[float]) -> str:
    return f"{name:44} {median(times):6.2f} s ({min(times):.2f} to {max(times):.2f})"


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.cluster_start", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args(arguments)
    binary = processes.consul_binary()
    ours: dict[str, list[float]] = {FIRST: [], LATER: []}
    theirs: dict[int, list[float]] = {each: [] for each in MULTIPLIERS.values() if binary}
    for _ in range(options.rounds):
        for times, seconds in zip(ours.values(), start_ours(), strict=True):
            times.append(seconds)
        for multiplier, times in theirs.items():
            times.append(start_consul(binary, multiplier))
    missed = False
    for name, times in ours.items():
        line = shown(f"test cluster of 3, {name}", times)
        for multiplier, peer in theirs.items():
            ratio = median(peer) / median(times)
            is_short = multiplier == MULTIPLIERS[name] and ratio < TARGET
            missed |= is_short
            line += f"  {ratio:.1f}x multiplier {multiplier}"
            line += f" (short of {TARGET:g}x)" if is_short else ""
        print(line)
    for multiplier, peer in theirs.items():
        print(shown(f"3 Consul servers, raft_multiplier {multiplier}", peer))
    if not theirs:
        print("Consul is not installed: nothing was compared")
    else:
        results.goal("a test cluster's start", f">= {TARGET:g}x", is_met=not missed)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

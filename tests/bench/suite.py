"""Every benchmark of ``make bench``, one after the other; fails at the end if any missed a target.

``--quick`` runs each at a small size. Other arguments go to ``python -m bench``.
"""

from __future__ import annotations

import subprocess
import sys
from typing import NamedTuple

from bench import report


class Benchmark(NamedTuple):
    """A module, and its arguments for a full and for a quick run."""

    module: str
    quick: str
    full: str = ""


BENCHMARKS = (
    Benchmark("bench.production", "--short"),
    Benchmark("bench.fleet_load", "--quick"),
    Benchmark("bench", "--quick"),
    Benchmark("bench.dns", "--rounds 1 --seconds 1"),
    Benchmark("bench.clusters", "--quick"),
    Benchmark("bench.history", "--quick"),
    Benchmark("bench.failover", "--tries 1 --without-consul"),
    Benchmark("bench.python_client", "--rounds 1 --count 200"),
    Benchmark("bench.first_test", "--rounds 3"),
    Benchmark("bench.kubernetes_sync", "--services 50 --changes 5 --idle 3"),
    Benchmark("bench.migration", "--instances 200 --keys 2000 --changes 2 --idle 3"),
    Benchmark("bench.cluster_start", "--rounds 1"),
    Benchmark("bench.gossip", "--members 50 --failures 3 --duration 120", "--duration 120"),
    Benchmark("bench.virtual_fleet", "--agents 10 --ended 2 --hold 10"),
    Benchmark("bench.fleet", "--agents 10 --ended 2 --idle 5"),
    Benchmark("bench.detection", "--agents 6 --ended 2 --rounds 1 --settle 2"),
    Benchmark("bench.watchers", "--client --others 0 --watchers 500", "--client --others 0"),
    Benchmark("bench.bigstate", "--keys 20000"),
    Benchmark("bench.tree_delete", "--keys 20000 --after 2 --without-consul"),
    Benchmark("bench.catchup", "--entries 20000 --rounds 1"),
    Benchmark("bench.intentions", "--rounds 1"),
    Benchmark("bench.xds", "--services 200 --streams 40 --rounds 20"),
    Benchmark("bench.request_cost", "--seconds 5 --only splitter"),
    Benchmark("bench.worst_inputs", "--servers 1 --only ^URL"),
    Benchmark("bench.large_state", "--keys 30000 --records 3000 --only txn"),
    Benchmark("bench.worst_wire", "--only dns:"),
    Benchmark("bench.ui", "--tries 1 --without-consul"),
)


def commands(arguments: list[str]) -> list[list[str]]:
    """What follows ``python -m``, for each benchmark that ``arguments`` ask for."""
    if {"-h", "--help"} & set(arguments):
        return [["bench", *arguments]]
    quick = "--quick" in arguments
    own = {each.module: (each.quick if quick else each.full).split() for each in BENCHMARKS}
    return [[module, *words] for module, words in (own | {"bench": arguments}).items()]


def main(arguments: list[str]) -> int:
    failed = []
    for command in commands(arguments):
        print(f"\n== python -m {' '.join(command)}\n{report.machine()}", flush=True)
        if subprocess.run([sys.executable, "-m", *command], check=False).returncode:
            failed.append(command[0])
    if failed:
        print(f"\nmissed a target or could not run: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

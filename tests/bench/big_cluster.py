"""A million keys on three servers: a rolling restart, and then their recursive delete.

    python -m bench.big_cluster [--keys 1000000]

Meanwhile a client agent is asked for another key every 10 ms. It fails on an unplanned election
or a failed read, and marks a read that waits too long.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from support import processes
from support.background_clients import BackgroundClients
from support.polling import wait_for
from support.process_cluster import FAST, ProcessCluster
from support.processes import Agent

from bench import results
from bench.bigstate import fill
from bench.fleet_load.sides import DEFAULT_TIMING
from bench.stalls import MAX_WAIT
from bench.tree_delete import AFTER, status_of


class Reader(BackgroundClients):
    def __init__(self, agent: Agent) -> None:
        super().__init__()
        self.longest = 0.0
        self.add_threads([partial(self._read, agent)])

    def _read(self, agent: Agent) -> None:
        while not self.is_over:
            began = time.monotonic()
            agent.get("/v1/kv/other")
            self.longest = max(self.longest, time.monotonic() - began)
            time.sleep(0.01)


def raft_of(server: Agent) -> dict[str, str]:
    return server.get("/v1/agent/self")["Stats"]["raft"]


def restart(cluster: ProcessCluster, server: Agent) -> None:
    server.stop()
    server.restart(seconds=300.0)
    committed = int(raft_of(cluster.leader())["commit_index"])
    wait_for("its log", lambda: int(raft_of(server)["applied_index"]) >= committed, seconds=300)
    cluster.wait_for_voters()


def delete(cluster: ProcessCluster, after: float) -> None:
    assert status_of(cluster.leader(), "DELETE", "/v1/kv/big/?recurse") == 200
    assert status_of(cluster.leader(), "GET", "/v1/kv/big/?keys") == 404
    time.sleep(after)


def has_planned_elections(
    cluster: ProcessCluster, name: str, step: Callable[[], None], planned: int = 0
) -> bool:
    term, began = int(raft_of(cluster.leader())["term"]), time.monotonic()
    with Reader(cluster.clients[0]) as reader:
        step()
    elections = int(raft_of(cluster.leader())["term"]) - term
    print(
        f"{name}: {time.monotonic() - began:.1f} s, {elections} elections of {planned} planned, "
        f"longest read {reader.longest * 1e3:.0f} ms",
        flush=True,
    )
    results.goal(f"a read during {name}", f"< {MAX_WAIT} s", is_met=reader.longest < MAX_WAIT)
    return elections == planned


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.big_cluster", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--after", type=float, default=AFTER, help="seconds after the delete")
    options = parser.parse_args(arguments)
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory(dir=scratch) as directory,
        ProcessCluster(Path(directory), 3, clients=1, timing=(*FAST, DEFAULT_TIMING)) as cluster,
    ):
        leader = cluster.start().leader()
        leader.put("/v1/kv/other", "value")
        asyncio.run(fill(leader.ports.http, options.keys))
        steps = [
            *(
                (f"the restart of follower {number}", partial(restart, cluster, server), 0)
                for number, server in enumerate(cluster.followers(), 1)
            ),
            ("the restart of the leader", partial(restart, cluster, cluster.leader()), 1),
            ("the delete", partial(delete, cluster, options.after), 0),
        ]
        outcomes = [has_planned_elections(cluster, *step) for step in steps]
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

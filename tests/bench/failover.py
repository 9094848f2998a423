"""How long a cluster takes no writes when it loses its leader: killed, stopped, or leaving.

    PYTHONPATH=tests python -m bench.failover     # ours and a real Consul, default timing
    PYTHONPATH=tests python -m bench.failover --without-consul --tries 20

Clients write through the two servers that stay, one request after the other. After ``kill -9`` the
time is that until the first acknowledgement of a write that began after it; for a leader that goes
in good order it is the longest pause between two acknowledgements.
"""

from __future__ import annotations

import argparse
import http.client
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median

import msgspec
from support import processes
from support.background_clients import BackgroundClients
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import Agent, ProcessFailed

from bench import results

SERVERS = 3
CLIENTS_PER_SERVER = 4
DEFAULT_TIMING = ("-hcl=performance { raft_multiplier = 5 }", '-hcl=retry_interval = "1s"')
"""The multiplier that both have where nothing is configured; the other benchmarks use 1."""
WATCHED = 3.0
"""Seconds after an event for which acknowledgements are watched at least."""
LIMIT = 60.0
CALM = 3.0
"""Seconds between a cluster's recovery and the next event."""


class Event(msgspec.Struct, frozen=True):
    """A row: what happens to the leader."""

    name: str
    bar: float
    """The median of ours is at most this, in seconds."""


KILLED = Event("kill -9 of the leader", 1.0)
STOPPED = Event("the leader is told to stop (SIGTERM)", 0.1)
LEAVING = Event("the leader leaves (/v1/agent/leave)", 0.1)


def start_whole(cluster: ProcessCluster) -> None:
    """Launch the servers that do not run; wait until all vote, are alive and take a write."""
    cluster.launch()
    wait_for(
        "a whole cluster", lambda: all(map(is_ready, cluster.servers)), seconds=LIMIT, interval=0.1
    )
    time.sleep(CALM)


def is_ready(server: Agent) -> bool:
    try:
        if not put(server, "bench/ready", timeout=5.0):
            return False
        raft = server.request("GET", "/v1/operator/raft/configuration", timeout=5.0)
        members = server.request("GET", "/v1/agent/members", timeout=5.0)
        peers = server.request("GET", "/v1/status/peers", timeout=5.0)
    except FAILURES:
        return False
    alive = [each for each in members.json() if each["Status"] == 1]
    voters = (
        [each for each in raft.json()["Servers"] if each["Voter"]]
        if raft.status == 200
        else peers.json()
    )
    return len(alive) == len(voters) == SERVERS


FAILURES = (OSError, http.client.HTTPException)


def put(server: Agent, key: str, *, timeout: float) -> bool:
    """Whether a write was acknowledged."""
    answer = server.request("PUT", f"/v1/kv/{key}", "x" * 64, timeout=timeout)
    return answer.status == 200


class Writers(BackgroundClients):
    """Clients that write all the time; when each acknowledged write began and ended."""

    def __init__(self, servers: Sequence[Agent]) -> None:
        super().__init__()
        self.acknowledged: list[tuple[float, float]] = []
        self.add_threads(
            partial(self._write, server, f"bench/{server.name}.{number}")
            for server in servers
            for number in range(CLIENTS_PER_SERVER)
        )

    def _write(self, server: Agent, key: str) -> None:
        while not self.is_over:
            began = time.monotonic()
            try:
                done = put(server, key, timeout=20.0)
            except FAILURES:
                done = False
            if done:
                self.acknowledged.append((began, time.monotonic()))
            else:
                time.sleep(0.005)

    def first_after(self, moment: float) -> float | None:
        """When the first write that began after ``moment`` was acknowledged."""
        ends = [end for began, end in list(self.acknowledged) if began > moment]
        return min(ends, default=None)

    def longest_pause(self, since: float) -> float:
        """The longest time without any acknowledgement from ``since`` on."""
        ends = sorted(end for _, end in list(self.acknowledged))
        earlier = [end for end in ends if end <= since]
        moments = [earlier[-1] if earlier else since, *(end for end in ends if end > since)]
        return max(after - before for before, after in pairwise(moments))


def lose_leader(cluster: ProcessCluster, lose: Callable[[Agent], None], *, killed: bool) -> float:
    """One event; the seconds that it cost."""
    leader = cluster.leader()
    stay = [each for each in cluster.servers if each is not leader]
    with Writers(stay) as writers:
        time.sleep(0.5)
        moment = time.monotonic()
        lose(leader)
        wait_for(
            "acknowledged writes",
            lambda: writers.first_after(moment) and time.monotonic() > moment + WATCHED,
            seconds=LIMIT,
        )
        first = writers.first_after(moment)
        assert first is not None
        cost = first - moment if killed else writers.longest_pause(moment)
    leader.kill()
    start_whole(cluster)
    return cost


def leave(agent: Agent) -> None:
    agent.request("PUT", "/v1/agent/leave", timeout=30.0)


def stop(agent: Agent) -> None:
    assert agent.process is not None
    agent.process.terminate()


HOW: dict[Event, Callable[[Agent], None]] = {KILLED: Agent.kill, STOPPED: stop, LEAVING: leave}


def measure(cluster: ProcessCluster, event: Event, tries: int) -> list[float]:
    """What each try cost, in seconds."""
    costs = []
    for _ in range(tries):
        costs.append(lose_leader(cluster, HOW[event], killed=event is KILLED))
        print(f"  {event.name}: {costs[-1]:.3f} s", file=sys.stderr, flush=True)
    return costs


def median_and_range(costs: list[float]) -> str:
    """Median and range."""
    return f"{median(costs):.3f} s ({min(costs):.3f} to {max(costs):.3f})" if costs else "-"


def table(costs: dict[str, dict[Event, list[float]]]) -> str:
    """One line per event, in Markdown."""
    lines = ["| no writes while | lictor | consul | bar | verdict |", "|---|---|---|---|---|"]
    for event in HOW:
        ours = costs.get("lictor", {}).get(event, [])
        theirs = costs.get("consul", {}).get(event, [])
        verdict = "-" if not ours else "ok" if median(ours) <= event.bar else "short"
        figures = f"{median_and_range(ours)} | {median_and_range(theirs)}"
        lines.append(f"| {event.name} | {figures} | {event.bar:g} s | {verdict} |")
    return "\n".join(lines)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.failover", description=__doc__.split("\n")[0])
    parser.add_argument("--tries", type=int, default=10)
    parser.add_argument("--consul-tries", type=int, default=3)
    parser.add_argument("--without-consul", action="store_true")
    parser.add_argument("--only", default="", help="events whose name contains this")
    options = parser.parse_args(arguments)
    sides = {"lictor": (processes.lictor_command(), options.tries)}
    binary = processes.consul_binary()
    if binary is not None and not options.without_consul:
        sides["consul"] = ([binary], options.consul_tries)
    costs: dict[str, dict[Event, list[float]]] = {}
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    for side, (command, tries) in sides.items():
        print(side, file=sys.stderr)
        with tempfile.TemporaryDirectory(dir=scratch) as directory:
            cluster = ProcessCluster(
                Path(directory), SERVERS, command=command, timing=DEFAULT_TIMING
            )
            try:
                start_whole(cluster)
                costs[side] = {
                    event: measure(cluster, event, tries)
                    for event in HOW
                    if options.only in event.name
                }
            except (ProcessFailed, TimeoutError) as error:
                print(f"bench: {side}: {error}", file=sys.stderr)
                print(cluster.logs(), file=sys.stderr)
                return 1
            finally:
                cluster.kill()
    print(table(costs))
    print(
        f"\n{os.cpu_count()} CPUs; medians, and from the least to the most, of {options.tries} "
        f"tries ({options.consul_tries} of Consul's); {SERVERS} durable servers on loopback, "
        "default timing; "
        f"{CLIENTS_PER_SERVER * (SERVERS - 1)} clients at the servers that stay."
    )
    for event, ours in costs["lictor"].items():
        results.goal(event.name, f"<= {event.bar:g} s", is_met=median(ours) <= event.bar)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

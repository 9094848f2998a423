"""The CPU time of one recursive delete, in ours with the history on and in a real Consul.

    python -m bench.tree_delete [--keys 500000] [--after 100] [--rounds 5] [--without-consul]

What a server does in the seconds after its response counts too, such as collecting garbage and
reaping tombstones. What it uses while idle is subtracted.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections import defaultdict
from http.client import HTTPConnection
from statistics import median

from support.processes import Agent, ProcessFailed

from bench import pages, results
from bench.bigstate import HEAD, Line, fill, new_agents
from bench.report import aligned
from lictor.registry.server.leader import tombstones

MAX_RATIO = 2.0
"""The target, in multiples of Consul's CPU time."""

AFTER = tombstones.MIN_AGE + tombstones.INTERVAL + 10
"""Seconds by which ours has reaped the tombstones."""


def status_of(agent: Agent, method: str, path: str) -> int:
    connection = HTTPConnection("127.0.0.1", agent.ports.http, timeout=300)
    try:
        connection.request(method, path)
        return connection.getresponse().status
    finally:
        connection.close()


def measure(agents: list[tuple[str, Agent]], keys: int, after: float) -> list[Line]:
    """The agents work one after another, and wait together."""
    for _, agent in agents:
        agent.start()
        asyncio.run(fill(agent.ports.http, keys))
    time.sleep(after / 3)  # for what the writes have deferred
    starts, answered, total = [], defaultdict(list), defaultdict(list)
    for side, agent in agents:
        began, before = time.monotonic(), agent.cpu_time()
        status = status_of(agent, "DELETE", "/v1/kv/big/?recurse")
        answered[side].append(agent.cpu_time() - before)
        starts.append((began, before, answered[side][-1]))
        if status != 200 or status_of(agent, "GET", "/v1/kv/big/?keys") != 404:
            raise ProcessFailed(f"{side} has not deleted the keys")
    time.sleep(after)
    ended, ends = time.monotonic(), [agent.cpu_time() for _, agent in agents]
    time.sleep(after / 2)
    for (side, agent), (began, before, least), end in zip(agents, starts, ends, strict=True):
        idle = (agent.cpu_time() - end) / (after / 2) * (ended - began)
        total[side].append(max(least, end - before - idle))
    limit = round(MAX_RATIO * median(total["consul"]), 2) if "consul" in total else None
    return [
        Line.of(f"recursive delete of {keys:,} keys, CPU time", "s", total, limit),
        Line.of("of that, before the response", "s", answered, None),
    ]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.tree_delete", description=__doc__)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--after", type=float, default=AFTER, help="seconds that count too")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--without-consul", action="store_true")
    options = parser.parse_args(arguments)
    try:
        with new_agents(options.rounds, with_consul=not options.without_consul) as agents:
            lines = measure(agents, options.keys, options.after)
    except ProcessFailed as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    rows = [HEAD, *(line.cells() for line in lines)]
    print(aligned(rows, words={0, 4, 5}))
    pages.record("tree-delete", pages.table(rows))
    results.submit(line.result() for line in lines)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

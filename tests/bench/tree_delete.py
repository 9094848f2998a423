"""The CPU time of one recursive delete, in ours with the history on and in a real Consul.

    python -m bench.tree_delete [--keys 500000] [--after 100] [--without-consul]

What a server does in the seconds after its response counts too, such as collecting garbage and
reaping tombstones. What it uses while idle is subtracted.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from http.client import HTTPConnection
from pathlib import Path

from support import processes
from support.processes import Agent, ProcessFailed

from bench import pages, results
from bench.bigstate import HEAD, Line, fill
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


def cpu_during(agents: dict[str, Agent], seconds: float) -> dict[str, float]:
    """The CPU time of each agent in the next ``seconds``."""
    before = {side: agent.cpu_time() for side, agent in agents.items()}
    time.sleep(seconds)
    return {side: agent.cpu_time() - before[side] for side, agent in agents.items()}


def measure(agents: dict[str, Agent], keys: int, after: float) -> list[Line]:
    for agent in agents.values():
        agent.start()
        asyncio.run(fill(agent.ports.http, keys))
    time.sleep(after / 10)  # for what the writes have deferred
    before, answered = {}, {}
    for side, agent in agents.items():
        before[side] = agent.cpu_time()
        status = status_of(agent, "DELETE", "/v1/kv/big/?recurse")
        answered[side] = agent.cpu_time() - before[side]
        if status != 200 or status_of(agent, "GET", "/v1/kv/big/?keys") != 404:
            raise ProcessFailed(f"{side} has not deleted the keys")
    time.sleep(after)
    spent = {side: agent.cpu_time() - before[side] for side, agent in agents.items()}
    idle = cpu_during(agents, after / 2)
    total = {side: max(answered[side], spent[side] - 2 * idle[side]) for side in agents}
    limit = round(MAX_RATIO * total["consul"], 2) if "consul" in total else None
    return [
        Line(f"recursive delete of {keys:,} keys, CPU time", "s", total, limit),
        Line("of that, before the response", "s", answered),
    ]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.tree_delete", description=__doc__)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--after", type=float, default=AFTER, help="seconds that count too")
    parser.add_argument("--without-consul", action="store_true")
    options = parser.parse_args(arguments)
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        agents = {"lictor": processes.lictor(Path(directory) / "lictor", name="bench")}
        if not options.without_consul and processes.consul_binary() is not None:
            agents["consul"] = processes.consul(Path(directory) / "consul", name="bench")
        try:
            lines = measure(agents, options.keys, options.after)
        except ProcessFailed as error:
            print(f"bench: {error}", file=sys.stderr)
            return 1
        finally:
            for agent in agents.values():
                agent.kill()
    rows = [HEAD, *(line.cells() for line in lines)]
    print(aligned(rows, words={0, 4, 5}))
    pages.record("tree-delete", pages.table(rows))
    results.submit(line.result() for line in lines)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""A server's CPU time for one write, while thousands of blocking queries list empty prefixes.

``python -m bench.empty_prefixes`` fails if a write in a distant folder wakes one of them, or if a
write beside them does not wake all.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

from support import processes
from support.polling import wait_for
from support.processes import Agent

from bench.watchers import connections_allowed, counted, watch

ROUNDS = 3
EVALUATIONS = "lictor_registry_evaluations_total"


def distant_write(agent: Agent, writes: int) -> float:
    """The median CPU time of a write outside the watched folder, in seconds."""
    rounds = []
    with closing(HTTPConnection(agent.address, timeout=60)) as connection:
        for _ in range(ROUNDS):
            before = agent.cpu_time()
            for number in range(writes):
                connection.request("PUT", "/v1/kv/other/application/key", b"%d" % number)
                assert connection.getresponse().read().strip() == b"true"
            rounds.append((agent.cpu_time() - before) / writes)
    return median(rounds)


async def measure(agent: Agent, count: int, writes: int) -> None:
    agent.put("/v1/kv/config/shop/x", "1")
    print(f"a write without watchers: {distant_write(agent, writes) * 1e6:.0f} µs")
    index = agent.request("GET", "/v1/kv/?keys").headers["x-consul-index"]
    paths = [f"/v1/kv/config/app-{n}/?recurse&index={index}&wait=590s" for n in range(count)]
    answered, evaluated = asyncio.Semaphore(0), counted(agent, EVALUATIONS)
    watchers = await watch(agent.ports.http, paths, answered)
    await asyncio.to_thread(
        wait_for, "the watchers", lambda: counted(agent, EVALUATIONS) >= evaluated + count
    )
    distant = await asyncio.to_thread(distant_write, agent, writes)
    print(f"a distant write, {count:,} watchers: {distant * 1e6:.0f} µs", flush=True)
    assert not any(each.answered_at for each in watchers), "a distant write woke a watcher"
    before = agent.cpu_time()
    await asyncio.to_thread(agent.put, "/v1/kv/config/shop/x", "2")
    for _ in watchers:
        await asyncio.wait_for(answered.acquire(), 30.0)
    print(f"a write beside them, with all responses: {(agent.cpu_time() - before) * 1e3:.0f} ms")
    for each in watchers:
        each.transport.abort()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--watchers", type=int, default=5_000)
    parser.add_argument("--writes", type=int, default=2_000, help="in each round")
    given = parser.parse_args()
    if given.watchers > (capacity := connections_allowed()):
        sys.exit(f"bench.empty_prefixes: the limit of open files allows {capacity:,} (ulimit -Hn)")
    with tempfile.TemporaryDirectory() as directory:
        options = ("-hcl", "limits { http_max_conns_per_client = 100000 }", processes.METRICS)
        agent = processes.lictor(Path(directory), arguments=options)
        agent.start()
        try:
            asyncio.run(measure(agent, given.watchers, given.writes))
        finally:
            agent.kill()


if __name__ == "__main__":
    main()

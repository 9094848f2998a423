"""Thousands of checks on one agent: whether its loop stays quick while they run.

``PYTHONPATH=tests python -m bench.checks`` starts an agent in this process, with 5,000 HTTP and TCP
checks every ten seconds against servers in another process, and measures how late the loop is.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import structlog
import uvloop

from lictor.daemon.assemble import start_agent
from lictor.registry.model.definitions import CheckDefinition
from lictor.runtime.system import system_runtime
from lictor.testing import dev_config

LATE = 0.05
"""Seconds that the loop may be late, at the 99th percentile."""

STEP = 0.005
"""Seconds between two looks at the loop."""

SECOND = 1_000_000_000

TARGET = """
import asyncio
class Web(asyncio.Protocol):
    def connection_made(self, transport): self.transport = transport
    def data_received(self, data):
        self.transport.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: 5\\r\\n\\r\\nhello")
async def main():
    loop = asyncio.get_running_loop()
    servers = []
    for kind in (Web, asyncio.Protocol):
        servers.append(await loop.create_server(kind, "127.0.0.1", 0, backlog=4096))
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    await loop.create_future()
asyncio.run(main())
"""


class Outcome(msgspec.Struct):
    """What one run has shown. Durations are in seconds."""

    checks: int
    interval: float
    passing: int
    median: float
    slow: float
    """The 99th percentile of how late the loop was."""
    worst: float
    worked: float
    """The 99th percentile of how long the loop itself worked between two looks."""
    cpu: float
    """Of a core."""


async def event_loop_lag(seconds: float) -> tuple[list[float], list[float]]:
    """How late the loop was, and how long it worked before each look; both ascending.

    On a machine that is busy with other things the loop is late although it does little: what it
    worked itself is how late it would have been on an idle one, at most.
    """
    loop = asyncio.get_running_loop()
    end = loop.time() + seconds
    late, worked = [], []
    while loop.time() < end:
        due, before = loop.time() + STEP, time.thread_time()
        await asyncio.sleep(STEP)
        late.append(loop.time() - due)
        worked.append(time.thread_time() - before)
    return sorted(late), sorted(worked)


async def measure(count: int, interval: float, seconds: float, web: int, tcp: int) -> Outcome:
    """Run ``count`` checks and watch the loop."""
    agent = await start_agent(dev_config({"log_level": "ERROR"}), system_runtime())
    try:
        every = int(interval * SECOND)
        definitions = [
            msgspec.convert(
                {
                    "CheckID": f"c{number}",
                    "Name": f"c{number}",
                    "Interval": every,
                    "Timeout": 5 * SECOND,
                }
                | (
                    {"HTTP": f"http://127.0.0.1:{web}/{number}"}
                    if number % 2
                    else {"TCP": f"127.0.0.1:{tcp}"}
                ),
                CheckDefinition,
            )
            for number in range(count)
        ]
        for at in range(0, count, 500):
            await asyncio.gather(
                *(agent.host.register_check(each) for each in definitions[at : at + 500])
            )
        await asyncio.sleep(1.5 * interval)
        cpu = time.process_time()
        late, worked = await event_loop_lag(seconds)
        cpu = (time.process_time() - cpu) / seconds
        passing = sum(each.status == "passing" for each in agent.host.checks().values())
    finally:
        await agent.close()
    at = len(late) * 99 // 100
    return Outcome(
        count, interval, passing, late[len(late) // 2], late[at], late[-1], worked[at], cpu
    )


def main() -> None:
    """Run, print, and fail where the loop was too late or a check does not pass."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checks", type=int, default=5_000)
    parser.add_argument("--interval", type=float, default=10.0)
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--profile", type=Path, help="write a profile there")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    target = subprocess.Popen(
        [sys.executable, "-c", TARGET], stdout=subprocess.PIPE, text=True, env=dict(os.environ)
    )
    try:
        assert target.stdout is not None
        web, tcp = map(int, target.stdout.readline().split())
        run = measure(given.checks, given.interval, given.seconds, web, tcp)
        if given.profile is not None:
            import cProfile

            profile = cProfile.Profile()
            outcome = profile.runcall(asyncio.run, run)
            profile.dump_stats(given.profile)
        else:
            outcome = uvloop.run(run)
    finally:
        target.kill()
        target.wait()
    print(
        f"{outcome.checks} checks every {outcome.interval:g} s: {outcome.passing} pass, the loop "
        f"is late by {outcome.median * 1000:.1f} ms, p99 {outcome.slow * 1000:.1f} ms, worst "
        f"{outcome.worst * 1000:.0f} ms, its own "
        f"work p99 {outcome.worked * 1000:.1f} ms; {outcome.cpu:.0%} of a core"
    )
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(outcome))
    sys.exit(0 if outcome.slow < LATE and outcome.passing == outcome.checks else 1)


if __name__ == "__main__":
    main()

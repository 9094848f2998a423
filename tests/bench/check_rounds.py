"""What 2,000 HTTP checks cost an agent, beside Consul.

``PYTHONPATH=tests python -m bench.check_rounds``. For the CPU time of a round, the target counts
the requests, so a check that an agent skips saves it nothing. For the slowest call, the agent is
stopped for 75 ms of every 100, as a quota of a quarter of a core does.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
from support import processes
from support.polling import wait_for
from support.processes import Agent

CHECKS_PER_SERVICE = 100

TARGET = """
import asyncio, sys, uvloop
count = 0
class Web(asyncio.Protocol):
    def connection_made(self, transport): self.transport = transport
    def data_received(self, data):
        global count
        count += 1
        self.transport.write(
            b"HTTP/1.1 200 OK\\r\\nServer: web\\r\\nDate: Sat, 09 Jan 2027 10:00:00 GMT\\r\\n"
            b"Content-Type: application/json\\r\\nContent-Length: 15\\r\\n"
            b"Connection: close\\r\\n\\r\\n"
            b'{"status":"UP"}'
        )
        self.transport.close()
async def main():
    loop = asyncio.get_running_loop()
    server = await loop.create_server(Web, "127.0.0.1", 0, backlog=4096)
    print(server.sockets[0].getsockname()[1], flush=True)
    while await asyncio.to_thread(sys.stdin.readline):
        print(count, flush=True)
uvloop.run(main())
"""


class Outcome(msgspec.Struct):
    """One side's figures, in seconds."""

    round_cpu: float
    slowest_call: float
    critical: int
    """The most checks that were critical under the quota, once all had passed."""


class Target:
    """A web server in another process."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.port = int(process.stdout.readline())

    def requests(self) -> int:
        print(file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline())


@contextmanager
def quarter_core(agent: Agent) -> Iterator[None]:
    ended = threading.Event()

    def throttle() -> None:
        while not ended.wait(0.025):
            agent.pause()
            time.sleep(0.075)
            agent.resume()

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def register(agent: Agent, target: Target, number: int, interval: float) -> None:
    checks = [
        {"HTTP": f"http://127.0.0.1:{target.port}/{number}/{each}", "Interval": f"{interval}s"}
        for each in range(CHECKS_PER_SERVICE)
    ]
    agent.put("/v1/agent/service/register", {"Name": f"web-{number}", "Checks": checks})


def critical_checks(agent: Agent) -> int:
    return len(agent.get("/v1/agent/checks?filter=Status%3D%3Dcritical"))


def measure(agent: Agent, target: Target, count: int, interval: float, seconds: float) -> Outcome:
    services = count // CHECKS_PER_SERVICE
    for number in range(services):
        register(agent, target, number, interval)
    wait_for(
        "passing checks in the catalog",
        lambda: len(agent.get("/v1/health/state/passing")) > count,
        seconds=300,
        interval=1.0,
    )
    cpu, requests = agent.cpu_time(), target.requests()
    time.sleep(seconds)
    round_cpu = (agent.cpu_time() - cpu) / (target.requests() - requests) * count
    calls, critical = [], 0
    with quarter_core(agent):
        for _ in range(5):
            time.sleep(seconds / 10)
            critical = max(critical, critical_checks(agent))
            began = time.monotonic()
            register(agent, target, services, interval)
            registered = time.monotonic()
            agent.put(f"/v1/agent/service/deregister/web-{services}")
            calls += [registered - began, time.monotonic() - registered]
    return Outcome(round_cpu, max(calls), critical)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checks", type=int, default=2_000)
    parser.add_argument("--interval", type=float, default=2.0)
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    sides = {"lictor": processes.lictor}
    if processes.consul_binary():
        sides["consul"] = processes.consul
    outcomes = {}
    command = [sys.executable, "-c", TARGET]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as web,
    ):
        target = Target(web)
        for side, new_agent in sides.items():
            agent = new_agent(Path(directory) / side)
            agent.start()
            try:
                outcome = measure(agent, target, given.checks, given.interval, given.seconds)
            finally:
                agent.kill()
            outcomes[side] = outcome
            print(
                f"{side}: a round costs {outcome.round_cpu * 1000:.0f} ms; on a quarter of a core "
                f"the slowest call takes {outcome.slowest_call:.2f} s, and {outcome.critical} "
                "checks are critical"
            )
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(outcomes))


if __name__ == "__main__":
    main()

"""A hundred client agents on one machine, each with services: what they cost, and what is seen.

``PYTHONPATH=tests python -m bench.fleet`` starts a server in a process of its own and the client
agents together in this one. It reports how long until the catalog has everything, the memory and
the idle CPU of one agent, and how long until the sudden end of some is seen by the server.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

import msgspec
import structlog
import uvloop
from support import processes
from support.processes import Agent

from bench import results
from lictor.daemon.assemble import start_agent
from lictor.daemon.lifecycle import RunningAgent
from lictor.registry.config import Listen, load
from lictor.registry.model.definitions import ServiceDefinition
from lictor.runtime.system import system_runtime

MAX_IDLE_CPU = 0.005
"""Of one core, for one idle agent."""


class Outcome(msgspec.Struct):
    """What one run has shown. Durations are in seconds."""

    agents: int
    services: int
    complete: float
    bytes_per_agent: float
    idle_cpu: float
    """Share of a core that one idle agent takes."""

    ended: int
    first_seen: float
    all_seen: float


def nothing(path: object) -> bytes:
    raise FileNotFoundError(path)


async def client(name: str, join: str) -> RunningAgent:
    """A client agent on free ports, in memory, that joins at ``join``."""
    runtime = system_runtime()
    config = load(
        flags={
            "node_name": name,
            "data_dir": f"/nonexistent/{name}",
            "bind_addr": "127.0.0.1",
            "retry_join": [join],
            "retry_interval": "1s",
        },
        read=nothing,
        names=lambda _: [],
        hostname=name,
        rng=runtime.rng,
    ).config
    free = Listen("127.0.0.1", 0)
    listeners = msgspec.structs.replace(
        config.listeners, http=(free,), dns=(free,), rpc=free, serf_lan=free
    )
    # without a directory to keep anything in: nothing is read or written
    return await start_agent(
        msgspec.structs.replace(config, listeners=listeners, data_dir=""), runtime
    )


def resident() -> int:
    """Bytes of this process in memory."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096


async def kill(agent: RunningAgent) -> None:
    """End an agent without a word to anybody, as the loss of its machine does."""
    await agent.close()


async def until(server: Agent, path: str, holds, *, seconds: float) -> float:
    """Seconds until what the server answers at ``path`` holds."""
    began = time.perf_counter()
    while time.perf_counter() - began < seconds:
        found = await asyncio.to_thread(server.get, path)
        if holds(found):
            return time.perf_counter() - began
        await asyncio.sleep(0.2)
    raise SystemExit(f"{path} did not come to hold within {seconds} s")


async def measure(
    server: Agent, agents: int, services: int, ended: int, idle: float, timeout: float = 120.0
) -> Outcome:
    """One run."""
    before = resident()
    began = time.perf_counter()
    join = f"127.0.0.1:{server.ports.serf_lan}"
    async with AsyncExitStack() as stack:
        running: dict[str, RunningAgent] = {}
        for number in range(agents):
            name = f"c{number:03}"
            running[name] = await client(name, join)
            stack.push_async_callback(running[name].close)
        await asyncio.gather(
            *(
                agent.host.register_service(
                    ServiceDefinition(id=f"{name}-{number}", name=f"s{number}", port=1 + number)
                )
                for name, agent in running.items()
                for number in range(services)
            )
        )
        await until(
            server,
            f"/v1/catalog/service/s{services - 1}",
            lambda found: len(found) == agents,
            seconds=timeout,
        )
        for number in range(services):
            found = await asyncio.to_thread(server.get, f"/v1/catalog/service/s{number}")
            assert len(found) == agents, (number, len(found))
        complete = time.perf_counter() - began
        await asyncio.sleep(2.0)
        per_agent = (resident() - before) / agents
        cpu = time.process_time()
        await asyncio.sleep(idle)
        cpu = (time.process_time() - cpu) / idle / agents
        victims = list(running)[:ended]
        for name in victims:
            await kill(running[name])
        gone = time.perf_counter()

        def failed(found: list[dict[str, str]]) -> int:
            return len({each["Node"] for each in found} & set(victims))

        path = "/v1/health/state/critical"
        await until(server, path, lambda found: failed(found) > 0, seconds=timeout)
        first = time.perf_counter() - gone
        await until(server, path, lambda found: failed(found) == ended, seconds=timeout)
        everything = time.perf_counter() - gone
    return Outcome(agents, services, complete, per_agent, cpu, ended, first, everything)


def run(agents: int, services: int, ended: int, idle: float) -> Outcome:
    """Start a server and measure."""
    with tempfile.TemporaryDirectory() as directory:
        # all agents come from one address, which else may have 100 connections, as in Consul
        limit = f"-hcl=limits {{ rpc_max_conns_per_client = {4 * agents} }}"
        server = processes.lictor(
            Path(directory) / "server", name="fleet-server", arguments=(limit,)
        )
        server.start()
        try:
            return uvloop.run(measure(server, agents, services, ended, idle))
        finally:
            server.kill()


def main() -> None:
    """Run and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agents", type=int, default=100)
    parser.add_argument("--services", type=int, default=20)
    parser.add_argument("--ended", type=int, default=20)
    parser.add_argument("--idle", type=float, default=20.0, help="seconds of idleness measured")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    # each of n agents lists n members, and to write that in one process takes the longest time
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    outcome = run(given.agents, given.services, given.ended, given.idle)
    print(
        f"{outcome.agents} agents with {outcome.services} services each: catalog complete after "
        f"{outcome.complete:.1f} s, {outcome.bytes_per_agent / 1e6:.2f} MB and "
        f"{outcome.idle_cpu:.2%} of a core for an idle agent; the end of {outcome.ended} seen "
        f"after {outcome.first_seen:.1f} to {outcome.all_seen:.1f} s"
    )
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(outcome))
    is_met = outcome.idle_cpu < MAX_IDLE_CPU
    results.goal("an idle agent", f"< {MAX_IDLE_CPU:.1%} of a core", is_met=is_met)


if __name__ == "__main__":
    main()

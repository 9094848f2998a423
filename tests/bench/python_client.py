"""The CPU time of the Python client's ``kv.get`` beside py-consul's, and of a command's start.

``PYTHONPATH=tests python -m bench.python_client`` reads one key from an agent in another process,
with each client in turns. ``--earlier PATH`` names the ``lictor`` of another release, whose
commands are timed in turns with ours.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import consul
import consul.aio
from support import processes

from bench import results
from lictor.client import AsyncClient, Client

COMMANDS = ("version", "kv get a", "members", "lock job true")


def cpu_of_calls(get, count: int) -> float:
    """Microseconds for one call."""
    get("a")
    began = time.process_time()
    for _ in range(count):
        get("a")
    return (time.process_time() - began) / count * 1e6


async def cpu_of_awaits(make, count: int) -> float:
    client = make()
    await client.kv.get("a")
    began = time.process_time()
    for _ in range(count):
        await client.kv.get("a")
    spent = time.process_time() - began
    await client.close()
    return spent / count * 1e6


def cpu_of_command(command: list[str]) -> float:
    """Milliseconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    # With the benchmarks' own PYTHONPATH, `lictor` would start its interpreter twice.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run(command, env=env, stdout=subprocess.DEVNULL, check=True, timeout=60)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1e3


def compare(name: str, unit: str, rounds: int, ours, theirs) -> bool:
    """Print a row; return whether ours costs more."""
    mine, peers = map(median, zip(*((ours(), theirs()) for _ in range(rounds)), strict=True))
    print(f"{name:44} {mine:6.0f} : {peers:6.0f} {unit}  {mine / peers:.2f}x the CPU time")
    return mine > peers


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.python_client", description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--earlier", metavar="PATH")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as directory:
        agent = processes.lictor(Path(directory))
        agent.start()
        try:
            return measure(agent, options)
        finally:
            agent.stop()


def measure(agent, options) -> int:
    port, rounds, count = agent.ports.http, options.rounds, options.count
    with Client(agent.address) as ours, consul.Consul(port=port) as theirs:
        ours.kv.put("a", "x" * 100)
        missed = compare(
            "kv.get, Client : py-consul",
            "µs",
            rounds,
            lambda: cpu_of_calls(ours.kv.get, count),
            lambda: cpu_of_calls(theirs.kv.get, count),
        )
    missed |= compare(
        "kv.get, AsyncClient : py-consul's aio",
        "µs",
        rounds,
        lambda: asyncio.run(cpu_of_awaits(lambda: AsyncClient(agent.address), count)),
        lambda: asyncio.run(cpu_of_awaits(lambda: consul.aio.Consul(port=port), count)),
    )
    results.goal("both clients' CPU time", "<= py-consul's", is_met=not missed)
    for command in COMMANDS if options.earlier else ():
        words = command.split()
        if command != "version":
            words.insert(2 if words[0] == "kv" else 1, f"-http-addr={agent.address}")
        compare(
            f"lictor {command} : the earlier release",
            "ms",
            rounds * 3,
            lambda words=words: cpu_of_command([*processes.lictor_command(), *words]),
            lambda words=words: cpu_of_command([options.earlier, *words]),
        )
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

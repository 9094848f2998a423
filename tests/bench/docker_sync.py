"""What an idle Docker sync costs, and how soon a new container reaches the catalog.

``PYTHONPATH=tests python -m bench.docker_sync`` runs a scripted engine, one durable server and the
sync. The default idle time exceeds the five minutes for which an agent defers a check's output.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

import psutil
from support import processes
from support.fake_docker import FakeDocker, container
from support.kubernetes_cluster import Process
from support.polling import wait_for

from bench import results
from bench.kubernetes_sync import TARGET, commit_index


def passing(agent) -> int:
    return sum(bool(each["ServiceID"]) for each in agent.get("/v1/health/state/passing"))


def cpu_seconds(process: psutil.Process) -> float:
    return sum(process.cpu_times()[:2])


def time_change(engine, agent, name: str) -> float:
    began = time.monotonic()
    engine.put(container(name, {"service": name}))
    wait_for(name, lambda: agent.get(f"/v1/health/service/{name}?passing"), interval=0.02)
    return time.monotonic() - began


def measure(engine, agent, sync, options) -> bool:
    both = {"sync": psutil.Process(sync.process.pid), "agent": psutil.Process(agent.process.pid)}
    count = options.containers
    wait_for("the first sync", lambda: passing(agent) == count, seconds=120, interval=1)
    print(f"start and first sync of {count} containers: {cpu_seconds(both['sync']):.1f} s of CPU")

    delays = [time_change(engine, agent, f"new-{at}") for at in range(options.changes)]
    print(f"change to catalog: median {median(delays):.2f} s, slowest {max(delays):.2f} s")

    index, before = commit_index(agent), {name: cpu_seconds(it) for name, it in both.items()}
    time.sleep(options.idle)
    entries = commit_index(agent) - index
    print(f"idle for {options.idle:g} s: {entries} Raft entries")
    for name, process in both.items():
        used, memory = cpu_seconds(process) - before[name], process.memory_info().rss / 2**20
        print(f"the {name}: {used:.1f} s of CPU ({used / options.idle:.1%}), {memory:.0f} MiB")
    print(f"load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    results.goal("the slowest change", f"<= {TARGET:g} s", is_met=max(delays) <= TARGET)
    return not entries and passing(agent) == count + options.changes


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.docker_sync", description=__doc__)
    parser.add_argument("--containers", type=int, default=500)
    parser.add_argument("--changes", type=int, default=20)
    parser.add_argument("--idle", type=float, default=310, help="seconds")
    options = parser.parse_args(arguments)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # A lone server's coordinates are the only other writes.
        agent = processes.lictor(directory / "agent", arguments=["-hcl=disable_coordinates = true"])
        stack.callback(agent.kill)
        agent.start()
        engine = stack.enter_context(closing(FakeDocker()))
        for at in range(options.containers):
            engine.put(container(f"app-{at}", {"service": f"app-{at // 5}"}, ports={80: 1024 + at}))
        command = [*processes.lictor_command(), "sync", "docker", f"-http-addr={agent.address}"]
        sync = Process(command, directory / "sync.log", os.environ | {"DOCKER_HOST": engine.url})
        stack.callback(sync.stop)
        return 0 if measure(engine, agent, sync, options) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

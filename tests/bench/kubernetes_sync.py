"""How soon a change in Kubernetes reaches DNS, and whether an idle sync writes.

``PYTHONPATH=tests python -m bench.kubernetes_sync`` runs a real kube-apiserver and etcd, one
durable server and the sync. A change replaces an endpoint. It is timed from before its request to
the API server until DNS answers with the new address.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from dnslib import DNSRecord
from support import kubernetes_cluster, processes
from support.kubernetes_cluster import KubernetesCluster
from support.kubernetes_objects import endpoint_slice, service
from support.polling import wait_for

from bench import results
from lictor.client import Client

ENDPOINTS = 10
WRITERS = 8
TARGET = 2.0
"""Seconds, for the slowest change."""


def addresses(number: int) -> list[str]:
    return [f"10.{1 + number // 250}.{number % 250}.{1 + at}" for at in range(ENDPOINTS)]


def resolves(agent, name: str, address: str) -> bool:
    question = DNSRecord.question(f"{name}-default.service.consul")
    reply = question.send("127.0.0.1", agent.ports.dns, tcp=True, timeout=10)
    return address in {str(record.rdata) for record in DNSRecord.parse(reply).rr}


def time_change(kube, agent, number: int, address: str) -> float:
    began, name = time.monotonic(), f"app-{number}"
    kube.replace(endpoint_slice(name, address, *addresses(number)[1:]))
    wait_for("the change", lambda: resolves(agent, name, address), interval=0.01)
    return time.monotonic() - began


def commit_index(agent) -> int:
    return int(agent.get("/v1/agent/self")["Stats"]["raft"]["commit_index"])


def measure(kube, agent, client, options) -> bool:
    def create(first: int) -> None:
        numbers = range(first, options.services, WRITERS)
        kube.create(*(service(f"app-{number}", clusterIP="None") for number in numbers))
        kube.create(*(endpoint_slice(f"app-{number}", *addresses(number)) for number in numbers))

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(create, range(WRITERS)))
    sync = kube.start_sync(agent.address)
    wait_for("the lock", lambda: sync.logged("acquired the lock"))
    began = time.monotonic()
    wait_for("the first sync", lambda: sync.logged("synced to the catalog"), seconds=120)
    first, count = time.monotonic() - began, len(client.catalog.node("k8s-sync").services)
    assert count == options.services * ENDPOINTS, count
    print(f"first sync of {count} instances: {first:.1f} s")

    rng, delays = random.Random(0), []
    for at in range(options.changes):
        address = f"10.200.{at // 250}.{1 + at % 250}"
        delays.append(time_change(kube, agent, rng.randrange(options.services), address))
        time.sleep(rng.uniform(0, 1))
    print(f"change to DNS: median {median(delays):.2f} s, slowest {max(delays):.2f} s")

    before = commit_index(agent), kube.writes_of_sync()
    time.sleep(options.idle)
    entries, writes = commit_index(agent) - before[0], kube.writes_of_sync() - before[1]
    print(f"idle for {options.idle:g} s: {entries} Raft entries, {writes} writes to Kubernetes")
    status = Path(f"/proc/{sync.process.pid}/status").read_text()
    print(f"the sync's peak memory: {int(status.split('VmHWM:')[1].split()[0]) / 1024:.0f} MiB")
    print(f"load average: {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    results.goal("the slowest change", f"<= {TARGET:g} s", is_met=max(delays) <= TARGET)
    return not entries and not writes


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.kubernetes_sync", description=__doc__)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--changes", type=int, default=40)
    parser.add_argument("--idle", type=float, default=35, help="seconds; longer than any watch")
    options = parser.parse_args(arguments)
    if not kubernetes_cluster.fetch():
        print("The Kubernetes programs could not be fetched: install micromamba.")
        return 1
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        # A lone server's coordinates are the only other writes.
        agent = processes.lictor(directory / "agent", arguments=["-hcl=disable_coordinates = true"])
        stack.callback(agent.kill)
        agent.start()
        client = stack.enter_context(Client(agent.address))
        kube = stack.enter_context(KubernetesCluster(directory / "kubernetes"))
        return 0 if measure(kube, agent, client, options) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

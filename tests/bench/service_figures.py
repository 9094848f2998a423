"""What the figures of the UI's list and its charts cost the leader.

Each service has two versions and calls another. The list is read from a real server with a
token that has a rule for each team, and never from the cache. The memory is that of a table whose
series are 15 minutes old.
"""

from __future__ import annotations

import argparse
import json
import mmap
import statistics
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from support import processes
from support.polling import wait_for
from support.processes import Agent

from bench import pages, results
from lictor.connect.traffic.latency import FineLatencies
from lictor.registry.limits.shares import Owner
from lictor.registry.server.traffic.proxy_reports import REFRESH_INTERVAL
from lictor.registry.server.traffic.service_samples import ServiceKey
from lictor.registry.server.traffic.service_table import ServiceTable
from lictor.registry.server.traffic.time_series import (
    KEPT_STEPS,
    STEP,
    WINDOW_STEPS,
    Sample,
    period_of,
)

MAX_SECONDS, MAX_BYTES = 0.1, 30e6
VERSIONS, TRIES = ("v1", "v2"), 3
LATENCIES = FineLatencies(first=25, counts=(10,) * 30)
"""From about 1 to 60 ms."""
REQUESTS = sum(LATENCIES.counts)

ROOT = "5f0c1b7e-3d52-4a8e-9c61-0a7b2d4e6f80"
CONFIG = f"""-hcl=connect {{ enabled = true }}
acl {{
  enabled = true
  default_policy = "deny"
  tokens {{ initial_management = "{ROOT}" agent = "{ROOT}" default = "{ROOT}" }}
}}"""


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE


def chart_bytes(names: Iterable[str]) -> int:
    """A step before the last minute takes the same memory with and without traffic."""
    before = resident_bytes()
    table = ServiceTable(lambda _: True, since=0)
    sample = Sample(requests=REQUESTS, is_http=True, latencies=[LATENCIES])
    for name in names:
        keys = [ServiceKey(name, "inbound"), ServiceKey(name, "outbound")]
        keys += (ServiceKey(name, "subset", each) for each in VERSIONS)
        for step in (0, *range(KEPT_STEPS - WINDOW_STEPS, KEPT_STEPS)):
            table.add(dict.fromkeys(keys, sample), Owner(name, name), period_of(5, now=step * STEP))
    return resident_bytes() - before


def report(name: str, upstreams: list[str]) -> dict[str, Any]:
    latencies = {"First": LATENCIES.first, "Counts": LATENCIES.counts}
    counts = {"Protocol": "http", "Requests": REQUESTS, "FineLatencies": latencies, "Open": 1}
    calls = [counts | {"Destination": each} for each in upstreams]
    return {
        "ProxyID": name,
        "Service": name,
        "DataPlane": "envoy",
        "Edges": [each | {"Source": name, "Direction": "outbound"} for each in calls],
        "Routes": [
            each | {"Service": each["Destination"], "Subset": version, "Route": "default"}
            for each in calls
            for version in VERSIONS
        ],
    }


def list_seconds(agent: Agent, names: list[str]) -> float:
    """The server's median CPU time for one request."""
    agent.put("/v1/connect/intentions/exact?source=*&destination=*", {"Action": "allow"})
    teams = sorted({name[:-2] for name in names})
    rules = "".join(f'service_prefix "{each}" {{ policy = "read" }}\n' for each in teams)
    agent.put("/v1/acl/policy", {"Name": "teams", "Rules": rules})
    token = agent.put("/v1/acl/token", {"Policies": [{"Name": "teams"}]}).json()["SecretID"]
    for first in range(0, len(names), 50):
        node = {"Node": f"node-{first}"}
        agent.put("/v1/catalog/register", node | {"Address": "192.0.2.1"})
        services = ({"ID": name, "Service": name} for name in names[first : first + 50])
        agent.put(
            "/v1/txn", [{"Service": node | {"Verb": "set", "Service": it}} for it in services]
        )
    times = []
    for _ in range(TRIES):
        cached_until = time.monotonic() + REFRESH_INTERVAL
        for number, name in enumerate(names):
            agent.put("/v1/lictor/proxies", json.dumps(report(name, [names[number - 1]])))
        time.sleep(max(0, cached_until - time.monotonic()))
        began = agent.cpu_time()
        reply = agent.request(
            "GET", "/v1/lictor/traffic/services", headers={"X-Consul-Token": token}
        )
        times.append(agent.cpu_time() - began)
        assert sum("Outbound" in each for each in reply.json()["Services"]) == len(names)
    return statistics.median(times)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", type=int, default=2000)
    names = [f"svc-{number:04}" for number in range(parser.parse_args().services)]
    size = chart_bytes(names)  # first, so that it reuses no freed memory
    with tempfile.TemporaryDirectory() as directory:
        agent = processes.lictor(Path(directory), arguments=[CONFIG])
        try:
            agent.start()
            wait_for("the token", lambda: agent.request("GET", "/v1/acl/token/self").status == 200)
            seconds = list_seconds(agent, names)
        finally:
            agent.kill()
    cpu, memory = "CPU time of one request for the list's figures", "resident memory of all charts"
    rows = [[cpu, f"{seconds * 1000:.0f} ms"], [memory, f"{size / 1e6:.1f} MB"]]
    table = pages.table([[f"{len(names):,} services", "result"], *rows])
    print(table)
    results.goal(cpu, f"< {MAX_SECONDS * 1000:g} ms", is_met=seconds < MAX_SECONDS)
    results.goal(memory, f"< {MAX_BYTES / 1e6:g} MB", is_met=size < MAX_BYTES)


if __name__ == "__main__":
    main()

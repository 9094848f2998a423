"""A live migration: how fast health crosses, what an idle mirror writes, how long writes are held.

``PYTHONPATH=tests python -m bench.migration`` runs one durable server of each kind, with ACLs.
Half of the instances belong to each side.
"""

from __future__ import annotations

import argparse
import base64
import random
import re
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from statistics import median

from support.migration import Operated, Pair
from support.polling import wait_for

from bench import pages, results

CROSSING_TARGET = 2.0
HOLD_TARGET = 5.0
PER_NODE = 10
SERVICES = 500
QUIET = ["-hcl=disable_coordinates = true"]
CONSUL = [*QUIET, '-hcl=telemetry { prometheus_retention_time = "1h" disable_hostname = true }']


def transact(agent: Operated, operations: Iterable[dict]) -> None:
    remaining = iter(operations)
    while batch := list(islice(remaining, 64)):
        agent.put("/v1/txn", batch)


def health(side: str, number: int, status: str) -> dict:
    instance = f"{side}-{number}"
    check = {"Node": f"{side}-{number // PER_NODE}", "CheckID": instance, "Name": "ready"}
    return {"Check": {"Verb": "set", "Check": check | {"ServiceID": instance, "Status": status}}}


def catalog(side: str, count: int) -> Iterator[dict]:
    for number in range(count):
        node = f"{side}-{number // PER_NODE}"
        if number % PER_NODE == 0:
            yield {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "127.0.0.1"}}}
        service = {"ID": f"{side}-{number}", "Service": f"app-{number % SERVICES}", "Port": 80}
        yield {"Service": {"Verb": "set", "Node": node, "Service": service}}
        yield health(side, number, "passing")


def keys(count: int) -> Iterator[dict]:
    rng = random.Random(0)  # a snapshot must not compress the values away
    for number in range(count):
        value = base64.b64encode(rng.randbytes(100)).decode()
        yield {"KV": {"Verb": "set", "Key": f"data/{number:08}", "Value": value}}


def time_change(writer: Operated, reader: Operated, side: str, number: int) -> float:
    """Seconds from before a check fails at ``writer`` until a watch at ``reader`` has it."""
    path, index, began = f"/v1/health/checks/app-{number % SERVICES}", "0", time.monotonic()
    transact(writer, [health(side, number, "critical")])
    while time.monotonic() - began < 120:
        response = reader.request("GET", f"{path}?wait=10s&index={index}")
        statuses = {each["CheckID"]: each["Status"] for each in response.json()}
        if statuses[f"{side}-{number}"] == "critical":
            return time.monotonic() - began
        index = response.headers["x-consul-index"]
    raise TimeoutError("a change of health did not cross")


def crossings(pair: Pair, each: int, changes: int) -> dict[str, list[float]]:
    ways = {
        "from Consul to Lictor": (pair.consul, pair.lictor, "old"),
        "from Lictor to Consul": (pair.lictor, pair.consul, "new"),
        "within Consul": (pair.consul, pair.consul, "old"),
    }
    rng = random.Random(0)
    numbers = iter(rng.sample(range(each), changes * len(ways)))
    delays: dict[str, list[float]] = {name: [] for name in ways}
    for _ in range(changes):
        for name, way in ways.items():
            delays[name].append(time_change(*way, next(numbers)))
            time.sleep(rng.uniform(0, 1))
    return delays


def idle_entries(pair: Pair, seconds: float) -> int:
    """The commands that both logs get. Consul's index would count its own barriers too."""

    def position() -> int:
        metrics = pair.consul.request("GET", "/v1/agent/metrics?format=prometheus").text
        [applied] = re.findall(r"^consul_raft_apply (\S+)$", metrics, re.MULTILINE)
        raft = pair.lictor.get("/v1/agent/self")["Stats"]["raft"]
        return int(float(applied)) + int(raft["commit_index"])

    before = position()
    time.sleep(seconds)
    return position() - before


def finish_under_writes(pair: Pair) -> tuple[float, float]:
    """The seconds of ``migrate finish``, and of the slowest write that was sent meanwhile."""
    done = threading.Event()

    def write() -> list[float]:
        delays: list[float] = []
        while not done.wait(0.01):
            began = time.monotonic()
            pair.lictor.put(f"/v1/kv/written/{len(delays)}", "1")
            delays.append(time.monotonic() - began)
        return delays

    with ThreadPoolExecutor(1) as pool:
        writer, began = pool.submit(write), time.monotonic()
        try:
            pair.migrate("finish", "-max-hold=30s")
        finally:
            done.set()
        seconds, delays = time.monotonic() - began, writer.result()
    assert len(pair.lictor.get("/v1/kv/written/?keys")) == len(delays)
    return seconds, max(delays)


def measure(pair: Pair, options: argparse.Namespace) -> bool:
    each = options.instances // 2
    transact(pair.consul, catalog("old", each))
    transact(pair.consul, keys(options.keys))
    pair.migrate("start")
    transact(pair.lictor, catalog("new", each))

    def is_mirrored() -> bool:
        checks = pair.consul.get("/v1/health/state/passing")
        return sum(check["Name"] == "ready" for check in checks) == 2 * each

    wait_for("the first sync", is_mirrored, seconds=600, interval=2)
    delays = crossings(pair, each, options.changes)
    time.sleep(2 * CROSSING_TARGET)
    entries = idle_entries(pair, options.idle)
    seconds, held = finish_under_writes(pair)
    assert len(pair.lictor.get("/v1/kv/data/?keys")) == options.keys

    rows = [[f"{2 * each:,} instances, {options.keys:,} keys", "result"]]
    for way, times in delays.items():
        result = f"{median(times):.3f} s, {max(times):.3f} s"
        rows.append([f"a health change {way}: median, slowest", result])
    rows.append([f"writes to either side in {options.idle:g} idle seconds", str(entries)])
    rows.append(["`migrate finish`", f"{seconds:.1f} s"])
    rows.append(["the slowest write during it", f"{held:.1f} s"])
    print(pages.table(rows))
    pages.record("migration", pages.table(rows))
    results.goal("the slowest write", f"< {HOLD_TARGET:g} s", is_met=held < HOLD_TARGET)
    # The manual promises that a change arrives in about a second.
    return max(map(max, delays.values())) <= CROSSING_TARGET and not entries


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.migration", description=__doc__)
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=20, help="in each direction")
    parser.add_argument("--idle", type=float, default=70, help="seconds; longer than any watch")
    options = parser.parse_args(arguments)
    with (
        tempfile.TemporaryDirectory() as directory,
        Pair(Path(directory), consul_arguments=CONSUL, lictor_arguments=QUIET) as pair,
    ):
        return 0 if measure(pair.start(), options) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""How long the web UI's pages take to become usable in Chromium, beside Consul's UI.

A page is usable when it shows its data and has drawn the next frame. Each try starts with an empty
browser cache. Fails if the median of a page of ours is above :data:`TARGET`.
"""

from __future__ import annotations

import argparse
import base64
import json
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from playwright.sync_api import Browser
from playwright.sync_api import TimeoutError as BrowserTimeout
from support import processes
from support.browser import WIDE, chromium
from support.processes import Agent
from support.programs import CHROMIUM

from bench import results
from lictor.connect.traffic.latency import LATENCY_BOUNDS

TARGET = 2.0
GIVE_UP = 20.0
"""Seconds."""

SERVICES, NODES, KEYS = 2000, 200, 100_000
MESH, CALLS = 500, 10
"""Services with traffic, and the edges from each."""

USABLE = """(text) => new Promise((resolve) => {
  const check = () => document.body?.textContent.includes(text)
    ? requestAnimationFrame(() => setTimeout(() => resolve(performance.now() / 1000)))
    : performance.now() > %d ? resolve(Infinity) : setTimeout(check, 20);
  check();
})""" % (GIVE_UP * 1000)  # noqa: UP031 - JavaScript's braces


class Row(NamedTuple):
    """A page, the text that shows that its data is there, and whether Consul's UI has it."""

    name: str
    path: str
    text: str
    in_consul: bool = False


ROWS = (
    Row("2,000 services", "services", "svc-0000", in_consul=True),
    Row("services, searched", "services?filter=svc-1999", "team-19"),
    Row("one service", "services/svc-0007/instances", "node-007", in_consul=True),
    Row("200 nodes", "nodes", "node-000", in_consul=True),
    Row("KV root, 100,000 keys", "kv/", "nested", in_consul=True),
    Row("KV folder of 50,000 keys", "kv/flat/", "key-000001", in_consul=True),
    Row("one key", "kv/flat/key-025000/edit", "value 25000", in_consul=True),
    Row("KV search, in the last value", "kv/?filter=VALUE+99999", "1 match"),
    Row("5,000 intentions", "intentions", "5,000 intentions"),
    Row("500 config entries", "config", "500 entries"),
    Row("topology, 500 services, 5,000 edges", "topology", "500 · 5,000"),
    Row("topology around a service", "topology?service=svc-0250", "P95"),
    Row("500 proxies", "proxies", "500 proxies"),
    Row("servers", "servers", "Raft index"),
    Row("audit log", "audit", "500 records"),
    Row("doctor", "doctor", "Passed"),
)


def transact(agent: Agent, operations: Iterable[dict]) -> None:
    remaining = iter(operations)
    while batch := list(islice(remaining, 64)):
        agent.put("/v1/txn", batch)


def fill(agent: Agent) -> None:
    """Register the services, and write the keys: half of them in one folder."""
    for number in range(SERVICES):
        name, node = f"svc-{number:04}", number % NODES
        agent.put(
            "/v1/catalog/register",
            {
                "Node": f"node-{node:03}",
                "Address": f"192.0.2.{node + 1}",
                "Service": {"Service": name, "Port": 8080, "Tags": [f"team-{number // 100}"]},
                "Check": {"Name": name, "ServiceID": name, "Status": "passing"},
            },
        )

    def write(number: int) -> dict:
        folder = "flat" if number < KEYS // 2 else f"nested/{number // 100}"
        value = base64.b64encode(f"value {number} {'x' * 80}".encode()).decode()
        return {"KV": {"Verb": "set", "Key": f"{folder}/key-{number:06}", "Value": value}}

    transact(agent, map(write, range(KEYS)))


def mesh() -> dict[str, list[str]]:
    """What each service calls: mostly services of later tiers, and the last tier its own."""
    chooser, names = random.Random(0), [f"svc-{number:04}" for number in range(MESH)]
    return {
        name: chooser.sample(
            [other for other in names[min(number // 100 + 1, 4) * 100 :] if other != name], CALLS
        )
        for number, name in enumerate(names)
    }


def allow(agent: Agent) -> None:
    for name, others in mesh().items():
        sources = [{"Name": other, "Action": "allow"} for other in others]
        agent.put("/v1/config", {"Kind": "service-intentions", "Name": name, "Sources": sources})


def report_traffic(agent: Agent) -> None:
    """Report what the proxies of the mesh would."""
    chooser = random.Random(0)
    for name, others in mesh().items():
        edges = []
        for other in others:
            requests = chooser.randrange(10, 1000)
            edges.append(
                {
                    "Source": name, "Destination": other, "Direction": "outbound",
                    "Protocol": "http", "Requests": requests,
                    "Failures": requests // 5 if chooser.random() < 0.002 else 0,
                    "Latencies": [0, 0, requests] + [0] * (len(LATENCY_BOUNDS) - 2),
                }
            )  # fmt: skip
        report = {"ProxyID": f"{name}-proxy", "Service": name, "DataPlane": "builtin"}
        agent.put("/v1/lictor/proxies", json.dumps({**report, "Edges": edges}))


def seconds_until_usable(browser: Browser, agent: Agent, row: Row) -> float:
    context = browser.new_context(viewport=WIDE)
    try:
        page = context.new_page()
        page.goto(f"{agent.url}/ui/dc1/{row.path}", wait_until="commit", timeout=GIVE_UP * 1000)
        return page.evaluate(USABLE, row.text)
    except BrowserTimeout:
        return float("inf")
    finally:
        context.close()


@contextmanager
def filled(agent: Agent) -> Iterator[Agent]:
    try:
        agent.start()
        fill(agent)
        yield agent
    finally:
        agent.kill()


def measure(
    browser: Browser, agent: Agent, rows: Iterable[Row], tries: int, *, is_ours: bool = False
) -> dict[Row, float]:
    found, reported = {}, float("-inf")
    for row in rows:
        needs_reports = row.path.startswith(("services", "topology", "proxies", "doctor"))
        if needs_reports and is_ours and time.monotonic() - reported > 10:
            report_traffic(agent)
            reported = time.monotonic()
        times = [seconds_until_usable(browser, agent, row) for _ in range(tries)]
        found[row] = statistics.median(times)
    return found


def shown(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return f"{seconds:.2f} s" if seconds < GIVE_UP else f"> {GIVE_UP:.0f} s"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tries", type=int, default=3)
    parser.add_argument("--without-consul", action="store_true")
    options = parser.parse_args()
    if CHROMIUM is None:
        print("this benchmark needs `chromium` on PATH", file=sys.stderr)
        return 1
    arguments = ["-ui", "-hcl=connect { enabled = true }"]
    theirs: dict[Row, float] = {}
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        with filled(processes.lictor(Path(directory, "lictor"), arguments=arguments)) as agent:
            allow(agent)
            ours = measure(browser, agent, ROWS, options.tries, is_ours=True)
        if processes.consul_binary() and not options.without_consul:
            with filled(processes.consul(Path(directory, "consul"), arguments=arguments)) as agent:
                theirs = measure(browser, agent, [r for r in ROWS if r.in_consul], options.tries)
    print(f"| page | Lictor | Consul | at most {TARGET:.0f} s |\n|---|---|---|---|")
    for row, seconds in ours.items():
        verdict = "met" if seconds <= TARGET else "MISSED"
        print(f"| {row.name} | {shown(seconds)} | {shown(theirs.get(row))} | {verdict} |")
    slowest = max(ours.values())
    results.goal("the slowest page", f"<= {TARGET:g} s", is_met=slowest <= TARGET)
    return int(slowest >= GIVE_UP)


if __name__ == "__main__":
    sys.exit(main())

"""Small requests against a large state: does the server still answer DNS, and keep its term?

    python -m bench.large_state [--keys 300000] [--records 30000] [--only PATTERN] [--crowded]

Three servers and a client agent. Each request is sent to a tenth of the state, then to all of it;
reads run under a writer. Columns and exit code are those of ``bench.worst_inputs``, for the worse
of the leader and the agent that gets the request. A request beyond a bound is repeated on a newly
restored state, for up to ``ROUNDS`` rounds, and its shortest time at each size counts.

A record costs more time in a large state than in a small one. So where the time grows somewhat too
fast, the request's work is counted in a simulated server, and the same bound applies to that.
The count compares half of the state with all of it, scaled to a factor of ten. A tenth would run
other code. The half also gets half of the history's memory, so a request fills both or neither.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from math import log2
from pathlib import Path
from threading import Event
from urllib.parse import quote

import large_states
from large_states import CROWDED, HOLDER, METHOD, READER
from support.polling import attempts, wait_for
from support.process_cluster import ProcessCluster, named
from support.processes import Agent
from support.simulated_acl import MANAGED, ROOT
from support.simulated_cluster import simulate
from support.work_counts import count_visits, counted_work

from bench import stalls
from bench.stalls import ROUNDS, TOKEN, Probe, capped_cluster, leader_and_term
from lictor.registry.config.sections import HistoryConfig

TIMEOUT = 300.0
PATTERNS = [f'Key matches "z{number}"' for number in range(20)]


@dataclass(frozen=True)
class Request:
    path: str
    method: str = "GET"
    body: bytes | None = None
    token: str = TOKEN
    at: str = "leader"
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    note: str = ""
    restores: bool = False
    """Whether it needs the whole state, which an earlier request has changed."""

    @property
    def name(self) -> str:
        who = {TOKEN: "", READER: " (some rights)", "": " (no token)"}[self.token]
        where = "" if self.at == "leader" else f" at {self.at}"
        return f"{self.method} {self.path[:44]} {self.note}".strip() + who + where


def txn(*steps: tuple[str, str], **options) -> Request:
    body = json.dumps([{"KV": {"Verb": verb, "Key": key}} for verb, key in steps]).encode()
    note = "+".join(dict.fromkeys(verb for verb, _ in steps)) + f" ({len(steps)})"
    return Request("/v1/txn", "PUT", body, note=note, **options)


def requests() -> Iterator[Request]:
    tree = ("get-tree", "big/")
    for at in ("leader", "client"):
        yield Request("/v1/kv/big/?recurse", at=at)
        yield Request("/v1/health/service/web", at=at)
        yield Request("/v1/health/service/web?cached&passing", at=at)
        yield txn(tree, at=at)
    yield Request("/v1/kv/big/?recurse&pretty", headers={"Accept-Encoding": "gzip"}, note="gzip")
    yield Request("/v1/kv/big/?recurse", token=READER)
    yield Request("/v1/kv/big/?recurse", token="", status=404)
    yield Request("/v1/kv/big/?keys")
    yield Request("/v1/kv/big/?keys&separator=key-1")
    yield Request("/v1/kv/big/?recurse&limit=10&filter=Flags==9", status=404)
    yield Request("/v1/kv/big/?recurse&filter=" + quote('Key matches "99$"'))
    for prefix, patterns in (("big/", PATTERNS[:3]), ("big/0/00", PATTERNS)):
        path = f"/v1/kv/{prefix}?recurse&filter={quote(' or '.join(patterns))}"
        yield Request(path, status=404, note=f"({len(patterns)})")
    yield txn(*[tree] * 64, status=413)
    yield txn(("set", "a"), *[tree] * 63, status=413)
    for at in ("leader", "follower"):
        yield txn(("set", "a"), tree, at=at)
    for path in (
        "catalog/nodes?near=_agent", "catalog/nodes?limit=10", "catalog/services",
        "catalog/service/web", f"catalog/node/{CROWDED}", "health/state/any",
        "health/state/any?filter=" + quote('Output matches "o+k"'), "internal/ui/nodes",
        "internal/ui/services", "internal/ui/catalog-overview", "internal/ui/service-topology/web",
        "session/list", "acl/tokens", "connect/intentions", "operator/usage",
        "connect/intentions/match?by=source&name=service-1", "config/service-intentions",
        "snapshot",
    ):  # fmt: skip
        yield Request(f"/v1/{path}")
    yield Request("/v1/health/service/web", token=READER)
    yield Request("/v1/acl/tokens", token="", status=403)
    yield txn(("delete-tree", "big/"), ("get", "missing"), status=409)
    yield Request(f"/v1/session/destroy/{HOLDER}", "PUT")
    yield Request("/v1/catalog/deregister", "PUT", json.dumps({"Node": CROWDED}).encode())
    yield Request(f"/v1/acl/auth-method/{METHOD}", "DELETE")
    yield txn(("delete-tree", "big/"))
    yield Request("/v1/kv/big/?recurse", "DELETE", restores=True)


def wait_for_token(agent: Agent) -> None:
    """Wait until the management token is known, as after a start or a restore."""
    for _ in attempts("the management token", seconds=TIMEOUT):
        agent.check_running()
        with suppress(OSError):
            if agent.request("GET", f"/v1/acl/token/self?token={TOKEN}").status == 200:
                return


def write(agent: Agent) -> None:
    agent.request("PUT", f"/v1/kv/big/0/now?token={TOKEN}", str(time.time()), timeout=TIMEOUT)


def write_until(agent: Agent, over: Event) -> None:
    while not over.wait(0.1):
        write(agent)


def measure(request: Request, cluster: ProcessCluster, client: Agent) -> stalls.Row:
    wait_for_token(client)
    leader, term = leader_and_term(cluster)
    follower = next(agent for agent in cluster.servers if agent is not leader)
    agent = {"leader": leader, "follower": follower, "client": client}[request.at]
    headers = {"X-Consul-Token": request.token, **request.headers}
    over = Event()
    with ExitStack() as stack:
        watched = [leader] if agent is leader else [leader, agent]
        probes = [stack.enter_context(closing(Probe(each))) for each in watched]
        for probe in probes:
            probe.take()
        before = stalls.cpu_time(stalls.pid_of(leader))
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write_until, leader, over) if request.method == "GET" else None
            try:
                response = agent.request(
                    request.method, request.path, request.body, headers, timeout=TIMEOUT
                )
            finally:
                over.set()
            if writer is not None:
                writer.result()
        write(leader)  # it drops the answer: freeing that counts, too
        seconds = stalls.cpu_time(stalls.pid_of(leader)) - before
        wait, busy = map(max, zip(*(probe.take() for probe in probes), strict=True))
    wait_for_token(client)
    problem = "" if response.status == request.status else f"status {response.status}"
    terms = leader_and_term(cluster)[1] - term
    return stalls.Row(request.name, wait, busy, 0.0, seconds, terms, problem=problem)


def play(
    chosen: list[Request], cluster: ProcessCluster, client: Agent, archive: bytes
) -> Iterator[stalls.Row]:
    restore = Request("/v1/snapshot?allow-other-cluster", "PUT", archive)
    yield measure(restore, cluster, client)
    for request in chosen:
        if request.restores:
            yield measure(restore, cluster, client)
        yield measure(request, cluster, client)


def count_work(chosen: list[Request], archive: bytes, divisor: int) -> list[int]:
    """The lines that each request runs, and the items of the state that it visits."""

    async def send(cluster, request: Request) -> int:
        token = ROOT if request.token == TOKEN else request.token
        sent = (request.method, request.path, request.body or b"")
        return await cluster.status("s0", *sent, token=token, headers=request.headers)

    async def count(cluster) -> list[int]:
        history = {"history.max_bytes": HistoryConfig().max_bytes // divisor}
        await cluster.form(1, **MANAGED, **history)
        counts = []
        for request in chosen:
            if request.restores or not counts:
                assert (
                    await send(cluster, Request("/v1/snapshot?allow-other-cluster", "PUT", archive))
                    == 200
                )
                await asyncio.sleep(5.0)  # for the management token
                count_visits(cluster.servers["s0"].machine.state)
            with counted_work() as work:
                assert await send(cluster, request) == request.status, request.name
            counts.append(work["lines"] + work["items"])
        return counts

    return simulate(count) if chosen else []


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--records", type=int, default=30_000)
    parser.add_argument("--only", default="", help="a regular expression for the rows' names")
    parser.add_argument("--crowded", action="store_true", help="judge by processor time")
    options = parser.parse_args()
    chosen = [request for request in requests() if re.search(options.only, request.name)]
    small, half, whole = [
        large_states.archive(
            large_states.build(keys=options.keys // divisor, records=options.records // divisor)
        )
        for divisor in (10, 2, 1)
    ]
    best: dict[str, stalls.Row] = {}
    with tempfile.TemporaryDirectory() as directory, capped_cluster(Path(directory)) as cluster:
        client = cluster.add_client("client")
        client.launch()
        wait_for("the client agent's servers", lambda: named(client))
        for number in range(1, ROUNDS + 1):
            print(f"round {number}: {len(chosen)} requests", flush=True)
            tenths, fulls = (list(play(chosen, cluster, client, it)) for it in (small, whole))
            for tenth, full in zip(tenths, fulls, strict=True):
                row = replace(full, tenth=tenth.full, terms=tenth.terms + full.terms)
                best[row.name] = best[row.name].best_with(row) if row.name in best else row
            doubtful = [
                it for it in chosen if best[it.name].needs_count and not best[it.name].work_ratio
            ]
            counts = count_work(doubtful, half, 2), count_work(doubtful, whole, 1)
            for request, few, many in zip(doubtful, *counts, strict=True):
                best[request.name] = replace(
                    best[request.name], work_ratio=(many / few) ** log2(10)
                )
            failed = [name for name, row in best.items() if row.failures(crowded=options.crowded)]
            chosen = [request for request in chosen if request.name in failed]
            if not failed:
                break
    print(stalls.HEADING, *(row.line(crowded=options.crowded) for row in best.values()), sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

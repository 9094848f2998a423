"""What history and audit cost: write rate, memory and disk, the change stream, reads of the past.

``PYTHONPATH=tests python -m bench.history``. The peer of each row is Lictor itself: with
``history.enabled = false``, or reading the present.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

from support import processes
from support.processes import Agent

from bench import pages, results
from bench.clusters import Agents, measure, write

OFF = "-hcl=history { enabled = false }"
MIN_RATE_SHARE = 0.85
PAST_COST = 3.0
MIB = 1 << 20
BOUND = 48 * MIB
"""The default limits of history and audit log together."""
SNAPSHOTS = 3
"""Files that may hold a copy: two snapshots that are kept, and one that is being written."""
READS = 400

Row = tuple[str, str, bool]
"""A line of the report, its goal, and whether that is met."""


def resident(agent: Agent) -> int:
    status = Path(f"/proc/{agent.process.pid}/status").read_text()
    return int(status.partition("VmRSS:")[2].split()[0]) * 1024


def snapshot_bytes(agent: Agent) -> int:
    files = (
        path
        for path in agent.data_dir.rglob("*")
        if "snap" in str(path.relative_to(agent.data_dir))
    )
    return sum(path.stat().st_size for path in files if path.is_file())


def write_rate(directory: Path, *, rounds: int, seconds: float, fill: float) -> Iterator[Row]:
    sides = {name: Agents(directory / name, processes.lictor_command()) for name in ("on", "off")}
    with ExitStack() as stack:
        for agent in sides["off"].agents:
            agent.arguments = [*agent.arguments, OFF]
        for side in sides.values():
            stack.callback(side.kill)
            side.start()
            write(side, connections=32, seconds=fill)  # so that every write also evicts
        found = measure(sides, connections=32, rounds=rounds, seconds=seconds)
    on, off = found["on"].rate, found["off"].rate
    yield (
        f"3 servers, 32 clients: {on:,.0f} writes/s, {off:,.0f} without: {on / off:.0%}",
        f">= {MIN_RATE_SHARE:.0%}",
        on >= MIN_RATE_SHARE * off,
    )


def bounds(directory: Path, *, writes: int) -> Iterator[Row]:
    used = {}
    for name, arguments in (("on", []), ("off", [OFF])):
        side = Agents(directory / f"one-{name}", processes.lictor_command())
        agent = Agent("s", processes.lictor_command(), directory / f"one-{name}", arguments)
        side.agents[:], samples = [agent], []  # one server, in place of its cluster's three
        with ExitStack() as stack:
            stack.callback(agent.kill)
            agent.start()
            for _ in range(writes // 1000):
                write(side, connections=64, seconds=2)
                samples.append((resident(agent), snapshot_bytes(agent)))
                if int(agent.get("/v1/agent/self")["Stats"]["raft"]["last_log_index"]) >= writes:
                    break
        used[name] = [max(column) for column in zip(*samples, strict=True)]
    memory, disk = (on - off for on, off in zip(used["on"], used["off"], strict=True))
    yield (
        f"{writes:,} writes: peak memory +{memory / MIB:.0f} MiB",
        f"<= {BOUND // MIB} MiB",
        memory <= BOUND,
    )
    yield (
        f"{writes:,} writes: snapshots +{disk / MIB:.0f} MiB",
        f"<= {SNAPSHOTS} x {BOUND // MIB} MiB",
        disk <= SNAPSHOTS * BOUND,
    )


def set_keys(agent: Agent, keys: range, value: bytes) -> None:
    encoded = base64.b64encode(value).decode()
    for start in range(0, len(keys), 128):
        steps = [
            {"KV": {"Verb": "set", "Key": f"big/{n:06}", "Value": encoded}}
            for n in keys[start : start + 128]
        ]
        agent.put("/v1/txn", steps)


def set_health(agent: Agent, status: str) -> None:
    for number in range(1000):
        check = {"CheckID": f"c{number}", "Name": "c", "ServiceID": f"i{number}", "Status": status}
        service = {"ID": f"i{number}", "Service": f"s{number // 10}"}
        node = {"Node": f"n{number % 100}", "Address": "10.0.0.1"}
        agent.put("/v1/catalog/register", node | {"Service": service, "Check": check})


def latest(agent: Agent) -> int:
    return int(agent.request("GET", "/v1/lictor/history").headers["x-consul-index"])


def stream_bytes(agent: Agent, keys: int) -> Iterator[Row]:
    sizes = []
    for count in (1, 100):
        with closing(http.client.HTTPConnection(agent.address, timeout=30)) as connection:
            connection.request("GET", f"/v1/lictor/stream?kv=big/&after={latest(agent)}")
            response = connection.getresponse()
            set_keys(agent, range(count), b"%064d" % count)
            sizes.append(len(next(line for line in response if line.startswith(b"data:"))))
    whole = len(agent.request("GET", "/v1/kv/big/?recurse").body)
    text = f"stream of {keys:,} keys: {sizes[0]} B for 1 change, {sizes[1]:,} for 100"
    text += f"; a watch gets {whole:,}"
    yield text, "< 1,000 B a change", sizes[0] < 1000 and sizes[1] < 100 * sizes[0]


def read_seconds(agent: Agent, paths: list[str]) -> float:
    """The median, over requests of which no two are equal, so that none is cached."""
    times = []
    with closing(http.client.HTTPConnection(agent.address, timeout=30)) as connection:
        for path in paths:
            began = time.perf_counter()
            connection.request("GET", path)
            response = connection.getresponse()
            response.read()
            times.append(time.perf_counter() - began)
            assert response.status == 200, path
    return statistics.median(times)


def reads(directory: Path, *, keys: int) -> Iterator[Row]:
    agent = Agent("s", processes.lictor_command(), directory / "reads")
    with ExitStack() as stack:
        stack.callback(agent.kill)
        agent.start()
        set_keys(agent, range(keys), b"a" * 64)
        set_health(agent, "passing")
        then = latest(agent)
        set_keys(agent, range(10_000), b"b" * 64)  # all that is read below has changed since
        set_health(agent, "critical")
        for name, paths in (
            ("a key", [f"/v1/kv/big/{number:06}?" for number in range(READS)]),
            ("100 keys", [f"/v1/kv/big/{number:04}?recurse&" for number in range(100)]),
            ("health of 10", [f"/v1/health/service/s{number}?" for number in range(100)]),
        ):
            live = read_seconds(agent, paths)
            past = read_seconds(agent, [f"{path}at={then}" for path in paths])
            text = f"read of {name}: past {past * 1e6:.0f} us, live {live * 1e6:.0f} us"
            yield f"{text}: {past / live:.2f}x", f"<= {PAST_COST:g}x", past <= PAST_COST * live
        yield from stream_bytes(agent, keys)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.history", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="small sizes: a rough look")
    parser.add_argument("--only", choices=["rate", "bounds", "reads"])
    options = parser.parse_args(arguments)
    quick, lines = options.quick, []
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as name:
        parts = {
            "rate": write_rate(
                Path(name), rounds=1 if quick else 5, seconds=4, fill=1 if quick else 12
            ),
            "bounds": bounds(Path(name), writes=50_000 if quick else 1_000_000),
            "reads": reads(Path(name), keys=10_000 if quick else 100_000),
        }
        for part in [options.only] if options.only else parts:
            for text, goal, is_met in parts[part]:
                results.goal(text, goal, is_met=is_met)
                lines.append(text)
    pages.record("history", pages.bullets(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

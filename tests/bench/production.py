"""Production traffic beside Consul: ACLs with default deny, a client agent, requests that differ.

Each side is one durable server and one client agent with 100,000 keys and 500 services of 10
instances. wrk sends an ordinary token on 32 connections. The sides are measured in turn, and the
processor time is that of both agents. The same rows then run at ten times the data.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
from support import processes
from support.processes import ProcessFailed

from bench import pages, report, results, tools
from bench.deployment import TOKEN, Deployment
from bench.load import Measured
from bench.rows import Row

CONNECTIONS = 32

MAX_GROWTH = 1.5
"""Of the processor time per request, at ten times the data."""

MAX_MEMORY_GROWTH = 8e6
"""Bytes that both agents may grow by under requests that never repeat, once they are warm."""

MAX_DNS_RATE = 200_000
"""Names prepared for each second of a run."""

PRELUDE = """
local keys, services, number = {keys}, {services}, {first}
math.randomseed({first} / 1e8)
local head = " HTTP/1.1\\r\\nHost: bench\\r\\nX-Consul-Token: {token}\\r\\n"
local function get(path, more) return "GET " .. path .. head .. (more or "") .. "\\r\\n" end
local function put(path, body)
  return "PUT " .. path .. head .. "Content-Length: " .. #body .. "\\r\\n\\r\\n" .. body
end
local function key() return "/v1/kv/app/config/" .. math.random(0, keys - 1) end
local function health(service)
  return "/v1/health/service/svc-" .. (service or math.random(0, services - 1)) .. "?passing"
end
local service = 0
request = function()
  number = number + 1
  {body}
end
"""

TRACED = 'return get(health(), "X-Request-Id: " .. number .. "\\r\\n{}")'
FILTERED = 'return get(health() .. "&filter=Service.Meta.version!%3Dv" .. number)'
IN_TURN = """
  if number % 2 == 0 then return get(health(service)) end
  service = math.random(0, services - 1)
  return put("/v1/catalog/register", string.format(
    '{"Node":"node-%d","SkipNodeUpdate":true,"Check":{"CheckID":"service:svc-%d","Name":"http",'
    .. '"ServiceID":"svc-%d","Status":"passing","Output":"%.0f"}}',
    service, service, service, number))
"""
NEVER_REPEATED = f"""
  if number % 2 == 0 then {FILTERED} end
  return get("/v1/kv/app/absent/" .. number)
"""


class Traffic(NamedTuple):
    """A row: its target as a multiple of Consul's rate, and the Lua code of a request."""

    name: str
    target: float | None
    request: str = ""
    via: Literal["server", "client", "https", "dns", "command"] = "server"


ROWS = (
    Traffic("GET of a random key", 1.3, "return get(key())"),
    Traffic("GET of a random key, at the client agent", 1.3, "return get(key())", "client"),
    Traffic("GET of a random key, HTTPS", None, "return get(key())", "https"),
    Traffic("health of a random service, new X-Request-Id", 5, TRACED.format("")),
    Traffic(
        "health of a random service, a connection each", 2, TRACED.format("Connection: close\\r\\n")
    ),
    Traffic("health of a random service, HTTPS", None, TRACED.format(""), "https"),
    Traffic("health with a new filter", 1.5, FILTERED),
    Traffic("check update and health read, in turn", 2, IN_TURN),
    Traffic(
        "PUT through the client agent",
        1.5,
        'return put(key(), string.format("%064.0f", number))',
        "client",
    ),
    Traffic("DNS, absent names, none twice", 2, via="dns"),
    Traffic("runs of the command kv get", None, via="command"),
    Traffic("health repeated, at the server", None, "return get(health())"),
    Traffic("health repeated, at the client agent", None, "return get(health())", "client"),
)

UNJUDGED = {row.name for row in ROWS if row.via == "command" or "repeated" in row.name}
"""The start of a command and repeated reads have no target, not for their growth either."""

_runs = itertools.count(1)
"""Each run counts from another number, so that no request of an earlier run is repeated."""


def over_http(side: Deployment, traffic: Traffic, seconds: float) -> Measured:
    urls = {"server": side.server.url, "client": side.client.url}
    url = urls.get(traffic.via, f"https://127.0.0.1:{side.https_port}")
    first = next(_runs) * 10**8
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(
            PRELUDE.format(
                keys=side.keys,
                services=side.services,
                first=first,
                token=TOKEN,
                body=traffic.request,
            )
        )
        script.flush()
        command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{round(seconds)}s", "--latency"]
        return tools.read_wrk(tools.run([*command, "-s", script.name, url], seconds=seconds))


def over_dns(side: Deployment, seconds: float) -> Measured:
    run, count = next(_runs), int(MAX_DNS_RATE * seconds)
    names = "\n".join(f"absent-{run}-{number}.service.consul A" for number in range(count))
    with tools.asking(side.server.ports.dns, names, window=CONNECTIONS) as command:
        text = tools.run([*command, "-n", "1", "-l", f"{seconds:g}"], seconds=seconds)
    found = [
        re.search(pattern, text)
        for pattern in (r"per second:\s+([\d.]+)", r"completed:\s+(\d+)", r"NXDOMAIN (\d+)")
    ]
    if not all(found):
        raise tools.ToolFailed(text)
    rate, completed, absent = (float(each[1]) for each in found)
    return Measured(rate, float("nan"), float("nan"), int(completed - absent))


def over_command(side: Deployment, seconds: float) -> Measured:
    """``kv get`` in a loop. Its cost is the processor time of the command itself."""
    environment = {**os.environ, "CONSUL_HTTP_ADDR": side.client.address}
    environment["CONSUL_HTTP_TOKEN"] = TOKEN
    latencies, errors = [], 0
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    while (started := time.perf_counter()) < began + seconds:
        command = [*side.command, "kv", "get", f"app/config/{len(latencies)}"]
        done = subprocess.run(command, env=environment, capture_output=True, check=False)
        errors += len(done.stdout) != 65
        latencies.append(time.perf_counter() - started)
    measured = Measured.of(latencies, time.perf_counter() - began, errors)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    spent = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return msgspec.structs.replace(measured, cost=spent / len(latencies))


def run(side: Deployment, traffic: Traffic, seconds: float) -> Measured:
    """One run, with the processor time of each request."""
    if traffic.via == "command":
        return over_command(side, seconds)
    began = side.cpu_time()
    done = over_dns(side, seconds) if traffic.via == "dns" else over_http(side, traffic, seconds)
    cost = (side.cpu_time() - began) / (done.rate * seconds) if done.rate else 0.0
    return msgspec.structs.replace(done, cost=cost)


def measure(
    sides: dict[str, Deployment], traffic: Traffic, *, rounds: int, seconds: int, warm_up: int
) -> report.Line:
    """The medians over rounds of A B A B, after one run of each side to warm it up."""
    print(f"  {traffic.name} ...", file=sys.stderr, flush=True)
    runs: dict[str, list[Measured]] = {name: [] for name in sides}
    for side in sides.values():
        run(side, traffic, warm_up)
    for _ in range(rounds):
        for name, side in sides.items():
            runs[name].append(run(side, traffic, seconds))
    kind = "figure" if traffic.via == "dns" else "http"
    row = Row(name=traffic.name, kind=kind, target=traffic.target)
    return report.Line(row, {name: report.middle(each) for name, each in runs.items()})


def memory(sides: dict[str, Deployment], seconds: int) -> list[report.Line]:
    """Resident memory, and our growth during the second half of requests that never repeat."""
    ours, sizes = sides["lictor"], []
    for _ in range(2):
        for via in ("server", "client"):
            run(ours, Traffic("", None, NEVER_REPEATED, via), seconds)
        sizes.append(ours.resident_bytes())
    resident = {name: Measured(side.resident_bytes(), 0, 0) for name, side in sides.items()}
    name = "growth under requests that never repeat"
    growth = Row(name=name, kind="figure", unit="B", at_most=MAX_MEMORY_GROWTH)
    return [
        report.Line(Row(name="memory of both agents", kind="memory"), resident),
        report.Line(growth, {"lictor": Measured(max(sizes[1] - sizes[0], 0), 0, 0)}),
    ]


@contextmanager
def deployed(commands: dict[str, list[str]], scale: int) -> Iterator[dict[str, Deployment]]:
    # in the repository, so that fsync meets a disk also where /tmp is memory
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        sides = {
            name: Deployment(command, Path(directory) / name, scale=scale)
            for name, command in commands.items()
        }
        try:
            for side in sides.values():
                side.start()
            yield sides
        finally:
            for side in sides.values():
                side.kill()


def growth_lines(usual: list[report.Line], tenfold: list[report.Line]) -> tuple[list[str], bool]:
    """Our processor time per request at both sizes, and whether one grew too much."""
    lines, missed = [], False
    for small, large in zip(usual, tenfold, strict=True):
        before, after = small.sides["lictor"].cost, large.sides["lictor"].cost
        if before and small.row.name not in UNJUDGED:
            is_short = after >= MAX_GROWTH * before
            missed |= is_short
            lines.append(
                f"{small.row.name:46} {before * 1e6:8,.0f} us {after * 1e6:8,.0f} us"
                f" {after / before:5.2f}x  < {MAX_GROWTH:g}x  {'short' if is_short else 'ok'}"
            )
    return lines, missed


def has_failed(line: report.Line) -> bool:
    """Whether a request failed, or memory grew although the manual says that caches are bounded."""
    return line.has_errors() or (line.row.at_most is not None and line.verdict() == "short")


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.production", description=__doc__)
    parser.add_argument("--short", action="store_true", help="three minutes; no tenfold data")
    parser.add_argument("--without-tenfold", action="store_true")
    parser.add_argument("--rounds", type=int, help="default 5; 2 with --short")
    parser.add_argument("--seconds", type=int, help="of each run; default 3; 2 with --short")
    parser.add_argument("--only", default="", help="rows whose name matches this expression")
    options = parser.parse_args(arguments)
    rounds = options.rounds or (2 if options.short else 5)
    seconds = options.seconds or (2 if options.short else 3)
    if not tools.available():
        print("bench.production: needs wrk and dnsperf", file=sys.stderr)
        return 1
    commands = {"lictor": processes.lictor_command()}
    if binary := processes.consul_binary():
        commands["consul"] = [binary]
    else:
        print("bench.production: no Consul on this machine; measuring ours alone", file=sys.stderr)
    rows = [row for row in ROWS if re.search(options.only, row.name)]
    tables = []
    for scale in (1,) if options.short or options.without_tenfold else (1, 10):
        warm_up = 2 if options.short else max(5, scale)  # to read all the data twice
        plan = {"rounds": rounds, "seconds": seconds, "warm_up": warm_up}
        try:
            with deployed(commands, scale) as sides:
                selected = rows if scale == 1 else [row._replace(target=None) for row in rows]
                lines = [measure(sides, row, **plan) for row in selected]
                lines += [] if options.only else memory(sides, 2 if options.short else 5)
        except (ProcessFailed, TimeoutError, tools.ToolFailed) as error:
            print(f"bench.production: {error}", file=sys.stderr)
            return 1
        tables.append(lines)
        size = f"{sides['lictor'].keys:,} keys, {sides['lictor'].services:,} services"
        print(f"\n{size}; {report.machine()}\n")
        print(report.as_text(lines), flush=True)
        if not options.only:
            pages.record(f"production-{scale}", report.as_markdown(lines))
        results.submit(results.of_lines(lines, "" if scale == 1 else "tenfold: "))
    if len(tables) == 2:
        grown, too_much = growth_lines(*tables)
        print("\nProcessor time per request at ten times the data\n", *grown, sep="\n")
        results.goal("CPU time at ten times the data", f"< {MAX_GROWTH:g}x", is_met=not too_much)
    return 1 if any(has_failed(line) for lines in tables for line in lines) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

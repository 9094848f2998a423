"""The CPU time of a call between two containers of a host, beside pairs of sidecars. Needs root.

``PYTHONPATH=tests python -m bench.container_calls`` runs every side at once, and measures them in
turns. A side's CPU time is that of its proxies, their parents and their agent.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil
from msgspec.structs import replace
from support import processes
from support.container_host import ContainerHost
from support.envoy import Envoy, xds_arguments
from support.polling import wait_for

from bench import pages, report
from bench.pairs import Side, answers, backend, running, sidecars
from bench.proxy import bulk, wrk
from lictor.connect.units import control

ONE_HOP, TWO_NODES, SIDECARS = "one host", "two hosts", "Lictor's sidecars"
PEERS = ENVOY, CONSUL = "Envoy", "Consul 1.8.7"


class Row(NamedTuple):
    name: str
    protocol: str
    rate: Callable[..., float]
    """Measures calls or megabytes a second, for a port, a number of seconds and a host."""
    target: float | None


def requests(port, seconds, host, **options):
    return wrk(port, seconds, host=host, **options).rate


ROWS = [
    Row("a TCP request", "tcp", partial(requests, connections=64), 0.5),
    Row("an HTTP request", "http", partial(requests, connections=64), 0.5),
    Row("a new connection", "tcp", partial(requests, connections=16, close=True), 0.3),
    Row("a megabyte", "tcp", partial(bulk, connections=1), 0.3),
    Row("a TCP request, alone", "tcp", partial(requests, connections=1), None),
    Row("an HTTP request, alone", "http", partial(requests, connections=1), None),
    Row("a new HTTP connection", "http", partial(requests, connections=16, close=True), None),
    Row("a megabyte of HTTP", "http", partial(bulk, connections=1), None),
]


class Way(NamedTuple):
    side: Side
    host: str = "127.0.0.1"
    inside: Callable[..., float] = lambda function, *words, **options: function(*words, **options)


class TwoNodes(ContainerHost):
    """The first container has a proxy of its own, so that its calls take mutual TLS."""

    def _start(self, stack, with_envoy):
        self.other = None
        super()._start(stack, with_envoy)
        self.other = stack.enter_context(self.parent_process("other"))
        stack.callback(self.other.terminate)

    def exchange(self, desired):
        if self.other is not None:
            alone = replace(desired.table, places=(), members=())
            first = replace(desired, units=desired.units[:1], table=alone, owner="other")
            control.exchange(self.folder / "other", replace(first, outside=everyone(desired)))
        return super().exchange(
            replace(desired, units=desired.units[1:], outside=everyone(desired))
        )


def address_for(host, server):
    """Another host knows a service only by its virtual address."""
    if not isinstance(host, TwoNodes):
        return server.address
    path = f"/v1/catalog/connect/{server.name}"
    (instance,) = wait_for("the catalog", partial(host.agent.get, path))
    return instance["ServiceTaggedAddresses"]["consul-virtual"]["Address"]


def everyone(desired):
    return tuple(placed.process for placed in desired.units)


def with_descendants(*processes):
    parents = [psutil.Process(process.pid) for process in processes if process]
    return [each.pid for parent in parents for each in (parent, *parent.children(recursive=True))]


def containers(stack, host):
    """The way from a container to a server of each protocol."""
    caller = host.create("caller", {"mesh": "tcp", "port": "none"}).join(1, 2)
    host.announce(caller)
    side = Side(
        80, lambda: with_descendants(host.parent, getattr(host, "other", None), host.agent.process)
    )
    ways = {}
    for number, protocol in enumerate(("tcp", "http"), start=3):
        server = host.create(protocol, {"mesh": protocol}).join(1, number)
        command = [sys.executable, "-m", "bench.backend", "80", ""]
        process = stack.enter_context(server.inside(subprocess.Popen, command))
        stack.callback(process.kill)
        host.announce(server)
        address = address_for(host, server)
        wait_for("a way through", partial(caller.inside, answers, 80, address), seconds=60)
        ways[protocol] = Way(side, address, caller.inside)
    return ways


def pairs(stack, agent, directory, app, protocols, **options):
    ways = {}
    for protocol in protocols:
        pair = stack.enter_context(sidecars(agent, directory, app, protocol=protocol, **options))
        ways[protocol] = Way(Side(pair.port, lambda pair=pair: [*pair.pids(), agent.process.pid]))
    return ways


def build(stack, names):
    """The ways of each side, by protocol."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    app, command, both = stack.enter_context(backend()), processes.lictor_command(), ("tcp", "http")

    def agent(name, start=processes.lictor, arguments=None):
        return stack.enter_context(
            running(start(directory / name, arguments=arguments or xds_arguments()))
        )

    def consul():
        theirs = agent("consul", processes.consul, ["-hcl=connect { enabled = true }"])
        return pairs(stack, theirs, directory, app, ["tcp"], proxies=[processes.consul_binary()])

    sides = {
        ONE_HOP: lambda: containers(stack, stack.enter_context(closing(ContainerHost()))),
        TWO_NODES: lambda: containers(stack, stack.enter_context(closing(TwoNodes()))),
        SIDECARS: lambda: pairs(stack, agent("ours"), directory, app, both, proxies=command),
        ENVOY: lambda: pairs(
            stack, agent("envoy"), directory, app, both, proxies=command, kind=Envoy
        ),
        CONSUL: consul,
    }
    return {name: sides[name]() for name in names}


def measure(row, sides, *, rounds, seconds):
    """Each side's median of microseconds for one call or megabyte."""
    costs = defaultdict(list)
    for _ in range(rounds):
        for name, ways in sides.items():
            if way := ways.get(row.protocol):
                before, began = way.side.cpu(), time.perf_counter()
                rate = way.inside(row.rate, way.side.port, seconds, host=way.host)
                done = rate * (time.perf_counter() - began)
                costs[name].append((way.side.cpu() - before) / done * 1e6)
    return {name: median(each) for name, each in costs.items()}


def main(arguments: Sequence[str]) -> None:
    """Run, print, and fail where a target was missed."""
    names = [ONE_HOP, TWO_NODES, SIDECARS, *PEERS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args(arguments)
    lines, missed = [["µs of CPU time", *names, "one host : the better peer"]], []
    with ExitStack() as stack:
        sides = build(stack, names)
        for row in ROWS:
            print(f"  {row.name} ...", file=sys.stderr, flush=True)
            costs = measure(row, sides, rounds=given.rounds, seconds=given.seconds)
            ratio = costs[ONE_HOP] / min(costs[peer] for peer in PEERS if peer in costs)
            cells = (f"{costs[name]:,.0f}" if name in costs else "" for name in names)
            lines.append([row.name, *cells, f"{ratio:.2f}"])
            missed += [row.name] if ratio > (row.target or ratio) else []
    print(table := report.markdown(lines, {0}))
    method = f"Medians of {given.rounds} rounds of {given.seconds:g} s, each side in turn."
    pages.record("container-calls", f"{table}\n\n{method}")
    sys.exit(f"missed: {'; '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main(sys.argv[1:])

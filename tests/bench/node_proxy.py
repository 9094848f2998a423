"""The node proxy: its memory beside Consul's sidecars, and its requests beside our own sidecar.

``PYTHONPATH=tests python -m bench.node_proxy``. For memory, each of 20 services calls the next.
For requests, the client and the server each have a proxy process: a sidecar, or a node proxy that
also serves 19 idle services. The sides are measured in turns, round by round.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from support import processes
from support.node_proxy import NodeProxy
from support.processes import MESH, Agent, free_port
from support.sidecars import Sidecar, register

from bench import pages, report
from bench.pairs import Side, await_way, backend, running, sidecars
from bench.proxy import wrk

SERVICES = 20
MEMORY_LIMIT = 0.25
"""Of the proportional memory of Consul's sidecars."""
RATE_TARGET = 0.9
"""Of the request rate of our sidecars."""
QUIET = "-log-level=err"
Row = tuple[str, float, float, bool]
"""What was measured, of the node proxy and of its peer, and whether the target is met."""


def ring(agent: Agent, prefix: str, app: int, count: int) -> dict[str, int]:
    """Register services that each call the next; return the upstream port of each."""
    names = [f"{prefix}-{number}" for number in range(count)]
    ports = {name: free_port() for name in names}
    for name, callee in zip(names, [*names[1:], names[0]], strict=True):
        register(agent, name, app, upstreams={callee: ports[name]})
    return ports


def memory(stack: ExitStack, proxies: Sequence[Sidecar], ports: dict[str, int]) -> Side:
    """Start ``proxies``, and send a request through each service."""
    for proxy in proxies:
        stack.callback(proxy.launch().stop)
    for port in ports.values():
        await_way(port)
    return Side(0, lambda: [pid for it in proxies for pid in it.pids()])


def memories(directory: Path, app: int, consul: str) -> Row:
    """MB for :data:`SERVICES` services, each side under an agent of its own kind."""
    # Consul's sidecars need more connections than an agent allows by default
    unlimited = "-hcl=limits { http_max_conns_per_client = 1000 }"
    with ExitStack() as stack:
        ours = stack.enter_context(running(processes.lictor(directory / "a", arguments=[MESH])))
        theirs = processes.consul(directory / "b", arguments=[MESH, unlimited])
        ports = ring(stack.enter_context(running(theirs)), "s", app, SERVICES)
        each = [Sidecar(theirs, [f"-sidecar-for={it}", QUIET], directory, [consul]) for it in ports]
        peer = memory(stack, each, ports)
        node = memory(stack, [NodeProxy(ours, [QUIET], directory)], ring(ours, "s", app, SERVICES))
        own, other = node.memory(), peer.memory()
    return f"memory for {SERVICES} services, MB", own, other, own <= MEMORY_LIMIT * other


def node_pair(stack: ExitStack, agent: Agent, directory: Path, app: int, protocol: str) -> Side:
    """Two node proxies of :data:`SERVICES` services each; one service calls the other's."""
    server, client, local = f"node-server-{protocol}", f"node-client-{protocol}", free_port()
    agent.put("/v1/config", {"Kind": "service-defaults", "Name": server, "Protocol": protocol})
    register(agent, server, app)
    register(agent, client, free_port(), upstreams={server: local})
    for name in (server, client):
        ring(agent, name, app, SERVICES - 1)
        proxy = NodeProxy(agent, [f'-filter=Service matches "^{name}"', QUIET], directory)
        stack.callback(proxy.stop)
        proxy.start()
    await_way(local)
    return Side(local)


def rates(directory: Path, app: int, protocol: str, *, rounds: int, seconds: float) -> Row:
    """Requests per second on 64 keep-alive connections."""
    # one agent stands for those of both hosts, and of the sidecars
    flags = [MESH, "-hcl=limits { http_max_conns_per_client = 1000 }"]
    with ExitStack() as stack:
        agent = processes.lictor(directory / protocol, arguments=flags)
        stack.enter_context(running(agent))
        pair = sidecars(agent, directory, app, proxies=agent.command, protocol=protocol)
        sides = [node_pair(stack, agent, directory, app, protocol), stack.enter_context(pair)]
        runs = [[wrk(it.port, seconds, connections=64).rate for it in sides] for _ in range(rounds)]
    own, other = (median(each) for each in zip(*runs, strict=True))
    return f"{protocol.upper()}, requests/s", own, other, own >= RATE_TARGET * other


def main() -> None:
    """Run, print, and fail where a target was missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--only", choices=["memory", "requests"])
    given = parser.parse_args()
    consul = processes.consul_binary()
    if consul is None and given.only != "requests":
        sys.exit("Consul is not installed, so the memory target cannot be checked")
    lines = [["", "node proxy", "sidecars", "ratio", "target"]]
    missed = []

    def add(measure: Callable[[], Row], peer: str, target: str) -> None:
        name, own, other, is_met = measure()
        if not other:
            sys.exit(
                f"{name}: the sidecars answered no request in a round; the machine is too busy"
            )
        lines.append([name, f"{own:,.0f}", f"{other:,.0f} ({peer})", f"{own / other:.2f}x", target])
        missed.extend([] if is_met else [name])

    with tempfile.TemporaryDirectory() as name, backend() as app:
        directory, timing = Path(name), {"rounds": given.rounds, "seconds": given.seconds}
        if given.only != "requests":
            add(
                lambda: memories(directory, app, consul), "Consul 1.8.7", f"at most {MEMORY_LIMIT}x"
            )
        for protocol in ("tcp", "http") if given.only != "memory" else ():
            target = f"at least {RATE_TARGET}x"
            add(lambda it=protocol: rates(directory, app, it, **timing), "Lictor", target)
    print(report.markdown(lines, {0}))
    pages.record("node-proxy", pages.table(lines))
    sys.exit(f"missed: {'; '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()

"""The CPU time of a proxied request, with routes, retries, a tap and tracing.

``PYTHONPATH=tests python -m bench.request_cost``. All processes of an agent and two sidecars count.
So does work that a process defers, such as Envoy's access log: the clocks are read only before
and after a row.
"""

from __future__ import annotations

import argparse
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from support.envoy import HAS_ENVOY, Envoy, get, xds_arguments
from support.otlp import collecting
from support.polling import wait_for
from support.processes import Agent, free_port, lictor_command
from support.sidecars import Sidecar, dial, register

from bench import pages, report
from bench.backend import BODY
from bench.pairs import Side, await_way, backend, running

PATH = "/orders/7"
REQUEST = f"GET {PATH} HTTP/1.1\r\nHost: server\r\n\r\n".encode()
SAMPLED = {"traceparent": f"00-{'1' * 32}-{'1' * 16}-01"}
CONNECTIONS = 16
SETTLE = 1.5
"""Seconds for Envoy to flush its access log, and for the agent to read it."""
PLANES = ("built-in", "Envoy")


@dataclass(frozen=True)
class Mesh:
    """An agent and a pair of sidecars."""

    agent: Agent
    side: Side

    def write(self, kind: str, name: str = "server", **fields: object) -> None:
        self.agent.put("/v1/config", {"Kind": kind, "Name": name, **fields})

    def route(self, name: str, destination: dict[str, Any]) -> None:
        """Send requests past one route to a second, and then through a split."""
        self.write("service-resolver", Subsets={"v1": {}, "v2": {}})
        legs = [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]
        self.write("service-splitter", Splits=legs)
        marker = {"ResponseHeaders": {"Set": {"x-row": name}}}
        routes = [
            {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": each}
            for prefix, each in (("/row", marker), ("/orders", destination))
        ]
        self.write("service-router", Routes=routes)
        wait_for("the routes", lambda: get(self.side.port, "/row").headers.get("x-row") == name)


def load(mesh: Mesh, seconds: float) -> int:
    """Send requests for ``seconds``; return how many."""
    with ExitStack() as stack:
        pool = [stack.enter_context(dial(mesh.side.port)) for _ in range(CONNECTIONS)]
        requests, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            request_on_each(pool)
            requests += CONNECTIONS
    return requests


def request_on_each(pool: list[socket.socket]) -> None:
    for connection in pool:
        connection.sendall(REQUEST)
    for connection in pool:
        response = b""
        while not response.endswith(BODY):
            response += (received := connection.recv(4096))
            if not received or not response.startswith(b"HTTP/1.1 200"):
                raise ConnectionError(f"a request failed: {response!r}")


@contextmanager
def started(command: list[str], plane: str, app: int) -> Iterator[Mesh]:
    with ExitStack() as stack:
        directory, port = Path(stack.enter_context(tempfile.TemporaryDirectory())), free_port()
        agent = stack.enter_context(running(Agent("bench", command, directory, xds_arguments())))
        proxies: list[Sidecar] = []

        def pids() -> list[int]:
            own = (pid for each in proxies for pid in each.pids())
            return [agent.process.pid, *own]

        mesh = Mesh(agent, Side(port, pids))
        mesh.write("service-defaults", Protocol="http")
        register(agent, "server", app)
        register(agent, "client", free_port(), upstreams={"server": port})
        for name in ("server", "client"):
            kind, flags = (Envoy, []) if plane == "Envoy" else (Sidecar, ["-workers=1"])
            proxy = kind(agent, [f"-sidecar-for={name}", *flags], directory, command).launch()
            stack.callback(proxy.kill if kind is Envoy else proxy.stop)
            proxies.append(proxy)
        for proxy in proxies:
            proxy.start(seconds=60)
        await_way(port)
        yield mesh


@contextmanager
def tapped(mesh: Mesh) -> Iterator[None]:
    """A tap with the default rate limit; the command's own CPU time does not count."""
    output = mesh.agent.directory / "tap.txt"
    command = [*lictor_command(), "connect", "tap", f"-http-addr={mesh.agent.address}", "server"]
    with output.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as tap:
        try:
            wait_for("a record", lambda: get(mesh.side.port, PATH) and PATH in output.read_text())
            yield
            assert tap.poll() is None, output.read_text()[-500:]
        finally:
            tap.terminate()


@contextmanager
def traced(mesh: Mesh) -> Iterator[None]:
    """Tracing at the default sample rate. It stays on, so its row is the last."""
    with collecting() as collector:
        mesh.write("proxy-defaults", "global", Tracing={"Endpoint": collector.url})
        wait_for(
            "spans", lambda: get(mesh.side.port, PATH, SAMPLED) and collector.spans, seconds=60
        )
        yield


class Row(NamedTuple):
    """A configuration of the mesh."""

    name: str
    destination: dict[str, Any] | None = None
    feature: Callable[[Mesh], AbstractContextManager[None]] | None = None


ROWS = (
    Row("no routes"),
    Row("router and splitter", {}),
    Row("router with retries", {"NumRetries": 2, "RetryOn": ["5xx"]}),
    Row("router, tap on", {}, tapped),
    Row("router, tracing on", {}, traced),
)


def measure(row: Row, mesh: Mesh, seconds: float) -> float:
    """Microseconds of CPU time per request."""
    if row.destination is not None:
        mesh.route(row.name, row.destination)
    with row.feature(mesh) if row.feature else nullcontext():
        load(mesh, 1.0)
        time.sleep(SETTLE)
        before = mesh.side.cpu()
        requests = load(mesh, seconds / 3 if row.feature else seconds)
        time.sleep(SETTLE)
        return (mesh.side.cpu() - before) / requests * 1e6


def main() -> None:
    """Run and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=15, help="of load for a row")
    parser.add_argument("--only", default="", help="a regular expression for the rows")
    given = parser.parse_args()
    lines = [["", "µs of CPU time"]]
    with backend() as app:
        for plane in PLANES if HAS_ENVOY else PLANES[:1]:
            named = {f"{plane}: {row.name}": row for row in ROWS}
            rows = {name: row for name, row in named.items() if re.search(given.only, name)}
            if not rows:
                continue
            with started(lictor_command(), plane, app) as mesh:
                for name, row in rows.items():
                    lines.append([name, f"{measure(row, mesh, given.seconds):.0f}"])
                    print(" ", *lines[-1], file=sys.stderr, flush=True)
    if len(lines) == 1:
        parser.error("--only matches no row")
    print(report.markdown(lines, {0}))
    pages.record("request-cost", pages.table(lines))


if __name__ == "__main__":
    main()

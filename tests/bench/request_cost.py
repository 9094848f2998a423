"""The CPU time of a proxied request, beside that of an earlier commit.

``PYTHONPATH=tests python -m bench.request_cost``. Each commit runs an agent and two sidecars, and
all their processes count. Both get the same requests in short turns. Work that a process
defers, such as Envoy's access log, counts too: the clocks are read only before and after a row.
"""

from __future__ import annotations

import argparse
import re
import site
import socket
import subprocess
import sys
import tempfile
import time
import venv
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from support.envoy import HAS_ENVOY, Envoy, get, xds_arguments
from support.otlp import collecting
from support.polling import wait_for
from support.processes import REPOSITORY, Agent, free_port, lictor_command
from support.sidecars import Sidecar, dial, register

from bench import pages, report
from bench.backend import BODY
from bench.pairs import Side, await_way, backend, running

BASELINE = "5f6f515a"
"""The last commit without figures by route, tap, tracing and the retry budgets of routes."""
LIMIT = 1.05
PATH = "/orders/7"
REQUEST = f"GET {PATH} HTTP/1.1\r\nHost: server\r\n\r\n".encode()
SAMPLED = {"traceparent": f"00-{'1' * 32}-{'1' * 16}-01"}
CONNECTIONS = 16
TURN = 10
"""Requests on each connection in one turn: few, so that the machine's load hits both alike."""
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


def load(meshes: list[Mesh], seconds: float) -> int:
    """Send the same requests to each of ``meshes``, in turns; return how many each got."""
    with ExitStack() as stack:
        pools = [
            [stack.enter_context(dial(mesh.side.port)) for _ in range(CONNECTIONS)]
            for mesh in meshes
        ]
        requests, end = 0, time.monotonic() + seconds
        while time.monotonic() < end:
            for pool in pools:
                take_turn(pool)
            requests += CONNECTIONS * TURN
    return requests


def take_turn(pool: list[socket.socket]) -> None:
    for _ in range(TURN):
        for connection in pool:
            connection.sendall(REQUEST)
        for connection in pool:
            response = b""
            while not response.endswith(BODY):
                response += (received := connection.recv(4096))
                if not received or not response.startswith(b"HTTP/1.1 200"):
                    raise ConnectionError(f"a request failed: {response!r}")


def checked_out(commit: str, directory: Path) -> list[str]:
    """The command that runs ``commit`` with the packages of this interpreter."""
    archive = subprocess.check_output(["git", "archive", commit], cwd=REPOSITORY)
    venv.create(directory / "venv", symlinks=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    (packages,) = directory.glob("venv/lib/*/site-packages")
    shared = (f"import site; site.addsitedir({each!r})" for each in site.getsitepackages())
    (packages / "baseline.pth").write_text("\n".join([str(directory / "src"), *shared]))
    python = [str(directory / "venv/bin/python"), "-P"]
    where = "import lictor.connect; print(lictor.connect.__file__)"
    found = subprocess.check_output([*python, "-c", where], text=True)
    assert found.startswith(str(directory)), f"the baseline would run {found}"
    return [*python, "-m", "lictor.cli.main"]


@contextmanager
def started(command: list[str], plane: str, app: int) -> Iterator[Mesh]:
    with ExitStack() as stack:
        directory, port = Path(stack.enter_context(tempfile.TemporaryDirectory())), free_port()
        agent = stack.enter_context(running(Agent("bench", command, directory, xds_arguments())))
        proxies: list[Sidecar] = []

        def pids() -> list[int]:
            own = (pid for each in proxies for pid in (each.process.pid, *each.workers()))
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
    """A configuration. The baseline runs without its ``feature``, so that row has no limit."""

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


def measure(row: Row, meshes: list[Mesh], seconds: float) -> list[float]:
    """Microseconds of CPU time per request: of this tree, and of the baseline."""
    for mesh in meshes if row.destination is not None else ():
        mesh.route(row.name, row.destination)
    with row.feature(meshes[0]) if row.feature else nullcontext():
        load(meshes, 1.0)
        time.sleep(SETTLE)
        before = [mesh.side.cpu() for mesh in meshes]
        requests = load(meshes, seconds / 3 if row.feature else seconds)
        time.sleep(SETTLE)
        return [(meshes[at].side.cpu() - before[at]) / requests * 1e6 for at in (0, 1)]


def main() -> None:
    """Run, print, and fail if a row is above the limit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=15, help="of load for a row")
    parser.add_argument("--baseline", default=BASELINE, help="HEAD shows the noise")
    parser.add_argument("--only", default="", help="a regular expression for the rows")
    given = parser.parse_args()
    lines, missed = [["µs of CPU time", "now", f"`{given.baseline}`", "ratio", "target"]], []
    with tempfile.TemporaryDirectory() as directory, backend() as app:
        commands = (lictor_command(), checked_out(given.baseline, Path(directory)))
        for plane in PLANES if HAS_ENVOY else PLANES[:1]:
            named = {f"{plane}: {row.name}": row for row in ROWS}
            rows = {name: row for name, row in named.items() if re.search(given.only, name)}
            with ExitStack() as stack:
                meshes = [stack.enter_context(started(one, plane, app)) for one in commands if rows]
                for name, row in rows.items():
                    now, then = measure(row, meshes, given.seconds)
                    target = "" if row.feature else f"at most {LIMIT:.0%}"
                    # as a percentage, since the pages round a ratio to two digits
                    lines.append([name, f"{now:.0f}", f"{then:.0f}", f"{now / then:.1%}", target])
                    print(" ", *lines[-1][:4], file=sys.stderr, flush=True)
                    missed += [name] if target and now > LIMIT * then else []
    if len(lines) == 1:
        parser.error("--only matches no row")
    print(report.markdown(lines, {0}))
    pages.record("request-cost", pages.table(lines))
    sys.exit(f"missed: {'; '.join(missed)}" if missed else 0)


if __name__ == "__main__":
    main()

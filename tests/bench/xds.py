"""The xDS server with a large catalog and many streams, and how soon a real Envoy denies.

``PYTHONPATH=tests python -m bench.xds`` changes one endpoint at a time, first in a catalog of only
the services that are called, then in the whole one. Times are counted from before the write.
"""

from __future__ import annotations

import argparse
import asyncio
import http.client
import statistics
import sys
import tempfile
import threading
import time
from contextlib import AsyncExitStack, ExitStack, closing
from http.server import ThreadingHTTPServer
from pathlib import Path

from support.envoy import HAS_ENVOY, Envoy, Reflect, wait_for_status, xds_agent
from support.polling import eventually, wait_for
from support.processes import Agent, free_port
from support.sidecars import intend, register

from bench import pages, results
from lictor.connect.xds.resource import ENDPOINTS

TARGET = 1.0
"""Seconds, for the slowest endpoint change and the slowest denial."""
MAX_GROWTH = 1.5
"""How many times the CPU time of a change may grow with the catalog."""
INSTANCES = 10
UPSTREAMS = 5
"""Of each stream. They are drawn so that ten streams want each service."""


def instance(service: int, number: int, port: int = 20000) -> dict:
    name = f"service-{service}"
    return {
        "Node": f"node-{number}",
        "Service": {
            "Kind": "connect-proxy",
            "ID": f"{name}-{number}",
            "Service": f"{name}-sidecar-proxy",
            "Address": f"127.{1 + number}.{service // 250}.{1 + service % 250}",
            "Port": port,
            "Proxy": {"DestinationServiceName": name},
        },
    }


def fill(agent: Agent, services: range) -> None:
    rows = [instance(service, number) for service in services for number in range(INSTANCES)]
    for at in range(0, len(rows), 60):
        agent.put("/v1/txn", [{"Service": {"Verb": "set", **each}} for each in rows[at : at + 60]])


def cpu_seconds(agent: Agent) -> float:
    threads = Path(f"/proc/{agent.process.pid}/task").glob("*/schedstat")
    return sum(int(each.read_text().split()[0]) for each in threads) / 1e9


class Fleet:
    """Scripted proxies, each on a connection of its own."""

    def __init__(self, agent: Agent, streams: int) -> None:
        self.agent = agent
        self.called = max(streams * UPSTREAMS // 10, UPSTREAMS)
        self.wants = [
            {(proxy * UPSTREAMS + at) % self.called for at in range(UPSTREAMS)}
            for proxy in range(streams)
        ]
        self.received: list[tuple[int, float, list[str]]] = []
        self.port = 20000

    def register(self) -> None:
        for number in range(INSTANCES):
            node = {"Node": f"node-{number}", "Address": "127.0.0.1"}
            self.agent.put("/v1/catalog/register", node)
        fill(self.agent, range(self.called))
        for proxy, dependencies in enumerate(self.wants):
            upstreams = {f"service-{each}": 1 + each for each in dependencies}
            register(self.agent, f"caller-{proxy}", 80, public=30000 + proxy, upstreams=upstreams)

    async def connect(self, stack: AsyncExitStack, proxies: range) -> None:
        import grpc
        from support.xds_client import DeltaClient

        port = self.agent.get("/v1/agent/self")["xDS"]["Port"]

        async def follow(proxy: int, client: DeltaClient) -> None:
            while True:
                response = await client.call.read()
                names = [each.name for each in response.resources if response.type_url == ENDPOINTS]
                self.received.append((proxy, time.monotonic(), names))
                await client.send(response.type_url, response_nonce=response.nonce)

        async def connect(proxy: int) -> None:
            own = [("grpc.use_local_subchannel_pool", 1)]
            channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", own)
            client = DeltaClient(
                await stack.enter_async_context(channel), f"caller-{proxy}-sidecar-proxy"
            )
            await client.warm_up()
            stack.callback(asyncio.create_task(follow(proxy, client)).cancel)

        await asyncio.gather(*map(connect, proxies))

    async def change(self, service: int) -> tuple[float, int]:
        """Seconds until every interested proxy has the change, and the responses to spare."""
        interested = {
            proxy for proxy, dependencies in enumerate(self.wants) if service in dependencies
        }
        self.received.clear()
        self.port += 1
        body = {"SkipNodeUpdate": True, "Address": "127.0.0.1", **instance(service, 0, self.port)}
        began = time.monotonic()
        await asyncio.to_thread(self.agent.put, "/v1/catalog/register", body)

        def arrivals() -> dict[int, float]:
            return {
                proxy: at
                for proxy, at, names in self.received
                if [name.partition(".")[0] for name in names] == [f"service-{service}"]
            }

        await eventually(lambda: arrivals().keys() >= interested, interval=0.005, within=30)
        await asyncio.sleep(0.05)
        return max(arrivals().values()) - began, len(self.received) - len(interested)

    async def measure(self, rounds: int) -> tuple[list[float], int, float, float]:
        """The delays, the spare responses, CPU seconds per change, and the idle load."""
        before = cpu_seconds(self.agent)
        await asyncio.sleep(10)  # a multiple of every periodic task's interval
        idle = (cpu_seconds(self.agent) - before) / 10
        before, began = cpu_seconds(self.agent), time.monotonic()
        changes = [await self.change(number % self.called) for number in range(rounds)]
        await asyncio.sleep(-(time.monotonic() - began) % 10)
        spent = cpu_seconds(self.agent) - before - idle * (time.monotonic() - began)
        delays, spare = zip(*changes, strict=True)
        return list(delays), sum(spare), spent / rounds, idle


async def endpoint_changes(agent: Agent, options: argparse.Namespace, lines: list[str]) -> bool:
    fleet, met, costs = Fleet(agent, options.streams), True, []
    fleet.register()
    async with AsyncExitStack() as stack:
        await fleet.connect(stack, range(1))  # the first loads the message types
        before, began = agent.resident_bytes(), time.monotonic()
        await fleet.connect(stack, range(1, options.streams))
        each = (agent.resident_bytes() - before) / (options.streams - 1)
        lines.append(
            f"{options.streams} streams with {UPSTREAMS} upstreams of {INSTANCES} instances:"
            f" configured in {time.monotonic() - began:.1f} s, {each / 1000:.0f} KB each"
        )
        for services in (fleet.called, options.services):
            await asyncio.to_thread(fill, agent, range(fleet.called, services))
            delays, spare, cost, idle = await fleet.measure(options.rounds)
            lines.append(
                f"{services:5} services: a change arrives in {statistics.median(delays):.3f} s,"
                f" at worst {max(delays):.3f} s (target {TARGET:g} s); {spare} other responses;"
                f" {cost * 1000:.1f} ms of CPU; idle {idle:.1%} of a core"
            )
            name = f"the slowest change among {services} services"
            results.goal(name, f"< {TARGET:g} s", is_met=max(delays) < TARGET)
            met &= not spare
            costs.append(cost)
    name = f"the cost of a change grew {costs[1] / costs[0]:.2f} times"
    results.goal(name, f"<= {MAX_GROWTH}", is_met=costs[1] <= MAX_GROWTH * costs[0])
    return met


def denials(agent: Agent, directory: Path, rounds: int, lines: list[str]) -> bool:
    with ExitStack() as stack:
        app, port = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Reflect)), free_port()
        threading.Thread(target=app.serve_forever, daemon=True).start()
        stack.callback(app.shutdown)
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
        register(agent, "api", app.server_port)
        register(agent, "web", free_port(), upstreams={"api": port})
        for name in ("api", "web"):
            envoy = Envoy(agent, [f"-sidecar-for={name}"], directory)
            stack.callback(envoy.kill)
            envoy.start()
        connection = stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", port)))

        def is_denied() -> bool:
            connection.request("GET", "/")
            with connection.getresponse() as response:
                response.read()
                return response.status == 403

        delays = []
        for _ in range(rounds):
            intend(agent, "web", "api", "allow")
            wait_for_status(port, 200)
            began = time.monotonic()
            intend(agent, "web", "api", "deny")
            wait_for("the denial", is_denied, interval=0.002)
            delays.append(time.monotonic() - began)
    lines.append(
        f"Envoy denies on an open connection after {statistics.median(delays):.3f} s,"
        f" at worst {max(delays):.3f} s (target {TARGET:g} s)"
    )
    return max(delays) < TARGET


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.xds", description=__doc__)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--streams", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=50)
    options = parser.parse_args(arguments)
    if not HAS_ENVOY:
        print("skipped: there is no Envoy wheel for this platform")
        return 0
    lines: list[str] = []
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        # all streams come from one address
        agent = xds_agent(Path(name), "-hcl=limits { grpc_max_conns_per_client = 0 }")
        stack.callback(agent.kill)
        met = asyncio.run(endpoint_changes(agent, options, lines))
        met &= denials(agent, Path(name), options.rounds, lines)
    print(*lines, sep="\n")
    pages.record("xds", pages.bullets(lines))
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

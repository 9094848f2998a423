"""How fast a sudden end is seen: client agents of ours, and as many of a real Consul's.

``PYTHONPATH=tests python -m bench.detection`` starts a server and its client agents, each a process
of its own with services, all with the same gossip settings. Then it kills a share of them at once,
as the loss of their machines would, and times how long until the server marks each critical. Both
sides take their turn; the one that is not measured does not run.
"""

from __future__ import annotations

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
from support import processes
from support.polling import attempts
from support.processes import Agent, Ports

from bench import results

SIDES: dict[str, Callable[..., Agent]] = {"lictor": processes.lictor, "consul": processes.consul}

TIMEOUT = 150.0
"""Seconds that each step may take; an unconfirmed suspicion of a hundred members lasts 48."""

AT_ONCE = 10
"""Agents that start together; more would keep the processors from those that gossip already."""

SLACK = 1.25
"""How much later than Consul's, by the median, our detection may be: it is drawn by lot."""


class Outcome(msgspec.Struct):
    """What one side has shown. Durations are in seconds."""

    side: str
    agents: int
    services: int
    complete: float
    """Until the catalog had every service of every agent."""

    seen: list[float]
    """For each agent that was killed, until the server said so; in order."""


def client(server: Agent, number: int, services: int) -> Agent:
    """An agent that joins ``server``, not yet started."""
    name = f"c{number:03}"
    directory = server.directory.parent / name
    directory.mkdir()
    settings = {
        "retry_join": [f"127.0.0.1:{server.ports.serf_lan}"],
        "retry_interval": "1s",
        "services": [{"id": f"{name}-{each}", "name": f"s{each}"} for each in range(services)],
    }
    file = directory / "agent.json"
    file.write_text(json.dumps(settings))
    quiet = ("-dns-port=-1", f"-config-file={file}")
    return Agent(name, server.command, directory, quiet, is_server=False)


def revive(agents: list[Agent]) -> None:
    """Start again, on other ports, whose ports were taken meanwhile."""
    for agent in agents:
        if agent.process is not None and agent.process.poll() is not None:
            agent.process = None
            agent.ports = Ports.draw()
            agent.launch()


def wait(what: str, holds: Callable[[], bool]) -> float:
    """Seconds until ``holds``."""
    began = time.monotonic()
    for _ in attempts(what, seconds=TIMEOUT, interval=0.1):
        if holds():
            return time.monotonic() - began
    raise AssertionError("unreachable")


def watch_end(server: Agent, victims: list[Agent]) -> list[float]:
    """Kill ``victims`` at once; seconds until each was called critical."""
    for victim in victims:
        victim.kill()
    began = time.monotonic()
    names = {victim.name for victim in victims}
    seen: dict[str, float] = {}

    def all_seen() -> bool:
        for check in server.get("/v1/health/state/critical"):
            if check["CheckID"] == "serfHealth" and check["Node"] in names:
                seen.setdefault(check["Node"], time.monotonic() - began)
        return len(seen) == len(names)

    wait("the end of all", all_seen)
    return list(seen.values())


def measure(
    side: str, agents: int, services: int, ended: int, rounds: int, settle: float
) -> Outcome:
    """Let one side form a pool, and lose ``ended`` agents in each of ``rounds``."""
    with tempfile.TemporaryDirectory() as directory:
        server = SIDES[side](Path(directory) / "server", name="server")
        server.arguments = ("-hcl=limits { rpc_max_conns_per_client = 1000 }",)
        clients: list[Agent] = []
        try:
            server.start()
            began = time.monotonic()

            def complete() -> bool:
                revive(clients)
                return all(
                    len(server.get(f"/v1/catalog/service/s{number}")) == len(clients)
                    for number in reversed(range(services))
                )

            for number in range(agents):
                clients.append(client(server, number, services))
                clients[-1].launch()
                if len(clients) % AT_ONCE == 0 or len(clients) == agents:
                    wait("a complete catalog", complete)
            took = time.monotonic() - began
            seen: list[float] = []
            for _ in range(rounds):
                time.sleep(settle)
                victims, clients = clients[:ended], clients[ended:]
                seen += watch_end(server, victims)
            return Outcome(side, agents, services, took, sorted(seen))
        finally:
            for each in (*clients, server):
                each.kill()


def main() -> None:
    """Run and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agents", type=int, default=40)
    parser.add_argument("--services", type=int, default=20)
    parser.add_argument("--ended", type=int, default=8, help="agents killed at once, each time")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--settle", type=float, default=10.0, help="seconds of rest before each")
    parser.add_argument("--side", choices=SIDES, action="append", help="only this one")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    outcomes = []
    for side in given.side or SIDES:
        if side == "consul" and processes.consul_binary() is None:
            print("no real Consul on this machine; see tests/acceptance/get_peers.sh")
            continue
        outcome = measure(
            side, given.agents, given.services, given.ended, given.rounds, given.settle
        )
        outcomes.append(outcome)
        print(
            f"{side}: {outcome.agents} agents with {outcome.services} services each, catalog "
            f"complete after {outcome.complete:.1f} s; {given.rounds} times {given.ended} killed "
            f"at once, seen after {outcome.seen[0]:.1f} to {outcome.seen[-1]:.1f} s, "
            f"median {statistics.median(outcome.seen):.1f} s",
            flush=True,
        )
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(outcomes))
    medians = {each.side: statistics.median(each.seen) for each in outcomes}
    if len(medians) == len(SIDES):
        is_met = medians["lictor"] <= SLACK * medians["consul"]
        results.goal("the median detection time", f"<= {SLACK:g} times Consul's", is_met=is_met)


if __name__ == "__main__":
    main()

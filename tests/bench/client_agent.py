"""A client agent beside Consul's: the CPU time of its start, and its idle memory.

A start begins with an empty data directory. It ends when the agent is in its server's catalog
and has answered a read of a key.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from support import processes
from support.polling import attempts
from support.processes import Agent

from bench import pages, report, results
from bench.deployment import await_read
from bench.fleet_load.sides import cpu_time, figure, lines_of

MAX_MEMORY = 1.2
"""The goal, as a multiple of Consul's."""

ROWS = (
    figure("CPU time of a client agent's start", "s"),
    figure("idle memory of a client agent", "B", target=1 / MAX_MEMORY),
)
KEY = "/v1/kv/bench"


def measure(server: Agent, name: str, idle: float) -> tuple[float, int]:
    """Start a client of ``server``; return one figure for each of ``ROWS``."""
    join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
    client = Agent(name, server.command, server.directory / name, [join], is_server=False)
    client.launch()
    try:
        # Polling the client would add to its CPU time.
        for _ in attempts(f"{name} in the catalog"):
            client.check_running()
            if server.get(f"/v1/catalog/node/{name}"):
                break
        await_read(client, KEY, token="")
        spent = cpu_time(client)
        time.sleep(idle)
        resident = client.resident_bytes()
        client.stop()  # it leaves, so the next client has no failed member to probe
        return spent, resident
    finally:
        client.kill()


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.client_agent", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--idle", type=float, default=5, help="seconds until memory is read")
    parser.add_argument("--earlier", type=Path, help="another Lictor executable to compare with")
    options = parser.parse_args(arguments)
    if options.earlier and not shutil.which(options.earlier.absolute()):
        parser.error(f"not an executable: {options.earlier}")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        servers = {
            "lictor": processes.lictor(directory / "lictor"),
            "consul": processes.consul(directory / "consul"),
        }
        if options.earlier:
            command = [str(options.earlier.absolute())]
            servers["earlier"] = Agent("earlier-node", command, directory / "earlier")
        for server in servers.values():
            stack.callback(server.kill)
            server.start()
            server.put(KEY, "value")
            measure(server, "warm-up", 0)  # fills the bytecode and page caches
        runs = {side: [] for side in servers}
        for number in range(options.rounds):
            for side, server in servers.items():
                runs[side].append(measure(server, f"client-{number}", options.idle))
    lines = lines_of(ROWS, runs)
    print(report.as_text(lines))
    for line in lines if options.earlier else ():
        now, earlier = (line.sides[side].rate for side in ("lictor", "earlier"))
        shown = report.formatted(earlier, line.row.unit)
        print(f"{line.row.name}: {now / earlier:.2f} times the {shown} of {options.earlier}")
    pages.record("client-agent", report.as_markdown(lines))
    results.submit(results.of_lines(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

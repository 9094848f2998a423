"""Three durable servers beside three of Consul and of etcd: how many writes a second are committed?

``PYTHONPATH=tests python -m bench.clusters`` measures them in turns; those that are not measured
stand still. 64-byte values go to the leader over HTTP; etcd takes them by its JSON gateway.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from abc import ABC, abstractmethod
from pathlib import Path

from support import processes
from support.polling import attempts
from support.process_cluster import RETRY_JOIN, ProcessCluster
from support.processes import Agent, ProcessFailed, free_port

from bench import report, results, tools
from bench.load import Measured

SIZE = 3

TARGET = 2.0
"""How many times the rate of each peer ours must be."""


PUT = """
local number = 0
request = function()
  number = number + 1
  local value = string.format("%064d", number)
  return wrk.format("PUT", "/v1/kv/bench/put/" .. number % 1000, nil, value)
end
"""
"""Each value is new: to write what a key holds already changes nothing, for Consul and for us."""

# base64 of "bench/put/" and three digits' worth of key, and of 64 letters
ETCD_PUT = """
local value = "dnZ2" .. string.rep("dnZ2", 20) .. "dg=="
local number = 0
local letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
local headers = {["Content-Type"] = "application/json"}
request = function()
  number = (number + 1) % 676
  local high, low = math.floor(number / 26) + 1, number % 26 + 1
  local key = "YmVuY2gvcHV0" .. letters:sub(high, high) .. letters:sub(low, low) .. "Aa"
  local body = '{"key":"' .. key .. '","value":"' .. value .. '"}'
  return wrk.format("POST", "/v3/kv/put", headers, body)
end
"""


class Side(ABC):
    """A cluster of three servers on this machine."""

    script = PUT

    @abstractmethod
    def start(self) -> None:
        """Start it and wait for a leader."""

    @abstractmethod
    def leader(self) -> str:
        """The URL of the server that leads; waits for one."""

    @property
    @abstractmethod
    def members(self) -> list[Agent | EtcdMember]:
        """Its processes."""

    def pause(self) -> None:
        for member in self.members:
            member.pause()

    def resume(self) -> None:
        for member in self.members:
            member.resume()
        self.leader()

    def kill(self) -> None:
        for member in self.members:
            member.kill()


class Agents(Side):
    """Servers of ours, or of Consul's."""

    def __init__(self, directory: Path, command: list[str]) -> None:
        self.cluster = ProcessCluster(directory, SIZE, command=command, timing=[RETRY_JOIN])
        self.agents = self.cluster.servers

    @property
    def members(self) -> list[Agent | EtcdMember]:
        return list(self.agents)

    def start(self) -> None:
        self.cluster.start()

    def leader(self) -> str:
        return self.cluster.leader().url


class EtcdMember:
    """One process of etcd."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        self.peer = f"http://127.0.0.1:{free_port()}"
        self.url = f"http://127.0.0.1:{free_port()}"
        self.process: subprocess.Popen[bytes] | None = None

    def launch(self, cluster: str) -> None:
        command = ["etcd", f"--name={self.name}", f"--data-dir={self.directory}"]
        command += [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        command += [f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}"]
        command += [f"--initial-cluster={cluster}", "--logger=zap", "--log-level=error"]
        self.directory.parent.mkdir(parents=True, exist_ok=True)
        with self.directory.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def pause(self) -> None:
        assert self.process is not None
        self.process.send_signal(processes.signal.SIGSTOP)

    def resume(self) -> None:
        assert self.process is not None
        self.process.send_signal(processes.signal.SIGCONT)

    def kill(self) -> None:
        process, self.process = self.process, None
        if process is not None:
            process.kill()
            process.wait()

    def leads(self) -> bool:
        request = urllib.request.Request(
            f"{self.url}/v3/maintenance/status", data=b"{}", method="POST"
        )
        try:
            with urllib.request.urlopen(request, timeout=2) as answer:
                status = json.load(answer)
        except OSError, urllib.error.URLError:
            return False
        return bool(status.get("leader")) and status["leader"] == status["header"]["member_id"]


class Etcd(Side):
    """Servers of etcd's."""

    script = ETCD_PUT

    def __init__(self, directory: Path) -> None:
        self.processes = [EtcdMember(f"e{n}", directory / f"e{n}") for n in range(SIZE)]

    @property
    def members(self) -> list[Agent | EtcdMember]:
        return list(self.processes)

    def start(self) -> None:
        cluster = ",".join(f"{member.name}={member.peer}" for member in self.processes)
        for member in self.processes:
            member.launch(cluster)
        self.leader()

    def leader(self) -> str:
        for _ in attempts("a leader of etcd's", seconds=60):
            for member in self.processes:
                if member.leads():
                    return member.url
        raise AssertionError("unreachable")


def write(side: Side, *, connections: int, seconds: float) -> Measured:
    """One run of wrk against the leader."""
    return wrk(side.leader(), side.script, connections=connections, seconds=seconds)


def wrk(url: str, lua: str, *, connections: int, seconds: float) -> Measured:
    """One run of wrk with the script ``lua``."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{max(1, round(seconds))}s", "--latency"]
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(lua)
        script.flush()
        text = tools.run([*command, "-s", script.name, url], seconds=seconds)
    return tools.read_wrk(text)


def measure(
    sides: dict[str, Side], *, connections: int, rounds: int, seconds: float
) -> dict[str, Measured]:
    """Medians over rounds of A B C A B C; all but one stand still."""
    runs: dict[str, list[Measured]] = {name: [] for name in sides}
    for _ in range(rounds):
        for name, side in sides.items():
            others = [other for other in sides.values() if other is not side]
            for other in others:
                other.pause()
            try:
                write(side, connections=connections, seconds=1)
                runs[name].append(write(side, connections=connections, seconds=seconds))
            finally:
                for other in others:
                    other.resume()
    return {name: report.middle(each) for name, each in runs.items()}


def show(connections: int, measured: dict[str, Measured]) -> None:
    """Print each side's figures, and submit the ratios."""
    ours = measured["lictor"].rate
    for name, each in measured.items():
        is_short = name != "lictor" and ours < TARGET * each.rate
        if name != "lictor":
            row, goal = f"{connections} clients, beside {name}", f">= {TARGET:g}x"
            results.submit([results.Result(row, ours / each.rate, goal, is_short)])
        print(
            f"3 servers, {connections} clients, PUT of 64 bytes  {name:7}"
            f" {each.rate:8,.0f}/s  p50 {report.in_ms(each.p50):>9}"
            f"  p99 {report.in_ms(each.p99):>9}  errors {each.errors}"
            + ("" if name == "lictor" else f"  ours {ours / each.rate:.2f}x")
            + (f"  short of {TARGET:g}x" if is_short else "")
        )


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.clusters", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--connections", type=int, nargs="*", default=[32, 64])
    parser.add_argument("--quick", action="store_true", help="one short round: a rough look")
    options = parser.parse_args(arguments)
    if options.quick:
        options.rounds, options.seconds = 1, 2.0
    if not shutil.which("wrk"):
        print("bench.clusters: needs wrk", file=sys.stderr)
        return 1
    failed = False
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as name:
        directory = Path(name)
        sides: dict[str, Side] = {
            "lictor": Agents(directory / "lictor", processes.lictor_command())
        }
        if binary := processes.consul_binary():
            sides["consul"] = Agents(directory / "consul", [binary])
        if shutil.which("etcd"):
            sides["etcd"] = Etcd(directory / "etcd")
        try:
            for side in sides.values():
                side.start()
            for connections in options.connections:
                measured = measure(
                    sides,
                    connections=connections,
                    rounds=options.rounds,
                    seconds=options.seconds,
                )
                show(connections, measured)
                failed |= any(each.errors for each in measured.values())
        except (ProcessFailed, TimeoutError, tools.ToolFailed) as error:
            print(f"bench.clusters: {error}", file=sys.stderr)
            return 1
        finally:
            for side in sides.values():
                side.kill()
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Two holders of a lock or a semaphore never overlap: real processes, real time, real faults.

    PYTHONPATH=tests python -m soak.locks

Three servers and two client agents on loopback. For each fault a first holder runs a child that
ignores SIGTERM and writes the time; a contender waits at a healthy server. The gap is from the
first child's last line to the second child's first. Takes about two and a half minutes.
"""

from __future__ import annotations

import argparse
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from support.polling import attempts
from support.process_cluster import ProcessCluster
from support.processes import Agent, lictor_command

HEARTBEAT = """
import signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
with open(sys.argv[1], "a", buffering=1) as file:
    for _ in range(6000):
        print(time.monotonic(), file=file)
        time.sleep(0.1)
"""
TAKEOVER = 90.0
"""Seconds after a fault within which the contender must run."""
KINDS = {"lock": 1, "semaphore": 2}


class Relay:
    """A TCP relay on loopback that can swallow every byte and close nothing."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.silent = False
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):  # closed
            while True:
                near, _ = self._listener.accept()
                threading.Thread(target=self._carry, args=(near,), daemon=True).start()

    def _carry(self, near: socket.socket) -> None:
        with suppress(OSError), near, socket.create_connection(("127.0.0.1", self._port)) as far:
            other = {near: far, far: near}
            while ready := select.select([near] if self.silent else [near, far], [], [], 600)[0]:
                if self.silent and ready[0] is far:
                    continue
                if not (data := ready[0].recv(1 << 16)):
                    return
                if not self.silent:
                    other[ready[0]].sendall(data)


class Holder:
    """One ``lictor lock``, whose heartbeat is a grandchild."""

    def __init__(self, stack: ExitStack, beats: Path, address: str, prefix: str, n: int) -> None:
        self._beats = beats
        beats.touch()
        child = shlex.join([sys.executable, "-I", "-S", "-c", HEARTBEAT, str(beats)])
        flags = [f"-http-addr={address}", f"-n={n}"]
        with beats.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen(
                [*lictor_command(), "lock", *flags, prefix, f"{child} & wait"],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def beats(self) -> list[float]:
        return [float(line) for line in self._beats.read_text().split("\n")[:-1]]

    def wait_until_running(self, seconds: float) -> None:
        for _ in attempts(f"the child of {self._beats.name}", seconds=seconds, interval=0.2):
            if self.beats():
                return
            if self.process.poll() is not None:
                raise RuntimeError(self._beats.with_suffix(".log").read_text())


class Contest:
    """A holder at ``address`` and a contender at ``healthy``, for a lock or a semaphore."""

    def __init__(
        self, stack: ExitStack, directory: Path, fault: str, kind: str, address: str, healthy: str
    ) -> None:
        self.fault, self.kind = fault, kind
        self.prefix = prefix = f"{fault}-{kind}".replace(" ", "-")

        def start(role: str, at: str) -> Holder:
            return Holder(stack, directory / f"{prefix}-{role}", at, prefix, KINDS[kind])

        self.steady = [start("steady", healthy) for _ in range(KINDS[kind] - 1)]
        self.first = start("first", address)
        for holder in (*self.steady, self.first):
            holder.wait_until_running(60)
        self.second = start("second", healthy)

    def report(self, struck: float) -> bool:
        """Print the row; return whether the holders stayed apart and the steady one held on."""
        self.second.wait_until_running(max(1.0, struck + TAKEOVER - time.monotonic()))
        ended, began = self.first.beats()[-1] - struck, self.second.beats()[0] - struck
        steady = all(holder.process.poll() is None for holder in self.steady)
        good = steady and began - ended > 0 and time.monotonic() - struck - ended > 1
        row = f"{self.fault:<28}{self.kind:<11}{ended:>12.1f}{began:>14.1f}{began - ended:>7.1f}"
        print(row if good else f"{row}  FAILED", flush=True)
        return good


def by_office(servers: list[Agent]) -> list[Agent]:
    leader = servers[0].get("/v1/status/leader")
    return sorted(servers, key=lambda one: not leader.endswith(f":{one.ports.server}"))


def wait_for_contenders(server: Agent, contests: list[Contest]) -> None:
    """Until they only read: a contender whose write fails gives up."""
    expected = sum(2 + len(contest.steady) for contest in contests)
    names = {f"'{one.prefix}'" for one in contests}
    semaphores = {f"'{one.prefix}'" for one in contests if one.kind == "semaphore"}
    for _ in attempts("the contenders' sessions and keys", seconds=60, interval=0.2):
        sessions = {one["ID"]: one["Name"].split()[-1] for one in server.get("/v1/session/list")}
        with_keys = {one.get("Session") for one in server.get("/v1/kv/?recurse")}
        waiting = [
            name for id_, name in sessions.items() if id_ in with_keys or name not in semaphores
        ]
        if sum(name in names for name in waiting) >= expected:
            return


def holder_faults(directory: Path, server: Agent, clients: list[Agent]) -> list[bool]:
    """Everything that strikes a holder or its agent while the servers stay well."""
    with ExitStack() as stack:
        relay = Relay(server.ports.http)
        stack.callback(relay.close)
        places = {
            "frozen agent": clients[0].address,
            "frozen and deregistered": clients[1].address,
            "silent partition": relay.address,
            "lock process stopped": server.address,
            "lock process killed": server.address,
        }
        contests = [
            Contest(stack, directory, fault, kind, address, server.address)
            for fault, address in places.items()
            for kind in KINDS
        ]
        wait_for_contenders(server, contests)
        struck = time.monotonic()
        relay.silent = True
        for client in clients:
            client.pause()
        server.put("/v1/catalog/deregister", {"Node": clients[1].name})
        signals = {"lock process stopped": signal.SIGSTOP, "lock process killed": signal.SIGKILL}
        for contest in contests:
            if contest.fault in signals:
                contest.first.process.send_signal(signals[contest.fault])
        return [contest.report(struck) for contest in contests]


def lost_leader(directory: Path, servers: list[Agent]) -> list[bool]:
    """The leader freezes with its holders; a holder at a follower keeps its lock."""
    leader, follower, _ = by_office(servers)
    with ExitStack() as stack:
        bystander = Holder(stack, directory / "bystander", follower.address, "bystander", 1)
        contests = [
            Contest(stack, directory, "lost leader", kind, leader.address, follower.address)
            for kind in KINDS
        ]
        wait_for_contenders(follower, contests)
        bystander.wait_until_running(60)
        struck = time.monotonic()
        leader.pause()
        results = [contest.report(struck) for contest in contests]
        held = bystander.process.poll() is None and time.monotonic() - bystander.beats()[-1] < 5
        print(f"a holder at a follower {'kept' if held else 'LOST'} its lock over the election")
        return [*results, held]


def main() -> int:
    argparse.ArgumentParser(description=__doc__).parse_args()
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        cluster = ProcessCluster(directory, 3, clients=2, timing=["-retry-interval=1s"])
        stack.enter_context(cluster).start()
        servers, clients = by_office(cluster.servers), cluster.clients
        print(f"{'seconds after the fault':<39}{'first ended':>12}{'second began':>14}{'gap':>7}")
        results = holder_faults(directory, servers[0], clients) + lost_leader(directory, servers)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())

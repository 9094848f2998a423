"""The harness of ``bench.worst_inputs``: does one input keep the leader from answering DNS?

A :class:`Case` sends an input of a given size, by any protocol. :func:`run` plays each case at a
tenth of its limit and at its limit against the leader of durable servers that deny by default and
have a memory cap, while another process asks the leader's DNS every few milliseconds.
"""

from __future__ import annotations

import multiprocessing
import resource
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from dnslib import DNSRecord
from support.polling import attempts
from support.process_cluster import RETRY_JOIN, ProcessCluster
from support.processes import MESH, Agent

TOKEN = "11111111-2222-3333-4444-555555555555"
"""The management token."""

MAX_WAIT = 0.25
"""Seconds that a DNS question may wait."""
MAX_RATIO = 15.0
"""How many times the processor time ten times the input may take."""
MAX_COUNTED_RATIO = 40.0
"""Up to this ratio, counted work may decide instead. Beyond it, a loop in C could hide there."""
NOISE = 0.02
"""Seconds of processor time that the smaller input counts as at least."""
ROUNDS = 3
"""How often a failing row is measured at most."""
MEMORY_CAP = 3 << 30
"""Bytes of address space for each server."""
PROBE_INTERVAL = 0.004
PROBE_TIMEOUT = 30.0


@contextmanager
def capped_cluster(
    directory: Path, *, size: int = 3, command: Sequence[str] = ()
) -> Iterator[ProcessCluster]:
    """Running servers with default deny, the default Raft timing and a memory cap."""
    tokens = f'tokens {{ initial_management = "{TOKEN}" agent = "{TOKEN}" }}'
    acl = f'-hcl=acl {{ enabled = true default_policy = "deny" {tokens} }}'
    timing = (RETRY_JOIN, "-hcl=performance { raft_multiplier = 5 }")
    with ProcessCluster(directory, size, acl, MESH, command=command, timing=timing) as cluster:
        cluster.launch()
        for server in cluster.servers:
            resource.prlimit(pid_of(server), resource.RLIMIT_AS, (MEMORY_CAP, MEMORY_CAP))
        leader_and_term(cluster)
        yield cluster


def leader_and_term(cluster: ProcessCluster) -> tuple[Agent, int]:
    """The server that leads, and its term; waits for one. Fails if any server has ended."""
    for _ in attempts("a leader", seconds=90):
        for server in cluster.servers:
            server.check_running()
        for server in cluster.servers:
            with suppress(OSError):
                answer = server.request("GET", f"/v1/agent/self?token={TOKEN}")
                raft = answer.json()["Stats"]["raft"] if answer.status == 200 else {}
                if raft.get("state") == "Leader":
                    return server, int(raft["term"])
    raise AssertionError("unreachable")


def pid_of(agent: Agent) -> int:
    assert agent.process is not None, "not running"
    return agent.process.pid


def cpu_time(pid: int) -> float:
    """Seconds that all threads of the process have run, to the nanosecond."""
    return time.clock_gettime(~pid << 3 | 2)  # as clock_getcpuclockid(3) makes the clock's id


def loop_time(pid: int) -> float:
    """The same for its main thread, which runs the event loop."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def _probe(port: int, pid: int, longest: Any, answered: Any) -> None:
    """Ask DNS until ended. ``longest`` has the longest wait, and the most work during a wait."""
    question = DNSRecord.question("consul.service.consul")
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.connect(("127.0.0.1", port))
        udp.settimeout(PROBE_TIMEOUT)
        packet = question.pack()
        while True:
            began, worked = time.monotonic(), loop_time(pid)
            udp.send(packet)
            udp.recv(4096)
            with longest.get_lock():
                longest[0] = max(longest[0], time.monotonic() - began)
                longest[1] = max(longest[1], loop_time(pid) - worked)
            answered.value += 1
            time.sleep(PROBE_INTERVAL)


class Probe:
    """A process that asks one server's DNS: in this one, making an input would delay it."""

    def __init__(self, agent: Agent) -> None:
        context = multiprocessing.get_context("fork")
        self.agent = agent
        self._longest = context.Array("d", 2)
        self._answered = context.Value("q")
        arguments = (agent.ports.dns, pid_of(agent), self._longest, self._answered)
        self._process = context.Process(target=_probe, args=arguments, daemon=True)
        self._process.start()

    def take(self) -> tuple[float, float]:
        """Seconds of the longest wait since the last call, and of the server's work in a wait."""
        seen = self._answered.value
        for _ in attempts("a DNS answer", seconds=PROBE_TIMEOUT, interval=0.002):
            if self._answered.value > seen:
                break
            self.agent.check_running()
        with self._longest.get_lock():
            wait, busy = self._longest[:]
            self._longest[:] = [0.0, 0.0]
        return wait, busy

    def close(self) -> None:
        self._process.kill()
        self._process.join()


@dataclass
class Trial:
    """One case at one size. What is sent inside :meth:`measuring` counts."""

    leader: Agent
    follower: Agent
    """The leader, if it is alone."""
    token: str
    """Empty for a caller without one."""
    probe: Probe
    seconds: float = 0.0
    """The leader's processor time."""
    wait: float = 0.0
    busy: float = 0.0
    slowest: str = ""
    """The step during which the leader was busy for longest."""
    problem: str = ""
    """Set by a case whose input was not answered as it should be."""

    @contextmanager
    def measuring(self, step: str) -> Iterator[None]:
        before = cpu_time(pid_of(self.leader))
        self.probe.take()
        yield
        wait, busy = self.probe.take()
        self.seconds += cpu_time(pid_of(self.leader)) - before
        self.wait = max(self.wait, wait)
        if busy >= self.busy:
            self.busy, self.slowest = busy, step


@dataclass(frozen=True)
class Case:
    """A worst input. ``send`` gets the trial and the size: ``limit``, or a tenth of it."""

    name: str
    limit: int
    send: Callable[[Trial, int], None]
    tokens: tuple[str, ...] = ("", TOKEN)
    routes: tuple[str, ...] = ()
    """The HTTP routes whose worst input it is, such as ``PUT /v1/txn``."""


@dataclass(frozen=True)
class Row:
    """What a case came to for one caller. Times are seconds."""

    name: str
    wait: float
    busy: float
    tenth: float
    full: float
    terms: int
    """How many began."""
    slowest: str = ""
    problem: str = ""
    work_ratio: float | None = None
    """Of the counted work, which neither noise nor the CPU's caches change."""

    @property
    def needs_count(self) -> bool:
        return MAX_RATIO < self.ratio <= MAX_COUNTED_RATIO

    @property
    def ratio(self) -> float:
        return self.full / max(self.tenth, NOISE)

    def failures(self, *, crowded: bool = False) -> list[str]:
        """What is wrong. On a ``crowded`` machine the leader's work stands for the wait."""
        ratio = self.work_ratio if self.needs_count and self.work_ratio else self.ratio
        found = {
            "DNS waited": (self.busy if crowded else self.wait) > MAX_WAIT,
            "term changed": self.terms > 0 and not crowded,
            "not linear": ratio > MAX_RATIO,
            self.problem: bool(self.problem),
        }
        return [what for what, is_so in found.items() if is_so]

    def best_with(self, other: Row) -> Row:
        """The shortest times of two measurements, since noise only adds, and the faults of both."""
        return replace(
            self,
            wait=min(self.wait, other.wait),
            busy=min(self.busy, other.busy),
            tenth=min(self.tenth, other.tenth),
            full=min(self.full, other.full),
            terms=self.terms + other.terms,
            problem=self.problem or other.problem,
        )

    def line(self, *, crowded: bool) -> str:
        failures = "; ".join(self.failures(crowded=crowded))
        note = f"  work: {self.work_ratio:.1f}" if self.work_ratio else ""
        note += f"  FAILED: {failures}" if failures else ""
        note += f"  ({self.slowest})" if self.slowest and self.busy > MAX_WAIT / 2 else ""
        return (
            f"{self.name:<66}{self.wait:>9.3f}{self.busy:>7.3f}{self.terms:>6}"
            f"{self.tenth:>7.3f}{self.full:>7.3f}{self.ratio:>6.1f}{note}"
        )


HEADING = f"{'input':<66}{'DNS wait':>9}{'busy':>7}{'terms':>6}{'tenth':>7}{'limit':>7}{'ratio':>6}"


def measure(cluster: ProcessCluster, case: Case, token: str) -> Row:
    leader, term = leader_and_term(cluster)
    trials = []
    for size in (case.limit // 10, case.limit):
        probe = Probe(leader)
        try:
            follower = next((each for each in cluster.servers if each is not leader), leader)
            trials.append(Trial(leader, follower, token, probe))
            case.send(trials[-1], size)
        finally:
            probe.close()
        leader, last_term = leader_and_term(cluster)
    tenth, full = trials
    return Row(
        name=f"{case.name}{'' if token else ', no token'}",
        wait=max(tenth.wait, full.wait),
        busy=max(tenth.busy, full.busy),
        tenth=tenth.seconds,
        full=full.seconds,
        terms=last_term - term,
        slowest=full.slowest,
        problem=full.problem or tenth.problem,
    )


def best_of(measured: Callable[[], Row], *, crowded: bool = False) -> Row:
    """Measure a row, and again while it fails, up to ``ROUNDS`` times; see ``Row.best_with``."""
    row = measured()
    for _ in range(ROUNDS - 1):
        if row.failures(crowded=crowded):
            row = row.best_with(measured())
    return row


def run(cluster: ProcessCluster, cases: Iterable[Case], *, crowded: bool = False) -> int:
    """Measure ``cases``, print a row for each caller, and return how many rows failed."""
    rows = []
    sys.stdout.write(f"{HEADING}\n")
    for case in cases:
        for token in case.tokens:
            rows.append(row := best_of(partial(measure, cluster, case, token), crowded=crowded))
            print(row.line(crowded=crowded), flush=True)
    failed = sum(bool(row.failures(crowded=crowded)) for row in rows)
    sys.stdout.write(
        f"{len(rows)} rows, {failed} failed; longest DNS wait "
        f"{max((row.wait for row in rows), default=0):.3f} s, "
        f"{sum(row.terms for row in rows)} new terms, "
        f"highest ratio {max((row.ratio for row in rows), default=0):.1f}\n"
    )
    return failed

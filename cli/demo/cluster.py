"""The agent and sidecar processes of ``lictor demo``."""

from __future__ import annotations

import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from lictor.process.errors import Failure
from lictor.process.interpreter import python_command
from lictor.runtime.supervision import Supervision
from lictor.runtime.system import SystemClock

from .example_service import Sidecar
from .topology import (
    APPS,
    GATEWAY,
    GATEWAY_COMMAND,
    LOOPBACK,
    MEMBERS,
    EnvoyPorts,
    Member,
    Ports,
    agent_on_loopback,
    envoy_on_loopback,
    on_loopback,
)

DEFAULT_HTTP: Final = 8500
DEFAULT_DNS: Final = 8600

FIRST_PORT, LAST_PORT = 20_000, 31_900
"""The range for random ports, below the kernel's ephemeral range."""

PORT_DRAWS: Final = 500

POLL: Final = 0.1
"""Seconds between polls."""

RESTART_DELAY: Final = 5.0
"""Seconds before a killed process is restarted, so that the user can watch the failover."""

LOG_LINES: Final = 15
"""How many lines of an agent's log are shown when it fails."""


class PortTaken(Failure):
    """An agent exited because its port was taken; a retry with other ports may work."""


def is_free(port: int) -> bool:
    """Whether ``port`` can be bound on loopback for TCP and for UDP."""
    with ExitStack() as held:
        return _hold(port, held)


_given: Final[set[int]] = set()
"""Ports already handed out, which may not be bound yet."""


def free_ports(count: int) -> list[int]:
    """Unassigned loopback ports, free for TCP and UDP. Raises Failure if there are too few."""
    chooser = random.SystemRandom()
    with ExitStack() as held:
        ports: list[int] = []
        for _ in range(PORT_DRAWS):
            if len(ports) == count:
                return ports
            port = chooser.randrange(FIRST_PORT, LAST_PORT)
            if port not in _given and _hold(port, held):
                ports.append(port)
                _given.add(port)
    raise Failure(f"Too few free ports between {FIRST_PORT} and {LAST_PORT} on {LOOPBACK}.")


def _hold(port: int, held: ExitStack) -> bool:
    """Bind ``port`` until ``held`` closes; return False if it is in use."""
    with ExitStack() as trial:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            one = trial.enter_context(socket.socket(type=kind))
            if kind is socket.SOCK_STREAM:
                # A port in TIME_WAIT counts as free.
                one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                one.bind((LOOPBACK, port))
            except OSError:
                return False
        held.push(trial.pop_all())
    return True


def choose_ports(members: Sequence[Member], *, usual: bool = True) -> dict[str, Ports]:
    """Free ports for each member.

    With ``usual``, the published member gets the default HTTP and DNS ports if they are free.
    """
    each = len(Ports.__struct_fields__)
    drawn = free_ports(each * len(members))
    chosen = {
        one.name: Ports(*drawn[position * each : (position + 1) * each])
        for position, one in enumerate(members)
    }
    for one in members:
        if one.published and usual:
            others = chosen[one.name]
            chosen[one.name] = msgspec.structs.replace(
                others,
                http=DEFAULT_HTTP if is_free(DEFAULT_HTTP) else others.http,
                dns=DEFAULT_DNS if is_free(DEFAULT_DNS) else others.dns,
            )
    return chosen


def choose_sidecars() -> dict[str, Sidecar]:
    """Free ports for the sidecar of each app, by the app's identity."""
    drawn = iter(free_ports(2 * len(APPS)))
    return {
        one.identity: Sidecar(port=next(drawn), upstream=one.upstream, upstream_port=next(drawn))
        for one in APPS
    }


def wait_until(holds: Callable[[], bool], *, timeout: float, tick: Callable[[], None]) -> bool:
    """Poll until ``holds``, calling ``tick`` before each pause; False after ``timeout`` seconds."""
    clock = SystemClock()
    deadline = clock.now() + timeout
    while not holds():
        if clock.now() > deadline:
            return False
        tick()
        time.sleep(POLL)
    return True


class DemoProcess:
    """An agent or sidecar process that logs to ``directory``. It can be killed and restarted.

    It leads a process group, so its workers die with it, and it dies with the demo.
    """

    def __init__(
        self, name: str, command: Sequence[str], arguments: Sequence[str], directory: Path
    ) -> None:
        self.name = name
        self.arguments = list(arguments)
        self.log = directory / f"{name}.log"
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None
        self._supervision: Supervision | None = None

    def start(self) -> None:
        """Start the process with its existing data. Raises Failure if it cannot be executed."""
        # A killed process cannot remove its temporary files.
        variables = os.environ | {"TMPDIR": str(self.log.parent)}
        try:
            with self.log.open("ab") as log:
                self._supervision = Supervision(grace=0.0)
                self._process = subprocess.Popen(  # noqa: S603 - a list of words, no shell
                    [*self._command, *self.arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=subprocess.STDOUT,
                    env=self._supervision.environment(variables),
                    process_group=0,
                )
                self._supervision.started(self._process.pid)
        except OSError as error:
            raise Failure(f"{self.name} cannot be started: {error}") from error

    @property
    def number(self) -> int:
        """The process ID; 0 if there is no process."""
        return self._process.pid if self._process else 0

    def was_killed(self) -> bool:
        """Whether a signal killed the process."""
        return self._process is not None and (self._process.poll() or 0) < 0

    def check(self) -> None:
        """Check that the process has not exited, other than by :meth:`kill`.

        Raises:
            PortTaken: it exited because a port was in use.
            Failure: it exited for another reason; includes the tail of its log.
        """
        code = self._process.poll() if self._process else None
        if code is not None:
            tail = self.last_lines()
            taken = "address already in use" in tail.lower()
            reason = f"{self.name} exited unexpectedly (exit code {code})."
            raise (PortTaken if taken else Failure)(reason, *tail.splitlines())

    def last_lines(self) -> str:
        """The tail of its log, indented."""
        lines = self.log.read_text(encoding="utf-8", errors="replace").splitlines()
        return "\n".join(f"    | {line}" for line in lines[-LOG_LINES:])

    def kill(self) -> None:
        """Kill the process group, as a crash would."""
        process, self._process = self._process, None
        if process is not None:
            # The group may outlive its leader.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if self._supervision is not None:
            self._supervision.abandon()


class DemoCluster:
    """The demo's agents and sidecars. Agents use the ports from :func:`choose_ports`."""

    def __init__(
        self,
        command: Sequence[str],
        directory: Path,
        ports: Mapping[str, Ports],
        *,
        envoy: bool = False,
    ) -> None:
        """With ``envoy``, it has an API gateway and an Envoy sidecar."""
        self.envoy = EnvoyPorts(*free_ports(len(EnvoyPorts.__struct_fields__))) if envoy else None
        self.directory = directory
        self.ports = dict(ports)
        self.agents = {
            one.name: DemoProcess(
                one.name,
                command,
                agent_on_loopback(
                    envoy_on_loopback(one.command(), self.envoy),
                    ports=ports[one.name],
                    peers=ports,
                    directory=directory / one.name,
                ),
                directory,
            )
            for one in MEMBERS
        }
        self.sidecars = {
            one.sidecar: self._proxy(one.sidecar, one.sidecar_command(has_envoy=envoy))
            for one in APPS
        }
        self.gateway = self._proxy(GATEWAY, GATEWAY_COMMAND) if envoy else None

    def _proxy(self, name: str, words: Sequence[str]) -> DemoProcess:
        here = on_loopback(words, peers=self.ports, directory=self.directory)
        return DemoProcess(name, own_command(), envoy_on_loopback(here, self.envoy), self.directory)

    def add_caller(self, service: str, upstream: str) -> DemoProcess:
        """Add an unstarted proxy by which the unregistered ``service`` calls ``upstream``."""
        flags = ["-http-addr=client-1:8500", f"-service={service}", f"-upstream={upstream}"]
        self.sidecars[service] = self._proxy(service, ["connect", "proxy", *flags])
        return self.sidecars[service]

    @property
    def published(self) -> Ports:
        """The ports of the agent that users talk to."""
        return next(self.ports[one.name] for one in MEMBERS if one.published)

    def start(self, *, servers: bool) -> None:
        """Start the servers or the client agents. Raises as :meth:`DemoProcess.start`."""
        for one in MEMBERS:
            if one.server == servers:
                self.agents[one.name].start()

    def start_sidecars(self) -> None:
        """Start the sidecars of the registered apps. Raises as :meth:`DemoProcess.start`."""
        for sidecar in self.sidecars.values():
            sidecar.start()

    def processes(self) -> Iterator[DemoProcess]:
        """Agents, sidecars and the gateway, started or not."""
        yield from self.agents.values()
        yield from self.sidecars.values()
        if self.gateway is not None:
            yield self.gateway

    def check(self) -> None:
        """Check every started process. Raises as :meth:`DemoProcess.check`."""
        for process in self.processes():
            process.check()

    def supervise(self, report: Callable[[str], None]) -> None:
        """Restart killed processes until interrupted. Raises Failure if one exits by itself."""
        while True:
            for process in self.processes():
                if process.was_killed():
                    report(f"{process.name} was killed; restarting it in {RESTART_DELAY:.0f} s.")
                    time.sleep(RESTART_DELAY)
                    process.start()
                    report(f"{process.name} restarted as process {process.number}.")
            self.check()
            time.sleep(POLL)

    def stop(self) -> None:
        """Kill all processes; their data is discarded, so they need no graceful shutdown."""
        for process in self.processes():
            process.kill()


@contextmanager
def cluster_of(
    command: Sequence[str], directory: Path, ports: Mapping[str, Ports], *, envoy: bool = False
) -> Iterator[DemoCluster]:
    """Yield an unstarted cluster, and stop all its processes when the block ends."""
    cluster = DemoCluster(command, directory, ports, envoy=envoy)
    try:
        yield cluster
    finally:
        cluster.stop()


def own_command() -> list[str]:
    """The command line that runs this program."""
    return [*python_command(), "-m", "lictor.cli.main"]

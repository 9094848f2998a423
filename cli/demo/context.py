"""The state that the demo's steps share: the cluster, its services and an API client.

Each command is printed before its output, and run as printed: HTTP requests go through the API
client, DNS queries over UDP, and intentions through ``lictor intention``.
"""

from __future__ import annotations

import shutil
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from lictor import shell
from lictor.client.errors import AgentError
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.settings import ConnectionSettings
from lictor.process.errors import Failure

from .cluster import DemoCluster, wait_until
from .example_service import ExampleService, Sidecar
from .narrator import say, show, title, wait_for
from .topology import APPS, LOOPBACK, SERVERS, App

LEADER_TIMEOUT: Final = 60.0
OLD_VERSION: Final = "1.0.0"
NEW_VERSION: Final = "1.1.0"
HEALTH_TIMEOUT: Final = 30.0
DNS_TIMEOUT: Final = 5.0
"""Seconds that each step may take before the demo gives up."""


class DemoContext:
    """A cluster with its services. Queries go to the published agent."""

    def __init__(
        self,
        cluster: DemoCluster,
        services: Mapping[str, ExampleService],
        sidecars: Mapping[str, Sidecar],
        run_command: Callable[[Sequence[str]], int],
    ) -> None:
        """``run_command`` runs a ``lictor`` command line and returns its exit code."""
        self._run_command = run_command
        self.cluster = cluster
        self.services = services
        """Every instance, by ID."""
        self.sidecars = sidecars
        """Every sidecar, by its instance's ID; empty without the mesh."""
        self.dns = cluster.published.dns
        self.address = f"{LOOPBACK}:{cluster.published.http}"
        self.client = HTTPClient(ConnectionSettings(address=self.address))
        self.program = _program()
        self._steps = 0

    def title(self, text: str, expected: str) -> None:
        """Print the next step's title and its ``expected`` result."""
        self._steps += 1
        title(f"{self._steps}. {text}", expected)

    def instances(self, name: str) -> list[ExampleService]:
        """The instances of one service."""
        return [service for service in self.services.values() if service.name == name]

    def definition(self, app: App) -> dict[str, object]:
        """The body that registers an instance. The last of several replicas has a newer version."""
        service, replicas = self.services[app.identity], self.instances(app.name)
        version = NEW_VERSION if len(replicas) > 1 and service is replicas[-1] else OLD_VERSION
        body = service.definition(sidecar=self.sidecars.get(app.identity))
        return body | {"Meta": {"version": version}}

    def client_of(self, member: str) -> HTTPClient:
        """A client of one member's own agent."""
        return HTTPClient(
            ConnectionSettings(address=f"{LOOPBACK}:{self.cluster.ports[member].http}")
        )

    def url(self, service: ExampleService) -> str:
        """The base URL of an instance."""
        return f"http://{LOOPBACK}:{service.port}"

    def all_pass(self) -> bool:
        """Whether every instance is healthy."""
        expected: dict[str, set[str]] = {}
        for one in APPS:
            expected.setdefault(one.name, set()).add(one.identity)
        return all(self.resolves_to(name, those) for name, those in expected.items())

    def has_leader(self, client: HTTPClient) -> bool:
        """Whether an agent responds and knows a leader."""
        self.cluster.check()
        try:
            return bool(client.get("/v1/status/leader").value())
        except AgentError:
            return False

    def leader(self, *, other_than: str = "") -> str:
        """Wait for a leader and return its name. Raises Failure on a timeout."""
        found = ""

        def leads() -> bool:
            nonlocal found
            found = self._leading()
            return found not in {"", other_than}

        if not wait_until(leads, timeout=LEADER_TIMEOUT, tick=lambda: None):
            raise Failure(f"No leader after {LEADER_TIMEOUT:.0f} s.")
        return found

    def _leading(self) -> str:
        """The leader's name according to the published agent; empty if unknown."""
        try:
            address = self.client.get("/v1/status/leader").decode(str)
        except AgentError:
            return ""
        servers = {f"{LOOPBACK}:{ports.server}": name for name, ports in self.cluster.ports.items()}
        return servers.get(address, "")

    def passing(self, service: str) -> dict[str, int]:
        """The ID and port of every healthy instance of ``service``."""
        self.cluster.check()
        entries = self.client.get(f"/v1/health/service/{service}", {"passing": ""}).decode(
            list[_Entry]
        )
        return {entry.service.identity: entry.service.port for entry in entries}

    def resolves_to(self, service: str, identities: Collection[str]) -> bool:
        """Whether exactly these instances of ``service`` are found, over HTTP and over DNS.

        DNS may be served by a follower that lags the leader briefly.
        """
        passing = self.passing(service)
        found = {line.split()[2] for line in resolve_srv(f"{service}.service.consul", self.dns)}
        return passing.keys() == set(identities) and found == set(map(str, passing.values()))

    def dig(self, name: str) -> None:
        """Query and print the SRV records of ``name``."""
        show(f"dig @{LOOPBACK} -p {self.dns} +short {name} SRV")
        for line in sorted(resolve_srv(name, self.dns)):
            say(line)

    def run(self, command: str, *words: str, negative: bool = False) -> int:
        """Run a ``lictor`` command against the demo's agent, and return its exit code.

        Raises:
            Failure: it failed, or it succeeded although ``negative`` is set.
        """
        line = shell.join([*command.split(), *words])
        show(f"{self.program} {line}")
        code = self._run_command([*command.split(), f"-http-addr={self.address}", *words])
        if bool(code) != negative:
            raise Failure(f"'lictor {line}' ended with exit code {code}")
        return code

    def wait_for(self, what: str, holds: Callable[[], bool], timeout: float) -> None:
        """Wait until ``holds``. Raises Failure, with a server's log, on a timeout or an exit."""
        try:
            wait_for(what, holds, timeout)
        except Failure as failure:
            tail = self.cluster.agents[SERVERS[0]].last_lines()
            message = f"{failure.message} The end of {SERVERS[0]}'s log:"
            raise Failure(message, *failure.details, *tail.splitlines()) from failure


class _Service(msgspec.Struct, frozen=True):
    identity: str = msgspec.field(name="ID")
    port: int = msgspec.field(name="Port")


class _Entry(msgspec.Struct, frozen=True):
    service: _Service = msgspec.field(name="Service")


def resolve_srv(name: str, port: int) -> list[str]:
    """The SRV records of ``name`` in dig's format, queried over loopback UDP. Raises Failure."""
    from dnslib import DNSRecord
    from dnslib.dns import DNSError

    question = DNSRecord.question(name, "SRV")
    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.settimeout(DNS_TIMEOUT)
        try:
            datagrams.sendto(question.pack(), (LOOPBACK, port))
            answer = DNSRecord.parse(datagrams.recv(65535))
        except (OSError, DNSError) as error:
            raise Failure(f"No DNS answer for {name} on port {port}: {error}") from error
    return [str(record.rdata) for record in answer.rr]


def _program() -> str:
    """The command by which the user runs this program from the current directory."""
    if shutil.which("lictor"):
        return "lictor"
    started = Path(sys.argv[0])
    return str(started) if started.name == "lictor" else "python -m lictor.cli.main"

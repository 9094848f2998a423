"""The cluster that ``lictor demo`` runs as processes and docker-compose.yml as containers.

Pure: two tables list the members and apps with their commands. Containers find each other by name;
:func:`on_loopback` translates the commands for processes that share one address.
``tests/cli/demo/test_topology.py`` checks docker-compose.yml against the tables.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

LOOPBACK: Final = "127.0.0.1"

CONNECT: Final = "-hcl=connect { enabled = true }"
"""The servers are the mesh's certificate authority."""

GOSSIP_KEY: Final = "-config-file=/keys/gossip.hcl"
"""The containers' gossip key, in a volume. Processes on loopback run without one."""

GRPC: Final = "-grpc-port=8502"
GRPC_ADDRESS: Final = "-grpc-addr=client-1:8502"
"""The published agent serves xDS to both Envoys."""


class Member(msgspec.Struct, frozen=True):
    """One agent of the cluster."""

    name: str
    server: bool = False
    published: bool = False
    """Whether its HTTP and DNS use the host's default ports. It serves the web UI."""

    def command(self) -> list[str]:
        """Its arguments in a container, where names resolve and the data is in a volume."""
        role = ["-server", f"-bootstrap-expect={len(SERVERS)}", CONNECT] if self.server else []
        return [
            "agent",
            *role,
            *(["-ui", GRPC] if self.published else []),
            f"-node={self.name}",
            "-data-dir=/data",
            "-client=0.0.0.0",
            GOSSIP_KEY,
            *(f"-retry-join={name}" for name in SERVERS),
        ]


SERVERS: Final = ("server-1", "server-2", "server-3")

MEMBERS: Final = (
    *(Member(name, server=True) for name in SERVERS),
    # A client is published, so that killing any server does not cut the user off.
    Member("client-1", published=True),
    Member("client-2"),
)


APP_PORT: Final = 8080
UPSTREAM_PORT: Final = 9191
SIDECAR_PORT: Final = 21000
"""In a container: the app's port, the sidecar's upstream port, and its inbound port."""


class App(msgspec.Struct, frozen=True):
    """An instance of an example service, with its sidecar."""

    name: str
    identity: str
    member: str
    """The agent that it is registered with."""
    upstream: str = ""
    """The service that it calls through the sidecar."""
    envoy: bool = False
    """Whether its sidecar is Envoy, where that is installed."""

    @property
    def sidecar(self) -> str:
        """The name of its sidecar."""
        return f"{self.identity}-sidecar"

    def command(self) -> list[str]:
        """Its arguments in a container, where ``lictor run`` starts it and its sidecar."""
        upstream = [f"-upstream={self.upstream}:{UPSTREAM_PORT}"] if self.upstream else []
        return [
            "run",
            f"-http-addr={self.member}:8500",
            f"-name={self.name}",
            f"-port={APP_PORT}",
            "-check=/health",
            f"-sidecar-port={SIDECAR_PORT}",
            "-protocol=http",
            *([*upstream, "-wait-for-upstreams=false"] if upstream else []),
            *(["-envoy", GRPC_ADDRESS] if self.envoy else []),
            *("--", "lictor", "example", "-register=false", f"-id={self.identity}", *upstream),
        ]

    def sidecar_command(self, *, has_envoy: bool = True) -> list[str]:
        """The arguments of its sidecar in the demo, where the instance is a thread."""
        envoy = self.envoy and has_envoy
        return [
            "connect",
            "envoy" if envoy else "proxy",
            f"-http-addr={self.member}:8500",
            f"-sidecar-for={self.identity}",
            *([GRPC_ADDRESS] if envoy else []),
        ]


APPS: Final = (
    App("web", "web-1", "client-1", upstream="api"),
    App("api", "api-1", "client-1", upstream="db"),
    App("api", "api-2", "client-2", upstream="db"),
    App("api", "api-3", "client-2", upstream="db"),
    App("db", "db-1", "client-1", envoy=True),
)

GATEWAY: Final = "gateway"
GATEWAY_PORT: Final = 8081
GATEWAY_COMMAND: Final = (
    "connect", "envoy", "-http-addr=client-1:8500", "-gateway=api", "-register",
    f"-service={GATEWAY}", "-address={{ GetPrivateIP }}:8443", GRPC_ADDRESS,
)  # fmt: skip
"""The API gateway in front of web."""


def gateway_entries(port: int) -> list[dict[str, object]]:
    """The config entries that route the gateway's ``port`` to web."""
    listener = {"Name": "http", "Port": port, "Protocol": "http"}
    route = {"Parents": [{"Name": GATEWAY}], "Rules": [{"Services": [{"Name": "web"}]}]}
    return [
        {"Kind": "api-gateway", "Name": GATEWAY, "Listeners": [listener]},
        {"Kind": "http-route", "Name": "web", **route},
    ]


class EnvoyPorts(msgspec.Struct, frozen=True):
    """The loopback ports for the two Envoys."""

    grpc: int
    listener: int
    ready: int
    gateway_admin: int
    sidecar_admin: int


def envoy_on_loopback(words: Sequence[str], ports: EnvoyPorts | None) -> list[str]:
    """``words`` with the gRPC port and the Envoys at ``ports``; without them, with no gRPC."""
    if ports is None:
        return [word for word in words if word != GRPC]
    here = {
        "-grpc-port": str(ports.grpc),
        "-grpc-addr": f"{LOOPBACK}:{ports.grpc}",
        "-address": f"{LOOPBACK}:{ports.ready}",
    }
    flags = [word.partition("=")[0] for word in words]
    found = [f"{f}={here[f]}" if f in here else word for f, word in zip(flags, words, strict=True)]
    if "envoy" in words:
        admin = ports.gateway_admin if "-gateway" in flags else ports.sidecar_admin
        found += [f"-admin-bind={LOOPBACK}:{admin}", "--", "--concurrency", "1"]
    return found


class Ports(msgspec.Struct, frozen=True):
    """The loopback ports of one agent."""

    http: int
    dns: int
    server: int
    serf_lan: int
    serf_wan: int


def agent_on_loopback(
    words: Sequence[str], *, ports: Ports, peers: Mapping[str, Ports], directory: Path
) -> list[str]:
    """The arguments of an agent's container, for a process on loopback at its ``ports``."""
    return [*on_loopback(words, peers=peers, directory=directory), *_here(ports)]


def on_loopback(words: Sequence[str], *, peers: Mapping[str, Ports], directory: Path) -> list[str]:
    """The arguments of a container, for a process on loopback.

    Names of ``peers`` become their addresses, data goes under ``directory``, and listeners bind to
    loopback only. Other arguments are unchanged.
    """
    return [_translated(word, peers, directory) for word in words if word != GOSSIP_KEY]


def _translated(word: str, peers: Mapping[str, Ports], directory: Path) -> str:
    flag, _, value = word.partition("=")
    if flag == "-http-addr":
        return f"{flag}={LOOPBACK}:{peers[value.partition(':')[0]].http}"
    if flag == "-data-dir":
        return f"{flag}={directory / value.lstrip('/')}"
    if flag == "-client":
        return f"{flag}={LOOPBACK}"
    if flag == "-retry-join":
        return f"{flag}={LOOPBACK}:{peers[value].serf_lan}"
    return word


def _here(ports: Ports) -> Iterator[str]:
    """The extra arguments for agents that share a machine and must start quickly."""
    yield f"-bind={LOOPBACK}"
    yield f"-http-port={ports.http}"
    yield f"-dns-port={ports.dns}"
    yield f"-server-port={ports.server}"
    yield f"-serf-lan-port={ports.serf_lan}"
    yield f"-serf-wan-port={ports.serf_wan}"
    # The agents start together, so the first join attempt fails.
    yield '-hcl=retry_interval = "200ms"'

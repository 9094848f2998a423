"""The fields that the sync reads from the Docker Engine API, and the health that they imply."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from types import MappingProxyType
from typing import Final, NamedTuple

from msgspec import Struct, field

from lictor.connect.units.labels import Port

STOP_MARGIN: Final = 60.0
"""Seconds beyond a container's stop timeout: no event shows the timeout of ``docker stop -t``."""
_SIGNALS: Final = {
    "HUP": 1, "INT": 2, "QUIT": 3, "ABRT": 6, "KILL": 9, "USR1": 10, "USR2": 12, "ALRM": 14,
    "TERM": 15, "CONT": 18, "WINCH": 28, "PWR": 30, "RTMIN+3": 37, "RTMIN+4": 38,
}  # fmt: skip
"""The numbers on Linux, where the engine runs even if the sync does not."""


class _Object(Struct, frozen=True, rename="pascal"):
    pass


class Binding(_Object, frozen=True):
    """An exposed port. It is published if it has a ``public_port``."""

    private_port: int
    type: str = "tcp"
    public_port: int = 0
    ip: str = field(name="IP", default="")

    @property
    def port(self) -> Port:
        """The container's side."""
        return Port(self.private_port, self.type)


class _Network(_Object, frozen=True):
    ipv4: str = field(name="IPAddress", default="")
    ipv6: str = field(name="GlobalIPv6Address", default="")
    id: str = field(name="NetworkID", default="")
    endpoint_id: str = field(name="EndpointID", default="")
    ipv4_prefix: int = field(name="IPPrefixLen", default=0)
    ipv6_prefix: int = field(name="GlobalIPv6PrefixLen", default=0)
    gateway: str = ""
    ipv6_gateway: str = field(name="IPv6Gateway", default="")


class _NetworkSettings(_Object, frozen=True):
    networks: dict[str, _Network] | None = None


class _HostConfig(_Object, frozen=True):
    network_mode: str = ""


class _Health(_Object, frozen=True):
    status: str = ""


class Container(_Object, frozen=True):
    """An entry of the engine's list."""

    id: str
    state: str
    status: str = ""
    health: _Health | str | None = None
    """Podman has the result of a health check only here, and an older Docker only in ``status``."""
    command: str = ""
    image_id: str = field(name="ImageID", default="")
    names: list[str] | None = None
    labels: dict[str, str] | None = None
    ports: list[Binding] | None = None
    host_config: _HostConfig = _HostConfig()
    network_settings: _NetworkSettings | None = None

    @property
    def name(self) -> str:
        """The container's own name, and not that of a link to it."""
        names = (each.removeprefix("/") for each in self.names or ())
        return next((each for each in names if "/" not in each), self.id[:12])

    @property
    def networks(self) -> Mapping[str, _Network]:
        """The container's addresses, by the network's name."""
        return (self.network_settings and self.network_settings.networks) or {}

    @property
    def is_in_host_network(self) -> bool:
        """Whether the container uses the host's network."""
        return self.host_config.network_mode == "host" or "host" in self.networks

    @property
    def shares_network(self) -> bool:
        """Whether the container's network is the host's, or was made for another container."""
        is_joined = self.host_config.network_mode.startswith(("container:", "ns:"))
        return is_joined or self.is_in_host_network

    @property
    def addresses(self) -> list[tuple[str, str]]:
        """Each with the ID of its network."""
        return [
            (network.id, address)
            for _, network in sorted(self.networks.items())
            for address in (network.ipv4, network.ipv6)
            if address
        ]

    @property
    def interfaces(self) -> list[str]:
        """The container's addresses, each with the length of its prefix."""
        networks = [network for _, network in sorted(self.networks.items())]
        found = [(network.ipv4, network.ipv4_prefix or 16) for network in networks]
        found += [(network.ipv6, network.ipv6_prefix or 64) for network in networks]
        return [f"{address}/{length}" for address, length in found if address]

    @property
    def gateways(self) -> list[str]:
        """The host's addresses in its networks."""
        found = {
            address
            for network in self.networks.values()
            for address in (network.gateway, network.ipv6_gateway)
        }
        return sorted(found - {""})

    @property
    def endpoints(self) -> list[str]:
        """The IDs of its links to the networks. Each start of the container makes new ones."""
        return sorted(network.endpoint_id for network in self.networks.values())

    @property
    def own_labels(self) -> dict[str, str]:
        """The labels that are meant for Lictor."""
        labels = self.labels or {}
        return {key: value for key, value in labels.items() if key.startswith("lictor.")}

    @property
    def default_name(self) -> str:
        """The name of the container's service, unless a label has one."""
        in_swarm = (self.labels or {}).get("com.docker.swarm.service.name")
        return self.compose("service") or in_swarm or self.name

    @property
    def project(self) -> str:
        """The Compose project that created it. An image that Compose built only has the label."""
        is_created = any(map(self.compose, ("config-hash", "container-number", "oneoff")))
        return self.compose("project") if is_created else ""

    def compose(self, key: str) -> str:
        """A label that Compose sets."""
        return (self.labels or {}).get(f"com.docker.compose.{key}", "")

    def failure(self, *, is_stopping: bool) -> str:
        """Why it must get no traffic; empty if it may."""
        if is_stopping:
            return "The container is being stopped."
        if self.state != "running":
            return f"The container is {self.state}."
        health = self.health.status if isinstance(self.health, _Health) else self.health
        if health == "starting" or self.status.endswith("starting)"):
            return "The container's health check has not passed yet."
        is_unhealthy = health == "unhealthy" or self.status.endswith("(unhealthy)")
        return "The container is unhealthy." if is_unhealthy else ""


class Config(_Object, frozen=True):
    """What a container was created with. It never changes."""

    image: str = ""
    env: list[str] | None = None
    exposed_ports: dict[str, object] | None = None
    stop_signal: str = ""
    stop_timeout: int | None = None


class _State(_Object, frozen=True):
    started_at: datetime
    pid: int = 0
    """The PID in the host's namespace; 0 unless the container runs."""


class _Mount(_Object, frozen=True):
    destination: str
    source: str = ""


class _ImageConfig(_Object, frozen=True):
    labels: dict[str, str] | None = None


class Image(_Object, frozen=True):
    """An inspected image."""

    id: str
    config: _ImageConfig | None = None

    @property
    def labels(self) -> dict[str, str]:
        """The labels that its containers inherit."""
        return (self.config and self.config.labels) or {}


class Details(_Object, frozen=True):
    """An inspected container."""

    config: Config
    state: _State
    host_config: _HostConfig = _HostConfig()
    mounts: list[_Mount] | None = None

    def is_stopped_by_any(self, signals: Mapping[str, float], *, wall: float) -> bool:
        """Whether a stop still lasts. ``signals`` has the time at which each was last sent."""
        return any(self.is_stopped_by(name, sent_at=at, wall=wall) for name, at in signals.items())

    def is_stopped_by(self, signal: str, *, sent_at: float, wall: float) -> bool:
        """Whether ``signal`` began a stop that still lasts. Times are since the Unix epoch."""
        stop = self.config.stop_signal.upper().removeprefix("SIG") or "TERM"
        timeout = 10 if self.config.stop_timeout is None else self.config.stop_timeout
        return (
            signal in {str(_SIGNALS["KILL"]), str(_SIGNALS.get(stop, stop))}
            and sent_at > self.state.started_at.timestamp()
            and (timeout < 0 or wall < sent_at + timeout + STOP_MARGIN)
        )


class Listing(NamedTuple):
    """The running and paused containers. The other fields are by container ID."""

    containers: list[Container]
    configs: Mapping[str, Config]
    """The configuration of each container. It is read only for ``-registrator`` and the mesh."""
    stopping: set[str]
    errors: Mapping[str, str]
    """Why a container could not be inspected."""
    pids: Mapping[str, int] = MappingProxyType({})
    """The PID of each container. It is read only for the mesh."""

"""Compose projects from a seed, whose services all run the probe.

Every project has each protocol, and each way to have or lack a declared port. The seed decides
how they combine with replicas, networks, listeners and the other labels.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from containers.comparison import probe_settings

NETWORKS = ("default", "front", "back")
NUMBERS = (80, 443, 2380, 5432, 8000, 8080, 9090, 15672, 25672, 50051)
"""Few enough that services share numbers."""
FIRST_HOST_PORT = 18080
ANY, LOOPBACK = "::", "127.0.0.1"


@dataclass(frozen=True)
class Port:
    """A port of each container of a service."""

    number: int
    protocol: str
    address: str = ANY
    """Where the probe listens; empty if it does not."""
    is_exposed: bool = False
    is_declared: bool = False
    is_public: bool = False
    is_closed: bool = False
    host_port: int = 0
    """The port is published there, on the host's loopback."""

    def __str__(self) -> str:
        return f"{self.number}/udp" if self.protocol == "udp" else str(self.number)


@dataclass(frozen=True)
class Service:
    """``protocol`` is the value of ``lictor.mesh``, and empty for the unlabelled neighbor."""

    name: str
    protocol: str
    ports: tuple[Port, ...]
    networks: tuple[str, ...]
    replicas: int = 1
    has_port_label: bool = False
    has_healthcheck: bool = False

    @property
    def containers(self) -> list[str]:
        """The names that Compose gives them, without the project's."""
        return [f"{self.name}-{number + 1}" for number in range(self.replicas)]

    def settings(self) -> dict[str, Any]:
        """The service in the compose file."""
        labels = {
            "lictor.mesh": self.protocol,
            "lictor.port": ",".join(
                str(port) for port in self.ports if port.is_declared and self.has_port_label
            ),
            "lictor.public": ",".join(str(port) for port in self.ports if port.is_public),
            "lictor.closed": ",".join(str(port) for port in self.ports if port.is_closed),
        }
        listeners = [(it.address, it.number, it.protocol) for it in self.ports if it.address]
        return probe_settings(listeners) | {
            "labels": {key: value for key, value in labels.items() if value},
            "networks": list(self.networks),
            "deploy": {"replicas": self.replicas},
            "expose": [str(port) for port in self.ports if port.is_exposed],
            "ports": [f"{LOOPBACK}:{it.host_port}:{it}" for it in self.ports if it.host_port],
            "healthcheck": {"test": ["CMD", "true"]} if self.has_healthcheck else {"disable": True},
        }


@dataclass(frozen=True)
class Layout:
    """The first service has one container and a health check. The second one has replicas."""

    services: tuple[Service, ...]
    networks: dict[str, dict[str, Any]]

    def project(self) -> dict[str, Any]:
        """The content of the compose file."""
        services = {service.name: service.settings() for service in self.services}
        return {"services": services, "networks": self.networks}


def generate(seed: int) -> Layout:
    """Four labelled services, and an unlabelled neighbor in all networks."""
    random = Random(seed)
    networks: dict[str, dict[str, Any]] = {name: {} for name in NETWORKS}
    internal = random.choice(NETWORKS[1:])
    networks[internal]["internal"] = True
    ipam = {"config": [{"subnet": "fd86:1::/64"}]}
    networks[random.choice(NETWORKS)] |= {"enable_ipv6": True, "ipam": ipam}
    protocols = random.sample(["tcp", "http", "http2", random.choice(["http", "http2"])], 4)
    # how many ports are exposed, and whether lictor.port names one
    shapes = random.sample([(0, False), (1, False), (2, False), (random.choice([0, 3]), True)], 4)
    common = random.choice(NETWORKS)
    services = []
    for index, (protocol, (exposed, has_label)) in enumerate(zip(protocols, shapes, strict=True)):
        # only the last service can be out of another one's reach
        joined = {common if index < 3 else random.choice(NETWORKS), random.choice(NETWORKS)}
        replicas = (1, random.choice([2, 3]), 1, random.choice([1, 2]))[index]
        ports = _ports(random, protocol, exposed, has_label)
        if replicas == 1 and joined != {internal} and exposed:
            chosen = random.randrange(exposed)
            ports[chosen] = replace(ports[chosen], host_port=FIRST_HOST_PORT + index)
        services.append(
            Service(
                *(f"{protocol}-{'abcd'[index]}", protocol, tuple(ports), tuple(sorted(joined))),
                *(replicas, has_label),
                has_healthcheck=index == 0,
            )
        )
    ports = Port(80, "http"), Port(5432, "tcp"), Port(5054, "udp"), Port(8000, "tcp", address="")
    return Layout((*services, Service("neighbor", "", ports, NETWORKS)), networks)


def _ports(random: Random, protocol: str, exposed: int, has_label: bool) -> list[Port]:
    """The exposed ports come first, and the declared port is the first of all."""
    numbers = iter(random.sample(NUMBERS, len(NUMBERS)))

    def port(**settings: Any) -> Port:
        return Port(next(numbers), random.choice(["tcp", "http", "http2"]), **settings)

    ports = [port(is_exposed=index < exposed) for index in range(exposed + 1)]
    if has_label or exposed == 1:
        address = random.choice([ANY, ANY, ANY, LOOPBACK])
        ports[0] = replace(ports[0], protocol=protocol, address=address, is_declared=True)
    if random.random() < 0.4:
        chosen = random.randrange(len(ports))
        ports[chosen] = replace(ports[chosen], is_public=ports[chosen].address == ANY)
    ports += [port(address=LOOPBACK), port(address="")]
    if random.random() < 0.5:
        ports.append(port(is_closed=True, is_exposed=exposed > 1))
    if random.random() < 0.7:
        ports.append(Port(5054, "udp", is_exposed=True, is_public=random.random() < 0.4))
    return ports

"""Where callers reach a container. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address

from lictor.connect.units.labels import Port, Unusable

from .containers import Container
from .options import Options


class Addresses:
    """The addresses of ``containers``. ``agent_address`` is the default of ``-host-address``."""

    def __init__(
        self, containers: Sequence[Container], options: Options, agent_address: str
    ) -> None:
        self._network = options.network
        self._uses_project_network = options.project_names and not options.host_address
        self._host = options.host_address or agent_address
        self._by_mode = {
            f"container:{key}": container
            for container in containers
            for key in (container.name, container.id)
        }
        self._is_host_unknown = not options.host_address and any(
            agent_address in {network.ipv4, network.ipv6}
            for each in containers
            for network in each.networks.values()
        )

    def _network_owner(self, container: Container) -> Container:
        return self._by_mode.get(container.host_config.network_mode, container)

    def _network_of(self, container: Container) -> str:
        """The network in which callers reach ``container``; empty if they call the host."""
        if self._network or not self._uses_project_network or container.is_in_host_network:
            return self._network
        if len(container.networks) == 1:
            return next(iter(container.networks))
        return f"{container.project}_default" if container.project else "bridge"

    def ports(self, container: Container) -> list[Port]:
        """The published ports, or the exposed ones if callers are in the container's network."""
        container = self._network_owner(container)
        network = self._network_of(container)
        return sorted({each.port for each in container.ports or () if network or each.public_port})

    def has_own_port(self, container: Container) -> bool:
        """Whether ``-all`` applies to it."""
        is_outside = self._network and self._network not in container.networks
        return bool(container.ports and not is_outside and self.ports(container))

    def of(self, container: Container, port: Port) -> tuple[str, int]:
        """The address and port to register. Raises Unusable."""
        container = self._network_owner(container)
        if name := self._network_of(container):
            network = container.networks.get(name)
            if network and (address := network.ipv4 or network.ipv6):
                return address, port.number
            others = ", ".join(sorted(container.networks)) or "none"
            raise Unusable(f"it has no address in {name}; its networks: {others}")
        if container.is_in_host_network:
            return self._host_address(), port.number
        return self._published(container, port)

    def _host_address(self) -> str:
        if self._is_host_unknown:
            raise Unusable(
                f"the agent's address {self._host} is a container's, and not the host's:"
                " set -host-address or -network"
            )
        return self._host

    def _published(self, container: Container, port: Port) -> tuple[str, int]:
        subject, host = f"port {port.number}/{port.protocol}", ip_address(self._host)
        bindings = [
            binding
            for binding in container.ports or ()
            if binding.port == port and binding.public_port
        ]
        if not bindings:
            raise Unusable(
                f"the container's own {subject} is not published: name the port inside the"
                " container and publish it, or set -network"
            )
        found = set()
        for each in bindings:
            bound = ip_address(each.ip) if each.ip else None
            if bound is None or (bound.is_unspecified and bound.version == host.version):
                found.add((self._host_address(), each.public_port))
            elif not bound.is_unspecified and (host.is_loopback or not bound.is_loopback):
                found.add((each.ip, each.public_port))
        if not found:
            where = min(each.ip for each in bindings)
            raise Unusable(f"{subject} is published on {where}, so it is unreachable at {host}")
        if len(found) > 1:
            raise Unusable(f"{subject} is published more than once, so its address is ambiguous")
        return found.pop()


def authority(address: str, port: int) -> str:
    """As in a URL."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"

"""An agent's node identity and check settings, derived from its configuration."""

from __future__ import annotations

import msgspec

from lictor.registry.config.agent import AgentConfig
from lictor.registry.config.exposure import serves_other_networks
from lictor.registry.model.definitions import CheckDefinition, ServiceDefinition
from lictor.registry.model.records import Locality, Node

from .definitions import from_file
from .mesh.sidecar import FIRST_PORT, LAST_PORT


class AgentIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """One agent's name in the cluster and its limits. Durations are in seconds."""

    node_name: str
    node_id: str
    address: str
    datacenter: str = "dc1"
    tagged_addresses: dict[str, str] = {}
    meta: dict[str, str] = {}
    """The network segment's entry is added."""
    locality: Locality | None = None

    check_update_interval: float = 300.0
    """How long a change of only a check's output is deferred; 0 publishes at once."""
    check_output_max_size: int = 4096
    """Maximum bytes of a check's output."""
    discard_check_output: bool = False
    enable_script_checks: bool = False
    """Allow script checks from the HTTP API."""
    enable_local_script_checks: bool = False
    """Allow script checks from configuration files."""
    sidecar_min_port: int = FIRST_PORT
    sidecar_max_port: int = LAST_PORT
    serves_other_networks: bool = False
    """Whether a proxy in another network can reach the agent's API."""
    expose_min_port: int = 21500
    expose_max_port: int = 21755
    service_files: dict[str, str] = {}
    """By instance ID, the file that defines a configured service."""

    @property
    def node(self) -> Node:
        """The record of this node; indexes are 0."""
        return Node(
            id=self.node_id,
            name=self.node_name,
            address=self.address,
            datacenter=self.datacenter,
            tagged_addresses=self.tagged_addresses or None,
            meta={"consul-network-segment": "", **self.meta},
            locality=self.locality,
            create_index=0,
            modify_index=0,
        )


def configured_identity(config: AgentConfig, *, node_id: str) -> AgentIdentity:
    """The identity for ``config``; ``node_id`` is the one in use, persisted or generated."""
    return AgentIdentity(
        node_name=config.node_name,
        node_id=node_id,
        address=config.advertise_lan,
        datacenter=config.datacenter,
        tagged_addresses=config.tagged_addresses,
        meta={"consul-version": config.version, **config.node_meta},
        locality=Locality(region=config.locality.region, zone=config.locality.zone) or None,
        check_update_interval=config.check_update_interval,
        check_output_max_size=config.check_output_max_size,
        discard_check_output=config.discard_check_output,
        enable_script_checks=config.enable_script_checks,
        enable_local_script_checks=config.enable_local_script_checks,
        sidecar_min_port=config.ports.sidecar_min_port,
        sidecar_max_port=config.ports.sidecar_max_port,
        serves_other_networks=serves_other_networks(config),
        expose_min_port=config.ports.expose_min_port,
        expose_max_port=config.ports.expose_max_port,
        service_files=config.service_files,
    )


def configured_definitions(
    config: AgentConfig,
) -> tuple[list[ServiceDefinition], list[CheckDefinition]]:
    """The services and checks in ``config``; raises InvalidConfig for a malformed one."""
    services = [from_file(definition, ServiceDefinition) for definition in config.services]
    return services, [from_file(definition, CheckDefinition) for definition in config.checks]

"""Request bodies of the catalog endpoints. Some nested records use their stored types."""

from __future__ import annotations

import msgspec

from lictor.registry.compat.durations import Duration
from lictor.registry.compat.json_decode import Shape, Uint, declare
from lictor.registry.compat.json_fast import enable_fast_path
from lictor.registry.model import records
from lictor.registry.model.definitions import ProxyDefinition
from lictor.registry.model.records import Record


class DefinitionBody(Record, frozen=True, kw_only=True):
    """The definition of an externally registered check."""

    interval: Duration = Duration(0)
    timeout: Duration = Duration(0)
    deregister_critical_service_after: Duration = Duration(0)
    http: str = ""
    header: dict[str, list[str]] | None = None
    method: str = ""
    body: str = ""
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    tcp: str = ""
    output_max_size: Uint = Uint(0)
    script_args: tuple[str, ...] = ()
    docker_container_id: str = ""
    shell: str = ""
    grpc: str = ""
    grpc_use_tls: bool = msgspec.field(name="GRPCUseTLS", default=False)
    alias_node: str = ""
    alias_service: str = ""
    ttl: Duration = Duration(0)
    tcp_use_tls: bool = False
    udp: str = ""
    h2ping: str = msgspec.field(name="H2PING", default="")
    h2ping_use_tls: bool = msgspec.field(name="H2PingUseTLS", default=False)
    os_service: str = msgspec.field(name="OSService", default="")
    disable_redirects: bool = False
    session_name: str = ""


class CheckBody(Record, frozen=True, kw_only=True):
    """A check in a catalog registration."""

    node: str = ""
    check_id: str = ""
    name: str = ""
    status: str = ""
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] | None = None
    type: str = ""
    interval: str = ""
    timeout: str = ""
    exposed_port: int = 0
    definition: DefinitionBody
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class ServiceBody(Record, frozen=True, kw_only=True):
    """A service instance in a catalog registration."""

    kind: str = ""
    id: str = ""
    service: str = ""
    tags: tuple[str, ...] | None = None
    address: str = ""
    tagged_addresses: dict[str, records.ServiceAddress] | None = None
    meta: dict[str, str] | None = None
    port: int = 0
    ports: tuple[records.ServicePort, ...] | None = None
    socket_path: str = ""
    weights: records.Weights | None = None
    enable_tag_override: bool = False
    proxy: ProxyDefinition | None = None
    connect: records.Connect
    locality: records.Locality | None = None
    datacenter: str = ""
    """Ignored, as is ``content_hash``: both come with a service that was read from an agent."""
    content_hash: str = ""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class RegisterBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/catalog/register``."""

    datacenter: str = ""
    id: str = ""
    node: str = ""
    address: str = ""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    locality: records.Locality | None = None
    service: ServiceBody | None = None
    check: CheckBody | None = None
    checks: tuple[CheckBody, ...] = ()
    skip_node_update: bool = False
    token: str = ""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class DeregisterBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/catalog/deregister``."""

    datacenter: str = ""
    node: str = ""
    service_id: str = ""
    check_id: str = ""
    address: str = ""
    """Accepted and ignored, as in Consul."""
    token: str = ""


declare(DefinitionBody, Shape(strict=False))
enable_fast_path(
    DefinitionBody, CheckBody, ServiceBody, RegisterBody, DeregisterBody, unsigned=Uint
)
declare(records.Connect, Shape(strict=False))

"""Service and check definitions, as request bodies and configuration files give them.

The structs hold unvalidated input. Durations are nanoseconds.

Source: Consul 1.8's agent API, as observed; later check types as documented.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.connect.records import AddressDefinition, ProxyFields, ServiceFields, UpstreamDefinition
from lictor.registry.compat.durations import Duration

from .records import (
    AccessLogs,
    EnvoyExtension,
    Expose,
    Locality,
    MeshGateway,
    Record,
    ServicePort,
    TransparentProxy,
)

NONE: Final = Duration(0)

CONNECT_PROXY: Final = "connect-proxy"
GATEWAYS: Final = ("mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway")
PROXY_KINDS: Final = (CONNECT_PROXY, *GATEWAYS)


class CheckRules(Record, frozen=True, kw_only=True):
    """How a check is run: the fields common to all check definitions."""

    name: str = ""
    """A label for people. A check on its own must have one. Inside a service definition, it is made
    from the service's name if you omit it.
    """
    notes: str = ""
    """Free text for people, returned with the check."""
    status: str = ""
    """The status until the first result: ``passing``, ``warning`` or ``critical``.
    Default: ``critical``.
    """
    interval: Duration = NONE
    """How often the check runs; less than ``1s`` counts as ``1s``. Every type needs it, except TTL
    and alias checks. A new check runs at once, and again at a random time within its interval.
    """
    timeout: Duration = NONE
    """How long one run may take. Default: ``10s``; ``30s`` for a script or Docker check."""
    ttl: Duration = NONE
    """Makes a TTL check: the application reports its own status, and the check turns critical if no
    report comes for this long. Cannot be set with ``Interval``.
    """
    args: tuple[str, ...] | None = None
    """Makes a script check: a program and its arguments, run without a shell. Exit code 0 is
    passing, 1 is warning, and any other is critical. The agent needs ``enable_script_checks``, or
    ``enable_local_script_checks`` for a check in its files.
    """
    script_args: tuple[str, ...] | None = None
    """The older name of ``Args``, used if that is empty."""
    http: str = ""
    """Makes an HTTP check of this URL. Status 2xx is passing, 429 is warning, and anything else is
    critical.
    """
    header: dict[str, tuple[str, ...]] | None = None
    """Request headers of an HTTP check, such as ``{"Accept": ["application/json"]}``."""
    method: str = ""
    """The request method of an HTTP check. Default: ``GET``."""
    body: str = ""
    """The request body of an HTTP check."""
    disable_redirects: bool = False
    """Make an HTTP check fail on a redirect instead of following it."""
    tcp: str = ""
    """Makes a TCP check of this ``host:port``. It passes if the connection is accepted."""
    tcp_use_tls: bool = False
    """Make a TCP check complete a TLS handshake too."""
    udp: str = ""
    """Makes a UDP check of this ``host:port``. It sends one datagram, and passes unless that is
    refused. Silence counts as passing.
    """
    grpc: str = ""
    """Makes a gRPC check of ``host:port`` or ``host:port/service``. It passes if the standard
    health service answers ``SERVING``.
    """
    grpc_use_tls: bool = False
    """Make a gRPC check connect with TLS."""
    h2ping: str = msgspec.field(name="H2PING", default="")
    """Makes an HTTP/2 check of this ``host:port``. It passes if a ping is acknowledged."""
    h2ping_use_tls: bool = msgspec.field(name="H2PingUseTLS", default=True)
    """Make an HTTP/2 check connect with TLS."""
    os_service: str = msgspec.field(name="OSService", default="")
    """Makes a check of this systemd unit. It passes while the unit is active or reloading, and
    warns while the unit starts.
    """
    docker_container_id: str = ""
    """Makes a Docker check: ``Args`` runs in this container, through the engine at the agent's
    ``DOCKER_HOST``.
    """
    shell: str = ""
    """Has no effect. To use a shell, name it in ``Args``."""
    alias_node: str = ""
    """Makes an alias check, which copies the worst status of this node's checks. With
    ``AliasService``, it is the node of that instance. The agent reads both with its own token, not
    the check's. Default: the agent's node.
    """
    alias_service: str = ""
    """Makes an alias check, which copies the worst status of the instance with this ID and of that
    instance's node.
    """
    tls_server_name: str = ""
    """The name that the target's certificate must have. With ``enable_agent_tls_for_checks``, the
    agent's ``server_name`` is the default. Default: the target's host.
    """
    tls_skip_verify: bool = False
    """Accept any certificate from the target."""
    success_before_passing: int = 0
    """How many runs in a row must pass or warn before the check takes that status. A new check's
    first result counts at once. Default: 1.
    """
    failures_before_warning: int = 0
    """How many runs in a row must fail before the check turns warning, on its way to critical. It
    has an effect only below ``FailuresBeforeCritical``, and cannot exceed it. Default: no warning
    stage.
    """
    failures_before_critical: int = 0
    """How many runs in a row must fail before the check turns critical: 3 tolerates two failures. A
    new check's first result counts at once. Default: 1.
    """
    deregister_critical_service_after: Duration = NONE
    """Deregister the check's service instance once the check has been critical for this long. Less
    than ``1m`` counts as ``1m``. Default: never.
    """
    output_max_size: int = 0
    """How many bytes of output to keep. It can only lower the agent's ``check_output_max_size``.
    Default: the agent's limit, 4096.
    """
    proxy_http: str = ""
    """Ignored."""
    proxy_grpc: str = ""
    """Ignored."""

    @property
    def command(self) -> tuple[str, ...]:
        """Program and arguments of a script check."""
        return self.args or self.script_args or ()


class ServiceCheckDefinition(CheckRules, frozen=True, kw_only=True):
    """A check inside a service registration."""

    check_id: str = msgspec.field(name="CheckID", default="")
    """Identifies the check on its node. Without it, the check of the instance ``web-1`` is
    ``service:web-1``; several are ``service:web-1:1`` and so on.
    """
    service_id: str = ""
    """Ignored. The check belongs to the enclosing service."""


class CheckDefinition(CheckRules, frozen=True, kw_only=True):
    """Body of ``PUT /v1/agent/check/register``; a ``check`` block of a configuration file."""

    id: str = ""
    """Identifies the check on its node. Default: its name."""
    service_id: str = ""
    """The ID of the instance on this agent that the check belongs to. Without it, the check is a
    node check, and affects every instance on the node.
    """
    token: str = ""
    """The ACL token with which the agent writes the check to the catalog. Default: the request's;
    in a file, the agent's registration token.
    """


class WeightsDefinition(Record, frozen=True, kw_only=True):
    """DNS weights; an omitted field is 0."""

    passing: int = 0
    """Required. The weight while all checks pass, from 1 to 65535."""
    warning: int = 0
    """The weight while a check warns, from 0 to 65535. Default: 0."""


class ProxyDefinition(ProxyFields, frozen=True, kw_only=True):
    """The ``proxy`` block of a registration, and of the service that an agent returns."""

    local_service_socket_path: str = ""
    """The application's Unix socket, in place of ``LocalServicePort``. Needs ``mesh:write``."""
    mode: str = ""
    """With ``direct``, the application dials local upstream ports. With ``transparent``, its
    traffic is redirected to the sidecar. Default: inherited, or ``direct``.
    """
    transparent_proxy: TransparentProxy | None = None
    """Settings for the mode ``transparent``."""
    config: dict[str, Any] | None = None
    """Further proxy settings, by key. They override ``service-defaults`` and the ``Config`` of
    ``proxy-defaults``.
    """
    upstreams: tuple[UpstreamDefinition, ...] | None = None
    """The services that the application calls through this proxy, each on a local port."""
    mesh_gateway: MeshGateway = msgspec.field(default_factory=MeshGateway)
    """How upstreams in other datacenters are reached.

    Uses a factory so that it is always printed, as does ``expose``.
    """
    expose: Expose = msgspec.field(default_factory=Expose)
    """HTTP paths that callers outside the mesh may reach."""
    envoy_extensions: tuple[EnvoyExtension, ...] | None = None
    """Filters to add to Envoy. They run after the intentions, in this order."""
    access_logs: AccessLogs | None = None
    """Whether and where the proxy logs each connection and request."""


class ConnectDefinition(Record, frozen=True, kw_only=True):
    """Mesh settings of a registration."""

    native: bool = False
    """The application speaks the mesh's mutual TLS itself, and needs no sidecar."""
    proxy: dict[str, Any] | None = None
    """Ignored. It configured Consul's former managed proxies."""
    sidecar_service: ServiceDefinition | None = None
    """Also registers a sidecar proxy; ``{}`` is enough. Its name and ID are the service's with
    ``-sidecar-proxy``, and it inherits the address, tags, metadata, weights, locality and token.
    Without a port it gets a free one from 21000 to 21255. Without checks it gets a TCP check and an
    alias of the service. It cannot set an ID or have a sidecar.
    """


class ServiceInput(ServiceFields, frozen=True, kw_only=True):
    """What a registration with an agent and one with the catalog have in common."""

    tags: tuple[str, ...] | None = None
    """Labels by which clients select instances, with ``?tag`` or as ``TAG.NAME.service.consul``."""
    address: str = ""
    """The IP address or host name at which clients reach the instance. If it is empty, clients use
    the node's address.
    """
    meta: dict[str, str] | None = None
    """Your own keys and values, for clients and filters: up to 64 pairs. A key has up to 128
    letters, digits, ``-`` and ``_``, and cannot start with ``consul-``. A value has up to 512
    bytes.
    """
    port: int = 0
    """The port on which the instance listens. DNS returns it in SRV records."""
    ports: tuple[ServicePort, ...] | None = None
    """Named ports, for an instance that has several."""
    socket_path: str = ""
    """The Unix socket of an instance that has no port. Its sidecar forwards to it; registering that
    sidecar needs ``mesh:write``.
    """
    enable_tag_override: bool = False
    """Let others change the tags in the catalog. Otherwise the agent restores its own tags."""
    proxy: ProxyDefinition | None = None
    """The settings of a sidecar or a gateway."""
    locality: Locality | None = None
    """Where the instance runs, so that callers can prefer nearby instances. Default: the node's."""

    @property
    def default_port(self) -> int:
        """``port``, or else the default one of the named ports."""
        return self.port or next((each.port for each in self.ports or () if each.default), 0)


class ServiceDefinition(ServiceInput, frozen=True, kw_only=True):
    """Body of ``PUT /v1/agent/service/register``; a ``service`` block of a configuration file."""

    name: str = ""
    """Required. The name that clients look up, shared by all instances of the service. For DNS, use
    only letters, digits and ``-``.
    """
    tagged_addresses: dict[str, AddressDefinition] | None = None
    """Further addresses by network, such as ``lan``, ``wan`` or ``wan_ipv4``."""
    check: ServiceCheckDefinition = ServiceCheckDefinition()
    """One health check of the instance."""
    checks: tuple[ServiceCheckDefinition, ...] | None = None
    """Several health checks. The instance has the worst status of its own checks and its node's."""
    weights: WeightsDefinition | None = None
    """The instance's share of traffic, in SRV records and in the mesh. Default: both 1."""
    token: str = ""
    """The ACL token with which the agent writes the instance to the catalog. Default: the
    request's; in a file, the agent's registration token.
    """
    connect: ConnectDefinition | None = None
    """How the instance joins the service mesh."""

    @property
    def instance_id(self) -> str:
        """The instance id, which defaults to the name."""
        return self.id or self.name

    @property
    def all_checks(self) -> tuple[ServiceCheckDefinition, ...]:
        """``check``, unless it is empty, followed by ``checks``."""
        check = self.check
        if not check.command:  # an empty command counts as unset
            check = msgspec.structs.replace(check, args=None, script_args=None)
        spec = (self.check,) if check != ServiceCheckDefinition() else ()
        return spec + (self.checks or ())

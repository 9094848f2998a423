"""Request bodies of the agent endpoints, and the field aliases that definitions accept."""

from __future__ import annotations

from typing import Final

from lictor.registry.compat.json_decode import Shape, declare
from lictor.registry.model import records
from lictor.registry.model.definitions import (
    CheckDefinition,
    ConnectDefinition,
    ProxyDefinition,
    ServiceCheckDefinition,
    ServiceDefinition,
    UpstreamDefinition,
)
from lictor.registry.model.records import Record


class CheckUpdate(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/check/update``."""

    status: str = ""
    output: str = ""


class TokenBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/token``."""

    token: str = ""


_CHECK_ALIASES: Final = (
    "script_args",
    "deregister_critical_service_after",
    "docker_container_id",
    "tls_skip_verify",
    "service_id",
    "grpc_use_tls",
    "tls_server_name",
    "h2ping_use_tls",
)
"""The only check fields that accept snake_case, in Consul 1.8 and later."""

_UPSTREAM_SNAKE: Final = (
    "destination_type",
    "destination_namespace",
    "destination_name",
    "local_bind_address",
    "local_bind_port",
    "local_bind_socket_path",
    "local_bind_socket_mode",
)
"""As in Consul 1.8, ``mesh_gateway`` is not accepted here or in the lists below."""

_PROXY_SNAKE: Final = (
    "destination_service_name",
    "destination_service_id",
    "local_service_address",
    "local_service_port",
    "local_service_socket_path",
    "transparent_proxy",
    "envoy_extensions",
    "access_logs",
)
_PATH_SNAKE: Final = ("listener_port", "local_path_port")

declare(ServiceCheckDefinition, Shape(strict=True, aliases=_CHECK_ALIASES))
declare(CheckDefinition, Shape(strict=True, aliases=_CHECK_ALIASES))
declare(ServiceDefinition, Shape(strict=True, snake=True))
declare(ProxyDefinition, Shape(strict=True, aliases=_PROXY_SNAKE))
declare(UpstreamDefinition, Shape(strict=True, aliases=_UPSTREAM_SNAKE))
declare(records.TransparentProxy, Shape(aliases=("outbound_listener_port", "dialed_directly")))
declare(records.EnvoyExtension, Shape(snake=True))
declare(records.AccessLogs, Shape(snake=True))
declare(records.ExposePath, Shape(strict=True, aliases=_PATH_SNAKE))
declare(ConnectDefinition, Shape(strict=False, snake=True))

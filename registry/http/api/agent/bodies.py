"""Request bodies of the agent endpoints, and the field aliases that definitions accept."""

from __future__ import annotations

from typing import Final

from lictor.connect.records import UpstreamDefinition
from lictor.registry.compat.json_decode import Shape, declare
from lictor.registry.limits.input_limits import KIB
from lictor.registry.model import records
from lictor.registry.model.definitions import (
    CheckDefinition,
    ConnectDefinition,
    ProxyDefinition,
    ServiceCheckDefinition,
    ServiceDefinition,
)
from lictor.registry.model.records import Record

MAX_AGENT_BODY: Final = 512 * KIB
"""Bytes of a registration or of a connection to authorize. Source: Consul."""


class CheckUpdate(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/check/update``."""

    status: str = ""
    """Required. ``passing``, ``warning`` or ``critical``."""
    output: str = ""
    """A message to show as the check's output."""


class AgentTokenBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/token``."""

    token: str = ""
    """The secret that the agent is to use."""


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

_PROXY: Final = Shape(strict=True, snake=True, not_snake=("mesh_gateway",))
"""As in Consul 1.8, ``mesh_gateway`` is not accepted in a proxy or an upstream."""

declare(ServiceCheckDefinition, Shape(strict=True, aliases=_CHECK_ALIASES))
declare(CheckDefinition, Shape(strict=True, aliases=_CHECK_ALIASES))
declare(ServiceDefinition, Shape(strict=True, snake=True))
declare(ProxyDefinition, _PROXY)
declare(UpstreamDefinition, _PROXY)
declare(records.TransparentProxy, Shape(snake=True))
declare(records.EnvoyExtension, Shape(snake=True))
declare(records.AccessLogs, Shape(snake=True))
declare(records.ExposePath, Shape(strict=True, aliases=("listener_port", "local_path_port")))
declare(ConnectDefinition, Shape(strict=False, snake=True))

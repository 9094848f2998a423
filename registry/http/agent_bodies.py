"""How Go calls the bodies of the agent's endpoints; their structs are the agent's own."""

from __future__ import annotations

from typing import Final

from lictor.registry import records
from lictor.registry.agent.definitions import (
    AddressDefinition,
    CheckDefinition,
    ConnectDefinition,
    ProxyDefinition,
    ServiceCheckDefinition,
    ServiceDefinition,
    UpstreamDefinition,
    WeightsDefinition,
)
from lictor.registry.records import Record

from .gojson import Shape, declare, snakes


class CheckUpdate(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/check/update``."""

    status: str = ""
    output: str = ""


declare(CheckUpdate, Shape(name="checkUpdate", whole="agent.checkUpdate"))


class TokenBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/agent/token``."""

    token: str = ""


declare(TokenBody, Shape(name="AgentToken", whole="api.AgentToken"))

_CHECK_ALIASES: Final = {
    name: name
    for name in (
        "script_args",
        "deregister_critical_service_after",
        "docker_container_id",
        "tls_skip_verify",
        "service_id",
        "grpc_use_tls",
        "tls_server_name",
        "h2ping_use_tls",
    )
}
"""The only members of a check that may be written in snake_case, in 1.8 and later versions."""

_CHECK_HEAD: Final = (
    "struct { Interval interface {}; Timeout interface {}; TTL interface {}; "
    'DeregisterCriticalServiceAfter interface {}; Args []string "json:\\"args\\""; '
    'ScriptArgsSnake []string "json:\\"script_args\\""; '
    "DeregisterCriticalServiceAfterSnake interface {} "
    '"json:\\"deregister_critical_service_after\\""; '
    'DockerContainerIDSnake string "json:\\"docker_container_id\\""; '
    'TLSSkipVerifySnake bool "json:\\"tls_skip_verify\\""; '
)
_CHECK_TAIL: Final = 'ServiceIDSnake string "json:\\"service_id\\""; *structs.Alias }'
_NESTED_CHECK_WHOLE: Final = f'{_CHECK_HEAD}ServiceID string "json:\\"ServiceID\\""; {_CHECK_TAIL}'
_SERVICE_WHOLE: Final = (
    'struct { EnableTagOverrideSnake bool "json:\\"enable_tag_override\\""; '
    'TaggedAddressesSnake map[string]structs.ServiceAddress "json:\\"tagged_addresses\\""; '
    "*structs.Alias }"
)


_UPSTREAM_SNAKE: Final = (
    "destination_type",
    "destination_namespace",
    "destination_name",
    "local_bind_address",
    "local_bind_port",
)
"""Not ``mesh_gateway``, as in Consul 1.8; nor below."""

_PROXY_SNAKE: Final = (
    "destination_service_name",
    "destination_service_id",
    "local_service_address",
    "local_service_port",
    "transparent_proxy",
)
_PATH_SNAKE: Final = ("listener_port", "local_path_port")


def _same(names: tuple[str, ...]) -> dict[str, str]:
    """Spellings that are field names too."""
    return {name: name for name in names}


def _check_shape(whole: str) -> Shape:
    return Shape(
        name="",
        custom=True,
        strict=True,
        whole=whole,
        aliases=_CHECK_ALIASES,
        member_types={"id": "types.CheckID", "check_id": "types.CheckID"},
        spelled={"args": "args"},
    )


declare(ServiceCheckDefinition, _check_shape(_NESTED_CHECK_WHOLE))
declare(CheckDefinition, _check_shape(_CHECK_HEAD + _CHECK_TAIL))
declare(
    ServiceDefinition,
    Shape(
        name="",
        custom=True,
        strict=True,
        whole=_SERVICE_WHOLE,
        snake=True,
        member_types={"checks": "structs.CheckTypes", "kind": "structs.ServiceKind"},
    ),
)
declare(WeightsDefinition, Shape(name="Weights"))
declare(AddressDefinition, Shape(name="ServiceAddress"))


declare(
    ProxyDefinition,
    Shape(
        custom=True,
        strict=True,
        aliases=_same(_PROXY_SNAKE),
        member_types={"upstreams": "structs.Upstreams"},
        whole=snakes(
            destination_service_name="string",
            destination_service_id="string",
            local_service_address="string",
            local_service_port="int",
        ),
    ),
)
declare(
    UpstreamDefinition,
    Shape(
        custom=True,
        strict=True,
        aliases=_same(_UPSTREAM_SNAKE),
        whole=snakes(
            destination_type="string",
            destination_namespace="string",
            destination_name="string",
            local_bind_port="int",
            local_bind_address="string",
        ),
    ),
)
declare(
    records.MeshGateway,
    Shape(name="MeshGatewayConfig", member_types={"mode": "structs.MeshGatewayMode"}),
)
declare(records.Locality, Shape(name="Locality"))
declare(
    records.TransparentProxy,
    Shape(
        name="TransparentProxyConfig", aliases=_same(("outbound_listener_port", "dialed_directly"))
    ),
)
declare(records.Expose, Shape(name="ExposeConfig"))
declare(
    records.ExposePath,
    Shape(
        name="ExposePath",
        custom=True,
        strict=True,
        aliases=_same(_PATH_SNAKE),
        whole=snakes(local_path_port="int", listener_port="int"),
    ),
)
declare(
    ConnectDefinition,
    Shape(
        custom=True,
        strict=False,
        snake=True,
        whole=snakes(sidecar_service="*structs.ServiceDefinition"),
    ),
)

"""Request bodies of the catalog endpoints. Some nested records use their stored types."""

from __future__ import annotations

from lictor.registry.compat.durations import Duration
from lictor.registry.compat.json_decode import Shape, Uint, declare
from lictor.registry.compat.json_fast import enable_fast_path
from lictor.registry.model import records
from lictor.registry.model.definitions import ServiceInput
from lictor.registry.model.records import Record


class DefinitionBody(records.CheckDefinitionFields, frozen=True, kw_only=True):
    """The definition of an externally registered check.

    Fields as in :class:`~lictor.registry.model.records.CheckDefinition`.
    """

    interval: Duration = Duration(0)
    timeout: Duration = Duration(0)
    deregister_critical_service_after: Duration = Duration(0)
    ttl: Duration = Duration(0)
    output_max_size: Uint = Uint(0)


class CheckBody(Record, frozen=True, kw_only=True):
    """A check in a catalog registration.

    Fields as in :class:`~lictor.registry.model.records.HealthCheck`.
    """

    node: str = ""
    check_id: str = ""
    """Identifies the check on its node. Default: its name."""
    name: str = ""
    status: str = ""
    """``passing``, ``warning`` or ``critical``. Default: ``critical``."""
    notes: str = ""
    output: str = ""
    service_id: str = ""
    service_name: str = ""
    """Ignored. It is taken from the instance."""
    service_tags: tuple[str, ...] | None = None
    """Ignored. It is taken from the instance."""
    type: str = ""
    interval: str = ""
    timeout: str = ""
    exposed_port: int = 0
    definition: DefinitionBody
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)
    """In a transaction, the index that ``cas`` and ``delete-cas`` expect."""


class ServiceBody(ServiceInput, frozen=True, kw_only=True):
    """A service instance in a catalog registration.

    Fields as in :class:`~lictor.registry.model.definitions.ServiceDefinition`.
    """

    service: str = ""
    """Required. The service name that clients look up."""
    tagged_addresses: dict[str, records.ServiceAddress] | None = None
    weights: records.Weights | None = None
    connect: records.Connect
    datacenter: str = ""
    """Ignored. It comes with a service that was read from an agent."""
    content_hash: str = ""
    """Ignored. It comes with a service that was read from an agent."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)
    """In a transaction, the index that ``cas`` and ``delete-cas`` expect."""


class RegisterBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/catalog/register``.

    Fields as in :class:`~lictor.registry.model.records.Node`.
    """

    datacenter: str = ""
    """The datacenter whose catalog changes, and which checks the token. ``?dc`` has no effect on
    this route. Default: the agent's.
    """
    id: str = ""
    """A UUID for the node, with which it can be renamed later."""
    node: str = ""
    """Required. The name of the node to create or update."""
    address: str = ""
    """The node's IP address or host name. It is required without ``SkipNodeUpdate``."""
    tagged_addresses: dict[str, str] | None = None
    node_meta: dict[str, str] | None = None
    """The node's own keys and values, which ``?node-meta`` selects by."""
    locality: records.Locality | None = None
    service: ServiceBody | None = None
    """An instance to create or replace on the node."""
    check: CheckBody | None = None
    """A check to create or replace. No agent runs it: register it again to change its status."""
    checks: tuple[CheckBody, ...] = ()
    """Several such checks."""
    skip_node_update: bool = False
    """Leave an existing node as it is, and write only the instance and the checks."""
    token: str = ""
    """Ignored."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class DeregisterBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/catalog/deregister``."""

    datacenter: str = ""
    """The datacenter whose catalog changes, and which checks the token. ``?dc`` has no effect on
    this route. Default: the agent's.
    """
    node: str = ""
    """Required. Without either ID below, this node is removed with its instances and checks."""
    service_id: str = ""
    """Remove only this instance, with its checks."""
    check_id: str = ""
    """Remove only this check."""
    address: str = ""
    """Ignored."""
    token: str = ""
    """Ignored."""


declare(DefinitionBody, Shape(strict=False))
enable_fast_path(
    DefinitionBody, CheckBody, ServiceBody, RegisterBody, DeregisterBody, unsigned=Uint
)
declare(records.Connect, Shape(strict=False))

"""Request bodies of the ACL endpoints, and their conversion to records."""

from __future__ import annotations

from typing import Any

import msgspec

from lictor.registry.compat.durations import Duration
from lictor.registry.compat.json_decode import Instant, Uint
from lictor.registry.model import acl
from lictor.registry.model.records import Record


class LinkBody(Record, frozen=True, kw_only=True):
    """A link to a policy or role, by ID or by name.

    Fields as in :class:`~lictor.registry.model.acl.Link`.
    """

    id: str = ""
    name: str = ""


class ServiceIdentityBody(Record, frozen=True, kw_only=True):
    """A service identity.

    Fields as in :class:`~lictor.registry.model.acl.ServiceIdentity`.
    """

    service_name: str = ""
    datacenters: tuple[str, ...] = ()


class NodeIdentityBody(Record, frozen=True, kw_only=True):
    """A node identity.

    Fields as in :class:`~lictor.registry.model.acl.NodeIdentity`.
    """

    node_name: str = ""
    datacenter: str = ""


class VariablesBody(Record, frozen=True, kw_only=True):
    """The variables of a templated policy.

    Fields as in :class:`~lictor.registry.model.acl.Variables`.
    """

    name: str = ""


class TemplatedPolicyBody(Record, frozen=True, kw_only=True):
    """A templated policy with its variables.

    Fields as in :class:`~lictor.registry.model.acl.TemplatedPolicy`.
    """

    template_id: str = ""
    """Ignored. Consul prints it, and the name decides."""
    template_name: str = ""
    template_variables: VariablesBody | None = None
    datacenters: tuple[str, ...] = ()


class BootstrapBody(Record, frozen=True, kw_only=True):
    """The optional secret of the bootstrap token."""

    bootstrap_secret: str = ""
    """A UUID to use as the management token's secret. Default: generated."""


class TokenBody(Record, frozen=True, kw_only=True):
    """A token.

    Fields as in :class:`~lictor.registry.model.acl.ACLToken`.
    """

    accessor_id: str = ""
    secret_id: str = ""
    name: str = ""
    description: str = ""
    policies: tuple[LinkBody, ...] = ()
    roles: tuple[LinkBody, ...] = ()
    service_identities: tuple[ServiceIdentityBody, ...] = ()
    node_identities: tuple[NodeIdentityBody, ...] = ()
    templated_policies: tuple[TemplatedPolicyBody, ...] = ()
    rules: str = ""
    """Refused unless it is empty. Put rules into a policy."""
    local: bool = False
    auth_method: str = ""
    """Only a login sets it, and an update cannot change it."""
    expiration_time: Instant = Instant(0)
    """When the token is deleted, in RFC 3339. It cannot be changed. Default: never."""
    expiration_ttl: Duration = Duration(0)
    """The lifetime of a new token, from ``1m`` to 100 years, in place of ``ExpirationTime``."""
    create_time: Instant = Instant(0)
    """Ignored."""
    hash: str = ""
    """Ignored."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class PolicyBody(Record, frozen=True, kw_only=True):
    """A policy.

    Fields as in :class:`~lictor.registry.model.acl.ACLPolicy`.
    """

    id: str = ""
    name: str = ""
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()
    hash: str = ""
    """Ignored."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class RoleBody(Record, frozen=True, kw_only=True):
    """A role.

    Fields as in :class:`~lictor.registry.model.acl.ACLRole`.
    """

    id: str = ""
    name: str = ""
    description: str = ""
    policies: tuple[LinkBody, ...] = ()
    service_identities: tuple[ServiceIdentityBody, ...] = ()
    node_identities: tuple[NodeIdentityBody, ...] = ()
    templated_policies: tuple[TemplatedPolicyBody, ...] = ()
    hash: str = ""
    """Ignored."""
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class AuthMethodBody(Record, frozen=True, kw_only=True):
    """An auth method."""

    name: str = ""
    """Required. The name that logins give: up to 128 letters, digits, ``-`` and ``_``."""
    type: str = ""
    """Required. ``jwt`` or ``kubernetes``. It cannot be changed."""
    display_name: str = ""
    """A name to show in user interfaces."""
    description: str = ""
    """Free text for people."""
    max_token_ttl: Duration = msgspec.field(name="MaxTokenTTL", default=Duration(0))
    """How long the token of a login lasts. Default: until logout."""
    token_locality: str = ""
    """``local`` for tokens that are valid in this datacenter only, or ``global``.
    Default: ``local``.
    """
    token_name_format: str = ""
    """A template for the ``Name`` of its tokens, such as
    ``${auth_method_name}-${value.project}``.
    """
    config: dict[str, Any] | None = None
    """Required. By type, :class:`~lictor.registry.acl.auth.methods.JWTSettings` or
    :class:`~lictor.registry.acl.auth.methods.KubernetesSettings`.
    """
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class BindingRuleBody(Record, frozen=True, kw_only=True):
    """A binding rule.

    Fields as in :class:`~lictor.registry.model.acl.BindingRule`.
    """

    id: str = ""
    description: str = ""
    auth_method: str = ""
    selector: str = ""
    bind_type: str = ""
    bind_name: str = ""
    bind_vars: VariablesBody | None = None
    create_index: Uint = Uint(0)
    modify_index: Uint = Uint(0)


class LoginBody(Record, frozen=True, kw_only=True):
    """A login request: the auth method and the credential."""

    auth_method: str = ""
    """Required. The name of the auth method that verifies the credential."""
    bearer_token: str = ""
    """Required. The JWT or Kubernetes service account token."""
    meta: dict[str, str] | None = None
    """Keys and values to record in the new token's description."""


def links(bodies: tuple[LinkBody, ...]) -> tuple[acl.Link, ...]:
    """Convert links to records."""
    return tuple(acl.Link(id=body.id, name=body.name) for body in bodies)


def service_identities(
    bodies: tuple[ServiceIdentityBody, ...],
) -> tuple[acl.ServiceIdentity, ...]:
    """Convert ``bodies`` to records."""
    return tuple(
        acl.ServiceIdentity(service_name=body.service_name, datacenters=body.datacenters)
        for body in bodies
    )


def node_identities(bodies: tuple[NodeIdentityBody, ...]) -> tuple[acl.NodeIdentity, ...]:
    """Convert ``bodies`` to records."""
    return tuple(
        acl.NodeIdentity(node_name=body.node_name, datacenter=body.datacenter) for body in bodies
    )


def variables(body: VariablesBody | None) -> acl.Variables | None:
    """Convert template variables to a record; ``None`` if there are none."""
    return acl.Variables(name=body.name) if body is not None and body.name else None


def templated_policies(
    bodies: tuple[TemplatedPolicyBody, ...],
) -> tuple[acl.TemplatedPolicy, ...]:
    """Convert ``bodies`` to records."""
    return tuple(
        acl.TemplatedPolicy(
            template_name=body.template_name,
            template_variables=None
            if body.template_variables is None
            else acl.Variables(name=body.template_variables.name),
            datacenters=body.datacenters,
        )
        for body in bodies
    )

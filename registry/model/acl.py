"""ACL records: tokens, policies, roles, auth methods and binding rules.

Shapes follow Consul 1.8's HTTP API. Links are stored by ID; names are looked up on read.
"""

from __future__ import annotations

import re
from hashlib import sha256
from typing import Any, Final, override

import msgspec

from .records import Record

ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
"""The accessor ID of the anonymous token."""

ANONYMOUS_SECRET: Final = "anonymous"  # noqa: S105 - not a secret
"""The secret ID of the anonymous token."""

UNKNOWN_TOKEN: Final = "unknown"  # noqa: S105 - not a secret
"""Stands in for the accessor ID of a secret that could not be resolved."""

MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
"""The ID of the global-management policy."""

READ_ONLY_ID: Final = "00000000-0000-0000-0000-000000000002"
"""The ID of the builtin/global-read-only policy."""

METRICS_POLICY: Final = "lictor-metrics"
"""The policy that ``lictor init`` creates for the metrics token."""

CHART_DESCRIPTION: Final = "Kept by the Helm chart"
"""The description of the policies, tokens and binding rules that the Helm chart creates."""

MAX_NAME: Final = 256

_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9\-_]*[a-z0-9])?")


def is_identity_name(text: str) -> bool:
    """Whether ``text`` is a valid name for an identity or a templated policy."""
    return len(text) <= MAX_NAME and _NAME.fullmatch(text) is not None


class Link(Record, frozen=True, kw_only=True):
    """A link to a policy or a role."""

    id: str
    """The ID of the policy or role. A request gives this or ``Name``."""
    name: str = ""
    """The name of the policy or role.

    Empty in stored records.
    """


class ServiceIdentity(Record, frozen=True, kw_only=True):
    """Grants the permissions that a service and its sidecar need."""

    service_name: str
    """Required. The service that the token may register and act as."""
    datacenters: tuple[str, ...] = ()
    """The datacenters in which it is valid; empty for all."""


class NodeIdentity(Record, frozen=True, kw_only=True):
    """Grants the permissions that an agent needs for its node."""

    node_name: str
    """Required. The node that the token may write."""
    datacenter: str
    """Required. The one datacenter in which it is valid."""


class Variables(Record, frozen=True, kw_only=True):
    """The variables of a templated policy."""

    name: str
    """The service, node or gateway to put into the template."""


class TemplatedPolicy(Record, frozen=True, kw_only=True):
    """Grants the rules of one of ``templated_policies.TEMPLATES``."""

    template_name: str
    """Required. A built-in template, such as ``builtin/service`` or ``builtin/dns``."""
    template_variables: Variables | None = None
    """The values for a template that takes a name."""
    datacenters: tuple[str, ...] = ()
    """The datacenters in which it is valid; empty for all."""

    @property
    def name(self) -> str:
        """The ``Name`` variable; empty if not set."""
        return self.template_variables.name if self.template_variables is not None else ""


class ACLToken(Record, frozen=True, kw_only=True):
    """An ACL token. Primary key: the accessor ID."""

    accessor_id: str = msgspec.field(name="AccessorID")
    """The UUID that names the token in the API and in logs. It grants nothing.
    Default: generated.
    """
    secret_id: str = msgspec.field(name="SecretID")
    """The secret that requests carry. Reading another token's needs ``acl:write``. Default: a
    generated UUID.
    """
    description: str
    """Free text for people."""
    policies: tuple[Link, ...] = ()
    """The policies whose rules it has."""
    roles: tuple[Link, ...] = ()
    """The roles whose policies and identities it has."""
    service_identities: tuple[ServiceIdentity, ...] = ()
    """Each grants what a service and its sidecar need."""
    node_identities: tuple[NodeIdentity, ...] = ()
    """Each grants what an agent needs for its node."""
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    """Each grants the rules of a built-in template."""
    local: bool
    """Whether it is valid only in the datacenter that created it. It cannot be changed."""
    auth_method: str = ""
    """The auth method that created it; empty if it is not from a login."""
    expires_at: int = 0
    """The token's ``ExpirationTime``, in nanoseconds since the Unix epoch; 0 for never."""
    created_at: int = 0
    """The token's ``CreateTime``, in nanoseconds since the Unix epoch."""
    type: str = ""
    """``client`` or ``management`` for a legacy token (before Consul 1.4); otherwise empty."""
    rules: str = ""
    """The rules of a legacy client token, in legacy syntax."""
    create_index: int
    modify_index: int
    name: str = ""
    """A label, which need not be unique."""
    expiration_offset: int = 0
    """The seconds by which the zone of the token's ``ExpirationTime`` is ahead of UTC."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"ACLToken(accessor_id={self.accessor_id!r})"


def secret_digest(secret: str) -> str:
    """The digest by which tokens are indexed; unlike the secret, it is safe to retain."""
    return sha256(secret.encode("utf-8", "surrogateescape")).hexdigest()


class ACLPolicy(Record, frozen=True, kw_only=True):
    """An ACL policy. Primary key: the ID."""

    id: str
    """The UUID that Lictor gives it on creation."""
    name: str
    """Required. A unique name of up to 128 letters, digits, ``-`` and ``_``, with at most one
    ``/``.
    """
    description: str
    """Free text for people."""
    rules: str
    """The ACL rules, as HCL or JSON text."""
    datacenters: tuple[str, ...] = ()
    """The datacenters in which it is valid; empty for all."""
    create_index: int
    modify_index: int


class ACLRole(Record, frozen=True, kw_only=True):
    """An ACL role: a named set of policies and identities. Primary key: the ID.

    Fields as in :class:`ACLToken`.
    """

    id: str
    """The UUID that Lictor gives it on creation."""
    name: str
    """Required. A unique name of up to 256 letters, digits, ``-`` and ``_``."""
    description: str
    policies: tuple[Link, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    create_index: int
    modify_index: int


class ResolvedToken(msgspec.Struct, frozen=True):
    """What the primary datacenter tells a secondary about a secret."""

    token: ACLToken | None = None
    """Without its secret; ``None`` unless it is a global token that has not expired."""
    identity: str = ""
    """That of the primary."""
    roles: tuple[ACLRole, ...] = ()
    policies: tuple[ACLPolicy, ...] = ()
    """The linked records that the secondary has not replicated in this version."""


class AuthMethod(Record, frozen=True, kw_only=True):
    """An auth method, which exchanges external credentials for tokens. Primary key: the name.

    ``config`` may contain a secret.
    """

    name: str
    type: str
    display_name: str = ""
    description: str = ""
    max_token_ttl: int = msgspec.field(name="MaxTokenTTL", default=0)
    """Nanoseconds; 0: its tokens do not expire."""
    token_locality: str = ""
    config: dict[str, Any] | None
    create_index: int
    modify_index: int
    token_name_format: str = ""
    """The name of its tokens, with variables as in a bind name."""

    @override
    def __repr__(self) -> str:
        return f"AuthMethod(name={self.name!r})"


class BindingRule(Record, frozen=True, kw_only=True):
    """Binds matching logins of an auth method to a role or identity. Primary key: the ID."""

    id: str
    """The UUID that Lictor gives it on creation."""
    description: str
    """Free text for people."""
    auth_method: str
    """Required. The auth method whose logins the rule applies to. It cannot be changed."""
    selector: str
    """A filter expression over the login's ``value.*``, ``list.*`` or ``serviceaccount.*`` fields;
    empty matches all.
    """
    bind_type: str
    """Required. What the token gets: a ``service`` or ``node`` identity, a ``role``, a ``policy``
    or a ``templated-policy``.
    """
    bind_name: str
    """Required. The name of what it gets. It may have variables such as ``${value.project}``."""
    bind_vars: Variables | None = None
    """The variables of the templated policy that ``BindName`` names."""
    create_index: int
    modify_index: int


class Bootstrap(Record, frozen=True, kw_only=True):
    """Records that ACLs were bootstrapped. There is at most one."""

    create_index: int
    modify_index: int
    """The reset index: writing it to the leader's reset file allows another bootstrap."""

"""Response bodies of the ACL endpoints."""

from __future__ import annotations

from typing import Any, Final, override

import msgspec

from lictor.registry.acl.hashes import policy_hash, role_hash, token_hash
from lictor.registry.compat import durations
from lictor.registry.http.api.intentions.responses import go_time
from lictor.registry.model.acl import (
    ACLPolicy,
    ACLRole,
    ACLToken,
    AuthMethod,
    Link,
    NodeIdentity,
    ServiceIdentity,
    TemplatedPolicy,
)
from lictor.registry.model.records import Record

GRANT_SELECTORS: Final = (
    *("Policies.ID", "Policies.Name", "ServiceIdentities.ServiceName"),
    *("ServiceIdentities.Datacenters", "NodeIdentities.NodeName", "NodeIdentities.Datacenter"),
)
"""The ``?filter`` selectors that tokens and roles share."""


class Token(Record, frozen=True, kw_only=True):
    """A token.

    Fields as in :class:`~lictor.registry.model.acl.ACLToken`.
    """

    id: str = ""
    """The same as ``SecretID``; only in the bootstrap response."""
    accessor_id: str = msgspec.field(name="AccessorID")
    secret_id: str = msgspec.field(name="SecretID", default="")
    name: str = ""
    description: str
    policies: tuple[Link, ...] = ()
    roles: tuple[Link, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    rules: str = ""
    local: bool
    auth_method: str = ""
    expiration_time: str = ""
    """When the token is deleted, in RFC 3339; absent for never."""
    create_time: str
    """When it was created, in RFC 3339."""
    hash: str
    """Changes whenever the content changes."""
    create_index: int
    modify_index: int

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"Token(accessor_id={self.accessor_id!r})"


def _expiration_time(record: ACLToken) -> str:
    """In the zone in which it was written, because Terraform compares the text."""
    if not (offset := record.expiration_offset):
        return go_time(record.expires_at)
    local = go_time(record.expires_at + offset * durations.NANOSECONDS).removesuffix("Z")
    hours, minutes = divmod(abs(offset) // 60, 60)
    return f"{local}{'-' if offset < 0 else '+'}{hours:02}:{minutes:02}"


def token(record: ACLToken) -> Token:
    """The response for one token."""
    return Token(
        accessor_id=record.accessor_id,
        secret_id=record.secret_id,
        name=record.name,
        description=record.description,
        policies=record.policies,
        roles=record.roles,
        service_identities=record.service_identities,
        node_identities=record.node_identities,
        templated_policies=record.templated_policies,
        rules=record.rules,
        local=record.local,
        auth_method=record.auth_method,
        expiration_time=_expiration_time(record) if record.expires_at else "",
        create_time=go_time(record.created_at),
        hash=token_hash(record),
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


def listed_token(record: ACLToken) -> Token:
    """A token in a list, without legacy rules."""
    return msgspec.structs.replace(token(record), rules="")


class Policy(Record, frozen=True, kw_only=True):
    """A policy.

    Fields as in :class:`~lictor.registry.model.acl.ACLPolicy`.
    """

    id: str
    name: str
    description: str
    rules: str
    datacenters: tuple[str, ...] = ()
    hash: str
    """Changes whenever the content changes."""
    create_index: int
    modify_index: int


class PolicyListEntry(Record, frozen=True, kw_only=True):
    """A policy in a list.

    Fields as in :class:`Policy`.
    """

    id: str
    name: str
    description: str
    datacenters: tuple[str, ...] | None
    hash: str
    create_index: int
    modify_index: int


def policy(record: ACLPolicy) -> Policy:
    """The response for one policy."""
    return Policy(
        id=record.id,
        name=record.name,
        description=record.description,
        rules=record.rules,
        datacenters=record.datacenters,
        hash=policy_hash(record),
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


def listed_policy(record: ACLPolicy) -> PolicyListEntry:
    """A policy in a list, without its rules."""
    return PolicyListEntry(
        id=record.id,
        name=record.name,
        description=record.description,
        datacenters=record.datacenters or None,
        hash=policy_hash(record),
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


class Role(Record, frozen=True, kw_only=True):
    """A role.

    Fields as in :class:`~lictor.registry.model.acl.ACLRole`.
    """

    id: str
    name: str
    description: str
    policies: tuple[Link, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    hash: str
    """Changes whenever the content changes."""
    create_index: int
    modify_index: int


def role(record: ACLRole) -> Role:
    """The response for a role, alone or in a list."""
    return Role(
        id=record.id,
        name=record.name,
        description=record.description,
        policies=record.policies,
        service_identities=record.service_identities,
        node_identities=record.node_identities,
        templated_policies=record.templated_policies,
        hash=role_hash(record),
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


class AuthMethodResponse(Record, frozen=True, kw_only=True):
    """An auth method.

    Fields as in :class:`~lictor.registry.http.api.acl.bodies.AuthMethodBody`.
    """

    max_token_ttl: str = msgspec.field(name="MaxTokenTTL", default="")
    name: str
    type: str
    display_name: str = ""
    description: str = ""
    token_locality: str = ""
    token_name_format: str = ""
    config: dict[str, Any] | None
    create_index: int
    modify_index: int

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"AuthMethodResponse(name={self.name!r})"


class AuthMethodListEntry(Record, frozen=True, kw_only=True):
    """An auth method in a list, without its configuration, which may hold secrets.

    Fields as in :class:`AuthMethodResponse`.
    """

    name: str
    type: str
    display_name: str = ""
    description: str = ""
    max_token_ttl: str = msgspec.field(name="MaxTokenTTL", default="")
    token_locality: str = ""
    token_name_format: str = ""
    create_index: int
    modify_index: int


def auth_method(record: AuthMethod) -> AuthMethodResponse:
    """The response for one auth method."""
    return AuthMethodResponse(
        max_token_ttl=_ttl(record),
        name=record.name,
        type=record.type,
        display_name=record.display_name,
        description=record.description,
        token_locality=record.token_locality,
        token_name_format=record.token_name_format,
        config=record.config,
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


def listed_method(record: AuthMethod) -> AuthMethodListEntry:
    """An auth method in a list."""
    return AuthMethodListEntry(
        name=record.name,
        type=record.type,
        display_name=record.display_name,
        description=record.description,
        max_token_ttl=_ttl(record),
        token_locality=record.token_locality,
        token_name_format=record.token_name_format,
        create_index=record.create_index,
        modify_index=record.modify_index,
    )


def _ttl(record: AuthMethod) -> str:
    return durations.format_ns(record.max_token_ttl) if record.max_token_ttl else ""


class ExpandedToken(Token, frozen=True, kw_only=True):
    """A token with the policies and roles that give it its permissions."""

    expanded_policies: tuple[Policy, ...]
    """The policies that the token has, directly or through roles, with their rules."""
    expanded_roles: tuple[Role, ...]
    """The token's roles in full."""
    agent_acl_default_policy: str = msgspec.field(name="AgentACLDefaultPolicy")
    """The setting ``acl.default_policy``, which decides where no rule matches."""
    agent_acl_down_policy: str = msgspec.field(name="AgentACLDownPolicy")
    """The setting ``acl.down_policy``, which applies while no server is reachable."""
    resolved_by_agent: str
    """The node name of the agent that answered."""

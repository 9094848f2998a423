"""Commands that change tokens, policies, roles, auth methods and binding rules."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, override

from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, AuthMethod, BindingRule
from lictor.registry.model.audit import ID_SHOWN

from .base import Command


class InitializeACL(Command, frozen=True, tag="acl-found"):
    """Create the global-management policy and the anonymous token if they are missing."""

    management: ACLToken | None = None
    """The configured initial management token; matched by its secret."""


class BootstrapACL(Command, frozen=True, tag="acl-bootstrap"):
    """Create the bootstrap token, once. Result: its accessor ID."""

    token: ACLToken
    reset: int = 0
    """The reset index, which allows another bootstrap."""

    @override
    def targets(self) -> Iterable[str]:
        return ["acl-bootstrap/"]


class SetToken(Command, frozen=True, tag="acl-token-set"):
    """Write a token; links may be given by name. Result: the accessor ID."""

    token: ACLToken
    exists: bool = False
    """Update only; the secret and expiration time do not change."""
    ttl: int = 0
    """The TTL of a new token in nanoseconds; 0 to use its expiration time."""
    long_lived: bool = False
    """Whether it may live longer than 24 hours, which format versions 1 and 2 reject."""
    keeps_order: bool = False
    """Whether the identities stay in their order. Format versions before 11 sort them."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-tokens/{self.token.accessor_id}"]


class DeleteToken(Command, frozen=True, tag="acl-token-delete"):
    """Delete a token."""

    accessor: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-tokens/{self.accessor[:ID_SHOWN]}*"]  # may be a secret


class ExpireTokens(Command, frozen=True, tag="acl-expire"):
    """Delete all expired tokens. Result: their number."""


class SetPolicy(Command, frozen=True, tag="acl-policy-set"):
    """Write a policy. Result: its ID."""

    policy: ACLPolicy
    exists: bool = False
    """Update only."""
    problem: str = ""
    allows_slash: bool = False
    """Whether its name may have a slash, which format versions 1 and 2 reject."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-policies/{self.policy.id}"]


class DeletePolicy(Command, frozen=True, tag="acl-policy-delete"):
    """Delete a policy."""

    id: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-policies/{self.id}"]


class SetRole(Command, frozen=True, tag="acl-role-set"):
    """Write a role; policies may be given by name. Result: its ID."""

    role: ACLRole
    exists: bool = False
    keeps_order: bool = False
    """As in :class:`SetToken`."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-roles/{self.role.id}"]


class DeleteRole(Command, frozen=True, tag="acl-role-delete"):
    """Delete a role."""

    id: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-roles/{self.id}"]


class SetAuthMethod(Command, frozen=True, tag="acl-method-set"):
    """Create or update an auth method. Result: its name."""

    method: AuthMethod
    problem: str = ""
    long_lived: bool = False
    """As in :class:`SetToken`, for its tokens."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-auth-methods/{self.method.name.lower()}"]


class DeleteAuthMethod(Command, frozen=True, tag="acl-method-delete"):
    """Delete an auth method with its binding rules and tokens."""

    name: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-auth-methods/{self.name.lower()}"]


class SetBindingRule(Command, frozen=True, tag="acl-binding-set"):
    """Write a binding rule. Result: its ID."""

    rule: BindingRule
    exists: bool = False
    problem: str = ""
    binds_policy: bool = False
    """Whether its bind type is ``policy``, which format versions 1 and 2 reject."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-binding-rules/{self.rule.id}"]


class DeleteBindingRule(Command, frozen=True, tag="acl-binding-delete"):
    """Delete a binding rule."""

    id: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"acl-binding-rules/{self.id}"]


ACLDeletion: TypeAlias = (
    DeleteToken | DeletePolicy | DeleteRole | DeleteAuthMethod | DeleteBindingRule
)
ACLWrite: TypeAlias = SetToken | SetPolicy | SetRole | SetAuthMethod | SetBindingRule | ACLDeletion
"""A user's write of one ACL record."""

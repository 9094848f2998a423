"""Questions about tokens, policies, roles, auth methods and binding rules."""

from __future__ import annotations

from typing import override

from .base import Question


class ReadToken(Question, frozen=True, tag="ReadToken"):
    """One token by its accessor. Value: ``ACLToken`` or ``None``."""

    accessor: str


class ReadOwnToken(Question, frozen=True, tag="ReadOwnToken"):
    """One token by its secret. Value: ``ACLToken`` or ``None``."""

    secret: str

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return "ReadOwnToken(...)"


class ResolveToken(Question, frozen=True, tag="ResolveToken"):
    """A global token by its secret, for a secondary datacenter. Value: ``ResolvedToken``."""

    secret: str
    identity: str = ""
    index: int = 0
    """The secondary's cursor for policies and roles."""

    @override
    def __repr__(self) -> str:
        return "ResolveToken(...)"


class IsBootstrapOpen(Question, frozen=True, tag="IsBootstrapOpen"):
    """Whether the data allows an ACL bootstrap without a reset. Value: ``bool``."""


class ListTokens(Question, frozen=True, tag="ListTokens"):
    """All tokens by accessor, secrets included. Value: a list of ``ACLToken``.

    Filtered by the first of policy, role and auth method that is set.
    """

    policy: str = ""
    role: str = ""
    method: str = ""
    service: str = ""
    """Further restricts to tokens with this service's identity or templated policy."""


class ReadPolicy(Question, frozen=True, tag="ReadPolicy"):
    """One policy by its ID, else its name. Value: ``ACLPolicy`` or ``None``."""

    id: str = ""
    name: str = ""


class ListPolicies(Question, frozen=True, tag="ListPolicies"):
    """All policies by name. Value: a list of ``ACLPolicy``."""


class ReadRole(Question, frozen=True, tag="ReadRole"):
    """One role by its ID, else its name. Value: ``ACLRole`` or ``None``."""

    id: str = ""
    name: str = ""


class ListRoles(Question, frozen=True, tag="ListRoles"):
    """All roles by name, or those that are linked to a policy. Value: a list of ``ACLRole``."""

    policy: str = ""


class ReadAuthMethod(Question, frozen=True, tag="ReadAuthMethod"):
    """One auth method. Value: ``AuthMethod`` or ``None``."""

    name: str


class ListAuthMethods(Question, frozen=True, tag="ListAuthMethods"):
    """All auth methods by name. Value: a list of ``AuthMethod``."""


class ReadBindingRule(Question, frozen=True, tag="ReadBindingRule"):
    """One binding rule. Value: ``BindingRule`` or ``None``."""

    id: str


class ListBindingRules(Question, frozen=True, tag="ListBindingRules"):
    """All binding rules by ID, or those of an auth method. Value: a list of ``BindingRule``."""

    method: str = ""


class ReadRights(Question, frozen=True, tag="ReadRights"):
    """The caller's permissions. Value: ``Granted``."""

    accessor: str = ""
    """Resolve this token instead of the caller's; requires ``acl:read``."""

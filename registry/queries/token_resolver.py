"""Token resolution: from a secret ID to the token's grants.

Reads go through a view, so a change to a token, role or policy invalidates dependent answers. It
does not raise their index, which is that of the data alone.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Final

import msgspec

from lictor.registry.acl.authorizer import (
    MANAGEMENT_RULES,
    Authorizer,
    Default,
    Grant,
    compile_rights,
    granted,
)
from lictor.registry.acl.legacy_rules import translated
from lictor.registry.errors import NoToken
from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    ACLPolicy,
    ACLRole,
    ACLToken,
    Link,
    secret_digest,
)
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.state.view import View

OWN_RULES: Final = "rules of the token"
"""The policy name reported for the embedded rules of a legacy token."""

NOT_FOUND: Final = "ACL not found"
"""Source: Consul."""


class Granted(msgspec.Struct, frozen=True):
    """A token's grants in one datacenter. Sent over RPC."""

    accessor: str
    """The token's accessor ID; empty if there is no token."""
    grants: tuple[Grant, ...]
    default: Default

    @property
    def authorizer(self) -> Authorizer:
        """The compiled authorizer."""
        return compile_rights(self.grants, self.default)


EVERYTHING: Final = Granted("", (Grant("global-management", MANAGEMENT_RULES),), "allow")
"""The grants of the servers themselves, and of every caller when ACLs are disabled."""


def resolve(view: View, secret: str, settings: ACLSettings) -> Granted:
    """Resolve the token with this secret; an empty secret means the anonymous token.

    Raises:
        NoToken: the token does not exist.
    """
    own = View(view.state)
    granted = _granted(own, _token(own, secret), settings)
    view.depend_on_acl(own)
    return granted


def resolve_accessor(view: View, accessor: str, settings: ACLSettings) -> Granted:
    """Resolve the token with this accessor ID.

    Raises:
        NoToken: the token does not exist.
    """
    own = View(view.state)
    token = own.get(own.state.tokens, accessor)
    if token is None:
        raise NoToken(NOT_FOUND)
    granted = _granted(own, token, settings)
    view.depend_on_acl(own)
    return granted


def _granted(view: View, token: ACLToken | None, settings: ACLSettings) -> Granted:
    if token is None:
        return Granted("", (), settings.default)
    grants = _grants(view, token, settings.datacenter)
    return Granted(token.accessor_id, grants, settings.default)


def _token(view: View, secret: str) -> ACLToken | None:
    """The token of ``secret``; ``None`` if the anonymous token is not created yet."""
    tokens = view.state.tokens
    if not secret:
        return view.get(tokens, ANONYMOUS_ID)
    found = next(iter(view.by(tokens, "secret", secret_digest(secret))), None)
    if found is None or 0 < found.expires_at <= view.state.time:
        raise NoToken(NOT_FOUND)
    return found


def _grants(view: View, token: ACLToken, datacenter: str) -> tuple[Grant, ...]:
    """The grants of a token and its roles; dangling links are skipped."""
    found = (view.get(view.state.roles, link.id) for link in token.roles)
    holders: list[ACLToken | ACLRole] = [token, *(role for role in found if role is not None)]
    linked = granted(
        [policy for holder in holders for policy in _policies(view, holder.policies)],
        [identity for holder in holders for identity in holder.service_identities],
        [identity for holder in holders for identity in holder.node_identities],
        [policy for holder in holders for policy in holder.templated_policies],
        datacenter=datacenter,
    )
    return (*linked, Grant(OWN_RULES, _own_rules(token.rules))) if token.rules else linked


_own_rules: Final = lru_cache(maxsize=256)(translated)


def _policies(view: View, links: tuple[Link, ...]) -> Iterator[ACLPolicy]:
    for link in links:
        policy = view.get(view.state.policies, link.id)
        if policy is not None:
            yield policy

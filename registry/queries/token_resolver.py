"""Token resolution: from a secret ID to the token's grants.

Reads go through a view, so a change to a token, role or policy invalidates dependent answers. It
does not raise their index, which is that of the data alone.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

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
from lictor.registry.errors import NoToken, RegistryError
from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    ACLPolicy,
    ACLRole,
    ACLToken,
    Link,
    secret_digest,
)
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.state.store import State
from lictor.registry.state.table import Table, Topic
from lictor.registry.state.view import View

MAX_RESOLUTIONS: Final = 8192
"""Tokens whose resolution is cached."""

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
        return _authorizer_of(self)


@lru_cache(maxsize=MAX_RESOLUTIONS)
def _authorizer_of(token: Granted) -> Authorizer:
    return compile_rights(token.grants, token.default).for_token(token.accessor or ANONYMOUS_ID)


EVERYTHING: Final = Granted("", (Grant("global-management", MANAGEMENT_RULES),), "allow")
"""The grants of the servers themselves, and of every caller when ACLs are disabled."""


class _Resolution(msgspec.Struct, frozen=True):
    """A resolved token. It holds in any state that still has the records it was made from."""

    token: ACLToken
    roles: tuple[tuple[str, ACLRole | None], ...]
    policies: tuple[tuple[str, ACLPolicy | None], ...]
    """The linked records by ID; ``None`` for a dangling link."""
    settings: ACLSettings
    granted: Granted
    authorizer: Authorizer
    """Shared by all tokens with the same grants."""
    topics: frozenset[Topic]
    index: int

    def holds(self, state: State, settings: ACLSettings) -> bool:
        """Whether resolving the token in ``state`` would give the same. Records are immutable."""
        token = self.token
        if state.tokens.rows.get(token.accessor_id) is not token:
            return False
        for key, policy in self.policies:
            if state.policies.rows.get(key) is not policy:
                return False
        for key, role in self.roles:
            if state.roles.rows.get(key) is not role:
                return False
        return not 0 < token.expires_at <= state.time and settings == self.settings


_resolutions: Final[dict[str, _Resolution]] = {}
"""By secret. Every use is checked against the state, so nothing has to invalidate an entry."""


def resolve(view: View, secret: str, settings: ACLSettings) -> Granted:
    """Resolve the token with this secret; an empty secret means the anonymous token.

    Raises:
        NoToken: the token does not exist.
    """
    known = _resolutions.get(secret)
    if known is None or not known.holds(view.state, settings):
        _resolutions.pop(secret, None)
        own = View(view.state)
        token = _token(own, secret)
        granted = _granted(own, token, settings)
        if token is None:
            view.depend_on_acl(own)
            return granted
        known = _remember(secret, own, token, granted, settings)
    view.topics |= known.topics
    if known.index > view.acl_index:
        view.acl_index = known.index
    return known.granted


def shared_authorizer(state: State, secret: str, settings: ACLSettings) -> Authorizer | None:
    """The token's authorizer; ``None`` if it is unknown, or anonymous and so told less."""
    known = _resolutions.get(secret)
    if known is not None and known.holds(state, settings):
        granted, authorizer = known.granted, known.authorizer
    else:
        try:
            granted = resolve(View(state), secret, settings)
        except RegistryError:
            return None
        authorizer = compile_rights(granted.grants, granted.default)
    return authorizer if granted.accessor and granted.accessor != ANONYMOUS_ID else None


def accessor_of(state: State, secret: str) -> str:
    """The accessor ID of the token with this secret; empty if there is none."""
    return next(
        (token.accessor_id for token in state.tokens.by("secret", secret_digest(secret))), ""
    )


def _remember(
    secret: str, own: View, token: ACLToken, granted: Granted, settings: ACLSettings
) -> _Resolution:
    """Cache the resolution of ``token``, for which ``own`` has read the records."""

    def read_from(table: Table[Any]) -> tuple[tuple[str, Any], ...]:
        keys = (str(topic[2]) for topic in own.topics if topic[0] == table.name)
        return tuple((key, table.rows.get(key)) for key in keys)

    resolution = _Resolution(
        token,
        read_from(own.state.roles),
        read_from(own.state.policies),
        settings,
        granted,
        compile_rights(granted.grants, granted.default),
        frozenset(own.topics),
        own.index,
    )
    if len(_resolutions) >= MAX_RESOLUTIONS:
        _resolutions.clear()
    _resolutions[secret] = resolution
    return resolution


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

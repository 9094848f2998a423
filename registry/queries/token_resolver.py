"""Token resolution: from a secret ID to the token's grants.

Reads go through a view, so a change to a token, role or policy invalidates dependent answers, and
raises their index. That index never decreases: a link only goes with a write to its holder, and a
deleted record leaves a tombstone.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import cached_property
from typing import Any, Final, override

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
from lictor.registry.acl.policy import RECENT_POLICIES
from lictor.registry.acl.token_cache import TokenCache
from lictor.registry.errors import NoToken, RegistryError
from lictor.registry.limits.budget import is_offloaded
from lictor.registry.model.acl import ANONYMOUS_ID, UNKNOWN_TOKEN, ACLPolicy, ACLRole, ACLToken
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.state.remote_tokens import OUTAGE, RemoteToken
from lictor.registry.state.store import State
from lictor.registry.state.table import Table, Topic
from lictor.registry.state.view import View
from lictor.runtime.cache_budget import CacheBudget

from . import suspension
from .token_lookup import NOT_FOUND, Found, PrimaryDown, find_token, has_expired

OWN_RULES: Final = "rules of the token"
"""The policy name reported for the embedded rules of a legacy token."""


class Granted(msgspec.Struct, frozen=True, dict=True):
    """A token's grants in one datacenter. Sent over RPC."""

    accessor: str
    """The token's accessor ID; empty if there is no token."""
    grants: tuple[Grant, ...]
    default: Default
    expires_at: int | None = None
    """As in the token. Every server sets it."""

    @cached_property
    def authorizer(self) -> Authorizer:
        """The compiled authorizer."""
        return compile_rights(self.grants, self.default).for_token(self.accessor or ANONYMOUS_ID)


EVERYTHING: Final = Granted("", (Grant("global-management", MANAGEMENT_RULES),), "allow", 0)
"""The grants of the servers themselves, and of every caller when ACLs are disabled."""


class _Resolution(msgspec.Struct, eq=False):
    """A resolved token. It holds in any state that still has the records it was made from."""

    accessor: str
    token: ACLToken | None
    remote: RemoteToken | None
    """In place of ``token``, if that is only in the primary datacenter."""
    cursors_index: int
    migration_index: int
    """Changes when access is suspended or restored."""
    roles: tuple[tuple[str, ACLRole | None], ...]
    policies: tuple[tuple[str, ACLPolicy | None], ...]
    """The linked records by ID; ``None`` for a dangling link."""
    settings: ACLSettings
    granted: Granted
    authorizer: Authorizer
    """Shared by all tokens with the same grants."""
    topics: frozenset[Topic]
    index: int
    held_at: int = -1
    """The index of the live state in which :func:`resolve_live` last found it to hold."""

    def holds(self, state: State, settings: ACLSettings) -> bool:
        """Whether resolving the token in ``state`` would give the same. Records are immutable."""
        token = self.token
        if state.tokens.rows.get(self.accessor) is not token:
            return False
        if state.migration.index != self.migration_index:
            return False
        if (remote := self.remote) is not None:
            cache = state.remote_tokens
            is_cached = cache is not None and cache.known.get(remote.digest) is remote
            if not (is_cached and remote.is_fresh and state.cursors.index == self.cursors_index):
                return False
            if state.token_versions.key_index(self.accessor) > self.index:
                return False
            remote.was_used = True
        for key, policy in self.policies:
            if state.policies.rows.get(key) is not policy:
                return False
        for key, role in self.roles:
            if state.roles.rows.get(key) is not role:
                return False
        is_expired = token and token.expires_at and has_expired(state, token)
        return not is_expired and settings == self.settings


class ResolvedTokens(TokenCache[str, _Resolution]):
    """By secret. Every use is checked against the state; :meth:`touch` only frees memory."""

    def __init__(self, budget: CacheBudget) -> None:
        super().__init__("tokens", budget)
        self.secrets: dict[Topic, str] = {}
        """By the topics that a change or the deletion of the token itself touches."""

    @override
    def put(self, key: str, entry: _Resolution) -> None:
        self.discard(key)
        super().put(key, entry)
        self.secrets.update((topic, key) for topic in entry.topics if topic[1:2] == ("secret",))

    @override
    def discard(self, key: str) -> None:
        if (entry := self.entries.get(key)) is not None:
            for topic in entry.topics:
                self.secrets.pop(topic, None)
            super().discard(key)

    def touch(self, topics: set[Topic]) -> None:
        """Discard the tokens that ``topics`` name."""
        for secret in {self.secrets[topic] for topic in self.secrets.keys() & topics}:
            self.discard(secret)

    def clear(self) -> None:
        """Discard every token."""
        for secret in tuple(self.entries):
            self.discard(secret)


def resolve(view: View, secret: str, settings: ACLSettings) -> Granted:
    """Resolve the token with this secret; an empty secret means the anonymous token.

    Raises:
        NoToken: the token does not exist.
        Unresolved: the primary datacenter must be asked first.
        PermissionDenied: it cannot be asked, and the down policy denies.
    """
    cache = view.state.resolved_tokens
    known: _Resolution | None = cache.entries.get(secret) if cache else None
    if known is None or not known.holds(view.state, settings):
        own, timer = View(view.state), view.state.resolve_timer
        try:
            with timer.running() if timer else nullcontext():
                found = find_token(own, secret) if secret else _anonymous(own)
                granted = granted_to(own, found, settings)
                if suspension.is_suspended(own):
                    granted = _while_suspended(own.state, granted)
        except PrimaryDown as down:
            if not down.allows:
                raise
            found, granted = None, Granted(down.accessor or UNKNOWN_TOKEN, (), "allow", 0)
            own.acl_checksum += 1
        if found is None or OUTAGE in own.topics:
            view.depend_on_acl(own)
            return granted
        known = _remember(secret, own, found, granted, settings)
    if known.remote is not None:
        view.acl_checksum += known.remote.checksum
    view.topics |= known.topics
    if known.index > view.acl_index:
        view.acl_index = known.index
    return known.granted


def resolve_live(view: View, secret: str, settings: ACLSettings) -> Granted:
    """:func:`resolve` for a new view of the live state, between two commands.

    There the index identifies the records, so a token is checked once for each index. One that can
    expire, or is from another datacenter, is checked every time.
    """
    state = view.state
    cache = state.resolved_tokens
    known: _Resolution | None = None if cache is None else cache.entries.get(secret)
    if known is None or known.settings is not settings:
        return resolve(view, secret, settings)
    if known.held_at != state.index:
        is_lasting = known.remote is None and known.token and not known.token.expires_at
        if not (is_lasting and known.holds(state, settings)):
            return resolve(view, secret, settings)
        known.held_at = state.index
    view.topics |= known.topics
    view.acl_index = known.index
    return known.granted


def shared_authorizer(
    state: State, secret: str, settings: ACLSettings
) -> tuple[Authorizer, int] | None:
    """The token's authorizer, and the index of its ACL records.

    ``None`` if the token is unknown, or anonymous and so told less.
    """
    cache = state.resolved_tokens
    known: _Resolution | None = cache.entries.get(secret) if cache else None
    if known is not None and known.holds(state, settings):
        granted, shared = known.granted, (known.authorizer, known.index)
    else:
        view = View(state)
        try:
            granted = resolve(view, secret, settings)
        except RegistryError:
            return None
        shared = compile_rights(granted.grants, granted.default), view.acl_index
    return shared if granted.accessor and granted.accessor != ANONYMOUS_ID else None


def _remember(
    secret: str, own: View, found: Found, granted: Granted, settings: ACLSettings
) -> _Resolution:
    """Cache the resolution of a token, for which ``own`` has read the records."""

    def read_from(table: Table[Any]) -> tuple[tuple[str, Any], ...]:
        keys = (str(topic[2]) for topic in own.topics if topic[0] == table.name)
        return tuple((key, table.rows.get(key)) for key in keys)

    resolution = _Resolution(
        granted.accessor,
        own.state.tokens.rows.get(granted.accessor),
        found.remote,
        own.state.cursors.index,
        own.state.migration.index,
        read_from(own.state.roles),
        read_from(own.state.policies),
        settings,
        granted,
        compile_rights(granted.grants, granted.default),
        frozenset(own.topics),
        own.index,
    )
    # a worker thread reads a fork, in which a token outlives its deletion
    if own.state.resolved_tokens is not None and not is_offloaded():
        own.state.resolved_tokens.put(secret, resolution)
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
    granted = granted_to(own, Found(token), settings)
    view.depend_on_acl(own)
    return granted


def granted_to(view: View, found: Found | None, settings: ACLSettings) -> Granted:
    """The grants of a token and its roles; dangling links are skipped."""
    if found is None:
        return Granted("", (), settings.default, 0)
    token = found.token
    roles = (found.role(view, link.id) for link in token.roles)
    holders: list[ACLToken | ACLRole] = [token, *(role for role in roles if role is not None)]
    policies = (found.policy(view, link.id) for holder in holders for link in holder.policies)
    grants = granted(
        [policy for policy in policies if policy is not None],
        [identity for holder in holders for identity in holder.service_identities],
        [identity for holder in holders for identity in holder.node_identities],
        [policy for holder in holders for policy in holder.templated_policies],
        datacenter=settings.datacenter,
    )
    if token.rules:
        grants = (*grants, Grant(OWN_RULES, _own_rules(token.rules)))
    return Granted(token.accessor_id, grants, settings.default, token.expires_at)


def _while_suspended(state: State, granted: Granted) -> Granted:
    """What a token keeps while access is suspended, when it may have been revoked long ago.

    Raises:
        NoToken: nothing. Agents take any other error for an outage, and apply their down policy.
    """
    if state.hosts.count("token", granted.accessor):  # Lictor's own
        return granted
    if granted.authorizer.allows("acl", "", "write"):
        return Granted(granted.accessor, (suspension.OPERATOR_GRANT,), "deny", granted.expires_at)
    raise NoToken(f"{NOT_FOUND}: {suspension.REASON}")


def _anonymous(view: View) -> Found | None:
    """``None`` if the anonymous token is not created yet."""
    token = view.get(view.state.tokens, ANONYMOUS_ID)
    return None if token is None else Found(token)


def _own_rules(legacy: str) -> str:
    rules: str | None = RECENT_POLICIES.get((OWN_RULES, legacy))
    if rules is None:
        rules = translated(legacy)
        RECENT_POLICIES.put((OWN_RULES, legacy), rules, 400 + len(legacy) + len(rules))
    return rules

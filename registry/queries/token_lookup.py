"""Finds the token of a secret: in the state or, in a secondary datacenter, among the remote tokens.

A lookup never waits. If the primary must be asked it raises :class:`Unresolved`; the caller then
resolves the secret, and evaluates again.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import MustWait, NotBootstrapped, NoToken, PermissionDenied
from lictor.registry.model.acl import ACLPolicy, ACLRole, ACLToken, secret_digest
from lictor.registry.state.commands.acl.bootstrap import reset_index
from lictor.registry.state.commands.federation.replication import follows
from lictor.registry.state.remote_tokens import OUTAGE, RemoteToken, RemoteTokens, topic_of
from lictor.registry.state.store import State
from lictor.registry.state.table import Table
from lictor.registry.state.view import View

NOT_FOUND: Final = phrases.ACL_NOT_FOUND
"""Source: Consul."""


class Unresolved(MustWait):
    """The primary datacenter must be asked for the token ``secret``."""

    def __init__(self, secret: str) -> None:
        super().__init__("the token is being resolved in the primary datacenter")
        self.secret = secret


class PrimaryDown(PermissionDenied):
    """The token cannot be resolved, and the down policy decides."""

    code = ErrorCode.TOKEN_UNRESOLVED

    def __init__(self, remote: RemoteTokens, accessor: str) -> None:
        super().__init__(
            f'{phrases.PERMISSION_DENIED}: the primary datacenter "{remote.primary}" cannot be '
            f'reached to resolve the token, and acl.down_policy is "{remote.down_policy}"'
        )
        self.allows = remote.down_policy == "allow"
        self.accessor = accessor
        """Empty if the token was never resolved."""


class Found(NamedTuple):
    """A token, and what the primary has sent with it."""

    token: ACLToken
    remote: RemoteToken | None = None

    def policy(self, view: View, id_: str) -> ACLPolicy | None:
        """A policy that the token or one of its roles links."""
        sent = self.remote.resolved.policies if self.remote else ()
        return self._newest(view, view.state.policies, id_, sent)

    def role(self, view: View, id_: str) -> ACLRole | None:
        """A role that the token links."""
        sent = self.remote.resolved.roles if self.remote else ()
        return self._newest(view, view.state.roles, id_, sent)

    def _newest[LinkedT: (ACLPolicy, ACLRole)](
        self, view: View, table: Table[LinkedT], id_: str, sent: tuple[LinkedT, ...]
    ) -> LinkedT | None:
        """The record that was ``sent``, until replication has passed it and may have deleted it."""
        stored = view.get(table, id_)
        record = next((each for each in sent if each.id == id_), None)
        if record is None or self.remote is None:
            return stored
        cursor = view.state.cursors.rows.get("acl")
        is_passed = (
            cursor is not None
            and cursor.identity == self.remote.resolved.identity
            and cursor.index >= record.modify_index
        )
        return stored if is_passed else record


def remote_tokens(state: State) -> RemoteTokens | None:
    """The cache of the primary's tokens; ``None`` if this datacenter is its own authority."""
    remote = state.remote_tokens
    return remote if remote is not None and follows(state, "acl") else None


def lacks_global_tokens(state: State) -> bool:
    """Whether only the primary datacenter stores the global tokens."""
    return remote_tokens(state) is not None and "tokens" not in state.cursors.rows


def stored_token(state: State, secret: str) -> ACLToken | None:
    """The token with this secret in the state, even if it has expired."""
    return next(iter(state.tokens.by("secret", secret_digest(secret))), None)


def accessor_of(state: State, secret: str) -> str:
    """The accessor ID of the token with this secret; empty if none is known here."""
    token = stored_token(state, secret)
    if token is None and state.remote_tokens is not None:
        cached = state.remote_tokens.known.get(secret_digest(secret))
        token = cached.resolved.token if cached else None
    return token.accessor_id if token else ""


def has_expired(state: State, token: ACLToken) -> bool:
    """Whether the log, or without a leader the clock, has passed the token's expiration time."""
    return 0 < token.expires_at <= max(state.time, state.leaderless_time)


def token_by_digest(view: View, digest: str) -> ACLToken | None:
    """The stored token whose secret has this digest.

    Only its own index counts. That of the index entry can be the table's floor, which rises as
    other tokens are deleted.
    """
    tokens = view.state.tokens
    view.topics.add((tokens.name, "secret", digest))
    token = next(iter(tokens.by("secret", digest)), None)
    if token is not None:
        view.raise_index(token.modify_index)
    return token


def find_token(view: View, secret: str) -> Found:
    """The token with this secret, which is not empty.

    Raises:
        NoToken: it does not exist.
        Unresolved: the primary must be asked.
        PrimaryDown: the primary cannot be asked.
    """
    state, digest = view.state, secret_digest(secret)
    token = token_by_digest(view, digest)
    if token is not None and not has_expired(state, token):
        return Found(token)
    if token is not None or (remote := remote_tokens(state)) is None:
        raise (NoToken if reset_index(state) else NotBootstrapped)(NOT_FOUND)
    cached = _cached(view, remote, secret, digest)
    token = _remote_token(state, remote, cached, digest)
    view.get(state.token_versions, token.accessor_id)  # for its index
    return Found(token, cached)


def _cached(view: View, remote: RemoteTokens, secret: str, digest: str) -> RemoteToken | None:
    """The primary's answer, which is fresh unless the primary is down."""
    cached, versions = remote.known.get(digest), view.state.token_versions
    view.topics.add(topic_of(digest))
    if not (cached.is_current(versions) if cached else remote.is_unknown(digest)):
        if not remote.is_down:
            raise Unresolved(secret)
        view.topics.add(OUTAGE)
    if cached is not None:
        cached.was_used = True
        view.acl_checksum += cached.checksum
    return cached


def _remote_token(
    state: State, remote: RemoteTokens, cached: RemoteToken | None, digest: str
) -> ACLToken:
    """The token that is not in the state; raises as :func:`find_token`."""
    cursor = state.cursors.rows.get("tokens")
    if cached is None:
        if cursor is not None or remote.is_unknown(digest):
            raise NoToken(NOT_FOUND)
        raise PrimaryDown(remote, "")
    token = cached.resolved.token
    if token is None:
        raise NoToken(NOT_FOUND)
    if cursor is not None and (
        cursor.identity != cached.resolved.identity  # replication from that primary is halted
        or cursor.index >= token.create_index  # it was replicated, and then deleted
    ):
        raise NoToken(NOT_FOUND)
    if not (cached.is_fresh or remote.extends):
        raise PrimaryDown(remote, token.accessor_id)
    return token

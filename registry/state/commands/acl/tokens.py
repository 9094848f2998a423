"""Writes of ACL tokens, including bootstrap and expiry."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor import phrases
from lictor.registry.acl.authorizer import MANAGEMENT_RULES
from lictor.registry.compat import durations
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model.acl import (
    ANONYMOUS_ID,
    ANONYMOUS_SECRET,
    MANAGEMENT_ID,
    ACLPolicy,
    ACLToken,
    Bootstrap,
    Link,
    secret_digest,
)
from lictor.registry.model.commands.acl import (
    BootstrapACL,
    DeleteToken,
    ExpireTokens,
    InitializeACL,
    SetAuthMethod,
    SetToken,
)
from lictor.registry.model.records import UUID_TEXT
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.seeds import record_revocation
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import ONLY, State, Transaction
from lictor.registry.state.table import in_order_of

from .links import linked_token

RESERVED: Final = "00000000-0000-0000-0000-0000000000"
"""The prefix of reserved IDs."""

MIN_TOKEN_TTL: Final = 60 * durations.NANOSECONDS
MAX_TOKEN_TTL: Final = 24 * 3600 * durations.NANOSECONDS
MAX_LONG_TOKEN_TTL: Final = 100 * 365 * MAX_TOKEN_TTL
"""The bounds of a token's TTL; the last is for commands that are marked ``long_lived``."""

EXPIRY_MARGIN: Final = 10 * 10**9
"""Nanoseconds by which the leader may be late in expiring a token."""


def max_ttl(command: SetToken | SetAuthMethod) -> int:
    """The longest TTL that ``command`` may give a token, in nanoseconds."""
    return MAX_LONG_TOKEN_TTL if command.long_lived else MAX_TOKEN_TTL


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing=None)
def initialize_acls(tx: Transaction, command: InitializeACL) -> bool:
    """Create global-management, the anonymous token and the initial management token."""
    state = tx.state
    if MANAGEMENT_ID not in state.policies.rows:
        tx.put(
            state.policies,
            ACLPolicy(
                id=MANAGEMENT_ID,
                name="global-management",
                description=phrases.MANAGEMENT_POLICY,
                rules=MANAGEMENT_RULES,
                create_index=0,
                modify_index=0,
            ),
        )
    if ANONYMOUS_ID not in state.tokens.rows:
        tx.put(
            state.tokens,
            ACLToken(
                accessor_id=ANONYMOUS_ID,
                secret_id=ANONYMOUS_SECRET,
                description=phrases.ANONYMOUS_DESCRIPTION,
                local=False,
                created_at=tx.time,
                create_index=0,
                modify_index=0,
            ),
        )
    first = command.management
    if first is not None and not _holders(tx, first.secret_id):
        _create_management_token(tx, first)
    return tx.has_changed


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing="acl-other")
def bootstrap(tx: Transaction, command: BootstrapACL) -> str:
    """Create the bootstrap token and return its accessor ID.

    Raises:
        PermissionDenied: ACLs are already bootstrapped.
        Refused: the reset index is wrong, or the secret is in use.
    """
    made = tx.state.bootstrap.rows.get(ONLY)
    if made is not None:
        require_reset(command.reset, made.modify_index)
    if _holders(tx, command.token.secret_id):
        raise Refused(f"this SecretID {phrases.ID_TAKEN}; omit it to get a new one")
    return _create_management_token(tx, command.token)


def require_reset(given: int, expected: int) -> None:
    """Raise PermissionDenied without a reset index, and Refused for a wrong one."""
    if not given:
        raise PermissionDenied(
            f"{phrases.PERMISSION_DENIED}: {phrases.BOOTSTRAPPED} ({phrases.RESET_INDEX}{expected})"
        )
    if given != expected:
        raise Refused(
            f"the file acl-bootstrap-reset holds {given}; correct it "
            f"({phrases.RESET_INDEX}{expected})"
        )


def _create_management_token(tx: Transaction, token: ACLToken) -> str:
    everything = msgspec.structs.replace(
        token, policies=(Link(id=MANAGEMENT_ID),), type="management", created_at=tx.time
    )
    tx.put(tx.state.bootstrap, Bootstrap(create_index=0, modify_index=0), anew=True)
    return tx.put(tx.state.tokens, everything).accessor_id


@command(acl=management, growth=growth.of_token, consul_owns=consul_owned.ACLS, timing="token-set")
def set_token(tx: Transaction, command: SetToken) -> str:
    """Write the token and return its accessor ID.

    Raises:
        Refused: an ID is invalid or in use, a link does not exist, or an immutable field changes.
    """
    token, old = command.token, tx.state.tokens.rows.get(command.token.accessor_id)
    token = _changed(old, command) if command.exists else _made(tx, old, command)
    token = linked_token(tx.state, token, keeps_order=command.keeps_order)
    return tx.put(tx.state.tokens, token, anew=True).accessor_id


def _made(tx: Transaction, old: ACLToken | None, command: SetToken) -> ACLToken:
    """Validate a new token and return the record to store."""
    token = command.token
    if old is not None:
        raise Refused(f"this AccessorID {phrases.ID_TAKEN}; omit it to get a new one")
    _check_identifier("AccessorID", token.accessor_id)
    if not token.type:  # a legacy secret can be any string
        _check_identifier("SecretID", token.secret_id)
    if _holders(tx, token.secret_id):
        raise Refused(f"this SecretID {phrases.ID_TAKEN}; omit it to get a new one")
    if token.auth_method and token.auth_method.lower() not in tx.state.auth_methods.rows:
        raise Refused("the auth method was deleted during the login")
    end = _end(tx.time, command.ttl, token.expires_at, max_ttl(command))
    return msgspec.structs.replace(token, created_at=tx.time, expires_at=end)


def _check_identifier(name: str, text: str) -> None:
    if not UUID_TEXT.fullmatch(text):
        raise Refused(f"{name} must be a UUID")
    if text.startswith(RESERVED):
        raise Refused(f'{name} begins with "{RESERVED}", which is reserved for built-in tokens')


def _end(now: int, ttl: int, end: int, longest: int) -> int:
    """The expiration time of a token created ``now``, from ``ttl`` or ``end``; 0 for never."""
    if ttl < 0:
        raise Refused(f"ExpirationTTL is {durations.format_ns(ttl)}, and cannot be negative")
    if ttl and end:
        raise Refused("the token has both ExpirationTTL and ExpirationTime; remove one")
    if not ttl and not end:
        return 0
    life = ttl or end - now
    if life < 0:
        raise Refused("ExpirationTime has already passed")
    for is_wrong, how, limit in (
        (life < MIN_TOKEN_TTL, "less", MIN_TOKEN_TTL),
        (life > longest, "more", longest),
    ):
        if is_wrong:
            raise Refused(
                f"the token would expire after {durations.format_ns(life)}, which is {how} than "
                f"the limit of {durations.format_ns(limit)}"
            )
    return now + life


def _changed(old: ACLToken | None, command: SetToken) -> ACLToken:
    """Validate a token update and return the record to store."""
    token = command.token
    if old is None:
        raise Refused("there is no token with this AccessorID to update")
    if token.secret_id and token.secret_id != old.secret_id:
        raise Refused("SecretID cannot change; create another token")
    if token.local != old.local:
        raise Refused(
            "Local cannot change; send the token's current value, or create another token"
        )
    if token.auth_method and token.auth_method != old.auth_method:
        raise Refused("AuthMethod cannot change; omit it")
    if command.ttl or (token.expires_at and token.expires_at != old.expires_at):
        raise Refused("ExpirationTime cannot change; create another token")
    return msgspec.structs.replace(
        token,
        secret_id=old.secret_id,
        auth_method=old.auth_method,
        expires_at=old.expires_at,
        expiration_offset=old.expiration_offset,
        created_at=old.created_at,
        type=token.type or old.type,
    )


def _holders(tx: Transaction, secret: str) -> list[ACLToken]:
    return list(tx.state.tokens.by("secret", secret_digest(secret)))


@command(acl=management, growth=None, consul_owns=consul_owned.ACLS, timing="token-delete")
def delete_token(tx: Transaction, command: DeleteToken) -> bool:
    """Delete the token if it exists.

    Raises:
        Refused: it is the anonymous token.
    """
    if command.accessor == ANONYMOUS_ID:
        raise Refused("the anonymous token is built in, and cannot be deleted")
    if (token := tx.delete(tx.state.tokens, command.accessor)) is not None:
        record_revocation(tx, token)
    return True


def _expiry_weight(state: State, _: ExpireTokens) -> int:
    """The tokens that may be due by the time of the entry, which follows the next expiry."""
    due = state.tokens.first_rank_from(state.time + 1) or state.time
    return state.tokens.ranking.bisect_left((due + EXPIRY_MARGIN,))


@command(acl=management, growth=None, consul_owns=None, timing=None, weight=_expiry_weight)
def expire(tx: Transaction, _: ExpireTokens) -> int:
    """Delete the expired tokens and return their number.

    A replicated one stays until the primary deletes it; only the answers that rest on it end.
    """
    tokens, count = tx.state.tokens, 0
    for key in in_order_of(tokens.entry("expiring", ONLY), tokens.ranked_below(tx.time + 1)):
        token = tokens.rows[key]
        if is_replicated(tx.state, token):
            tx.touch((tokens.name, "secret", secret_digest(token.secret_id)))
        else:
            tx.delete(tokens, token.accessor_id)
            count += 1
    return count


def is_replicated(state: State, token: ACLToken) -> bool:
    """Whether replication wrote ``token``. A promoted secondary also has a cursor."""
    cursor = state.cursors.rows.get("tokens")
    return not token.local and cursor is not None and token.modify_index <= cursor.modify_index

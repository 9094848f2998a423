"""Session writes: creation, invalidation, and the release of their locks."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.permissions import require_any
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import Refused
from lictor.registry.model.commands.sessions import CreateSession, DestroySession
from lictor.registry.model.records import CRITICAL, PASSING, HealthCheck, Session
from lictor.registry.state import consul_owned, weights
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.registry.state.quota import growth
from lictor.registry.state.store import Transaction

MAX_LOCK_DELAY: Final = 60 * NANOSECONDS
"""Longer lock delays are capped to this. Source: observed."""


def require_session(acl: PermissionCheck, id_: str) -> None:
    """Require session write on the node of a session, if there is one of that ID."""
    require_any(acl.authorizer, "write", "session")
    for session in filter(None, acl.versions("session", acl.state.sessions, id_)):
        acl.require_stored("session", session.node)


def _require_creation(acl: PermissionCheck, write: CreateSession) -> None:
    """Require session write on its node, and on that of a session that it would replace."""
    acl.require_node(write.session.node, "session")
    require_session(acl, write.session.id)


@command(
    acl=_require_creation,
    growth=growth.of_session,
    consul_owns=consul_owned.SESSIONS,
    timing="session",
    claims=lambda _state, _, write: [(("session", write.session.id), write.session)],
)
def create(tx: Transaction, command: CreateSession) -> str:
    """Create the session, pass the checks that follow its name, and return its ID.

    Raises:
        Refused: its node or one of its checks is missing, or a check is critical.
    """
    session = command.session
    state = tx.state
    node = state.nodes.rows.get(session.node.lower())
    if node is None:
        raise Refused(phrases.MISSING_NODE, code=ErrorCode.UNKNOWN_NODE)
    following = _following(tx, session)
    for name in session.check_ids:
        check = state.checks.rows.get((session.node.lower(), name))
        if check is None:
            raise Refused(phrases.MISSING_CHECK.format(name=name))
        if check.status == CRITICAL and check not in following:
            raise Refused(
                f'the check "{name}" is {check.status}, which would end the session at once'
            )
    tx.put(state.sessions, session)
    for check in following:
        output = phrases.SESSION_IN_FORCE.format(id=session.id)
        tx.put(state.checks, msgspec.structs.replace(check, status=PASSING, output=output))
    return session.id


@command(
    acl=lambda acl, write: require_session(acl, write.id),
    growth=None,
    consul_owns=consul_owned.SESSIONS,
    timing="session",
    weight=weights.of_session,
)
def destroy(tx: Transaction, command: DestroySession) -> bool:
    """Invalidate the session if it exists."""
    session = tx.state.sessions.rows.get(command.id)
    if session is not None:
        invalidate(tx, session)
    return True


def _following(tx: Transaction, session: Session) -> list[HealthCheck]:
    """The checks of the type ``session`` on its node that name ``session``."""
    if not session.name:
        return []
    checks = tx.state.checks.by("node", session.node.lower())
    return [check for check in checks if check.followed_session == session.name]


def invalidate(tx: Transaction, session: Session) -> None:
    """End ``session``, fail the checks that follow it, and end the sessions that need those."""
    state, ending = tx.state, [session]
    while ending:
        ended = ending.pop()
        if ended.id not in state.sessions.rows:
            continue
        _end(tx, ended)
        for check in _following(tx, ended):
            output = phrases.SESSION_ENDED.format(id=ended.id)
            tx.put(state.checks, msgspec.structs.replace(check, status=CRITICAL, output=output))
            dependents = state.sessions.by("check", (ended.node.lower(), check.check_id))
            ending += sorted(dependents, key=lambda each: each.id)


def _end(tx: Transaction, session: Session) -> None:
    """End ``session``: release or delete its keys, delete its queries, start its lock delay.

    Source: Consul applies the delay after an invalidation, not after a release.
    """
    kv = tx.state.kv
    delay = min(session.lock_delay, MAX_LOCK_DELAY)
    tx.delete(tx.state.sessions, session.id)
    for entry in list(kv.by("session", session.id)):
        if session.behavior == "delete":
            tx.delete(kv, entry.key)
        else:
            tx.put(kv, msgspec.structs.replace(entry, session=""))
        if delay > 0:
            tx.delay_lock(entry.key, until=tx.time + delay)
    for query in list(tx.state.queries.by("session", session.id)):
        tx.delete(tx.state.queries, query.id)

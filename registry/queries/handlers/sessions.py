"""Reads of sessions."""

from __future__ import annotations

from lictor.registry.filter import SESSION_FIELDS
from lictor.registry.limits.budget import ordered
from lictor.registry.model.questions.sessions import ListSessions, NodeSessions, ReadSession
from lictor.registry.model.records import Session
from lictor.registry.queries.acl_filter import rows_where
from lictor.registry.queries.declarations import query
from lictor.registry.state.view import View

_readable = rows_where(lambda caller, row: caller.authorizer.allows("session", row.node, "read"))


@query(acl=_readable, lookup=True)
def read_session(view: View, question: ReadSession) -> list[Session]:
    """See :class:`ReadSession`."""
    session = view.get(view.state.sessions, question.id)
    if session is None:
        view.raise_index(view.state.sessions.index)
        return []
    return [session]


@query(acl=_readable, filter=SESSION_FIELDS)
def node_sessions(view: View, question: NodeSessions) -> list[Session]:
    """See :class:`NodeSessions`."""
    view.raise_index(view.state.sessions.index)
    found = view.by(view.state.sessions, "node", question.node.lower())
    return ordered(found, key=lambda session: session.id)


@query(acl=_readable, filter=SESSION_FIELDS)
def list_sessions(view: View, _: ListSessions) -> list[Session]:
    """See :class:`ListSessions`."""
    return ordered(view.all(view.state.sessions), key=lambda session: session.id)

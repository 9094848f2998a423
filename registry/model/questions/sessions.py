"""Questions about sessions."""

from __future__ import annotations

from .base import Question


class ReadSession(Question, frozen=True, tag="ReadSession"):
    """One session. Value: a list of at most one ``Session``."""

    id: str


class NodeSessions(Question, frozen=True, tag="NodeSessions"):
    """A node's sessions by id. Value: a list of ``Session``."""

    node: str


class ListSessions(Question, frozen=True, tag="ListSessions"):
    """All sessions by id. Value: a list of ``Session``."""

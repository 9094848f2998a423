"""Commands that create and destroy sessions."""

from __future__ import annotations

from lictor.registry.model.records import Session

from .base import Command


class CreateSession(Command, frozen=True, tag="session-create"):
    """Create a session. The proposing server generates its ID."""

    session: Session


class DestroySession(Command, frozen=True, tag="session-destroy"):
    """Destroy a session, on request or when its TTL expires."""

    id: str

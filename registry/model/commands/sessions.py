"""Commands that create and destroy sessions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import record_name
from lictor.registry.model.records import Session

from .base import Command


class CreateSession(Command, frozen=True, tag="session-create"):
    """Create a session. The proposing server generates its ID."""

    session: Session

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("sessions", self.session.id)]


class DestroySession(Command, frozen=True, tag="session-destroy"):
    """Destroy a session, on request or when its TTL expires."""

    id: str

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("sessions", self.id)]

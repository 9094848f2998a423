"""Commands that start and end a maintenance."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import record_name
from lictor.registry.model.maintenance.record import Target

from .base import Command


class StartMaintenance(Command, frozen=True, tag="maintenance-start"):
    """Take ``target`` out of discovery, or replace its maintenance. Result: the entry."""

    target: Target
    reason: str = ""
    duration: int = 0
    """Nanoseconds from the time of the log entry; 0 if ``ends_at`` counts."""
    ends_at: int = 0
    """Nanoseconds since the Unix epoch; 0 for no end."""
    force: bool = False
    """Whether a service may lose its last healthy instance."""
    hides_services: bool = False
    """Whether a refusal must not name the services of a node. The leader sets it."""

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("maintenance", self.target.key)]


class EndMaintenance(Command, frozen=True, tag="maintenance-end"):
    """End the maintenance of ``target``. Result: whether it had one."""

    target: Target

    @override
    def targets(self) -> Iterable[str]:
        return [record_name("maintenance", self.target.key)]


class ExpireMaintenance(Command, frozen=True, tag="maintenance-expire"):
    """End the maintenance of ``target`` if its time is up."""

    target: Target

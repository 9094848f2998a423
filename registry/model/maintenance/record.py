"""The record of a maintenance, and the IDs of the critical checks that stand for it in the catalog.

The IDs begin like those of an agent's maintenance mode, which is how readers recognize either kind.
They are stored, so they never change.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from lictor.registry.model.records import (
    MAINTENANCE,
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    HealthCheck,
    Record,
)
from lictor.shell import command_line

Scope: TypeAlias = Literal["node", "instance", "service"]

NODE_CHECK: Final = f"{NODE_MAINTENANCE}:cluster"

MAX_ABSENCE: Final = 30 * 24 * 3600 * 10**9
"""Nanoseconds after which a maintenance ends, if its target is still not in the catalog."""


class Target(msgspec.Struct, frozen=True, omit_defaults=True):
    """A ``node``, the instance ``service_id`` on it, or all instances of ``service_name``."""

    node: str = ""
    service_id: str = ""
    service_name: str = ""

    @property
    def scope(self) -> Scope:
        """Which of the three it is."""
        return "instance" if self.service_id else "node" if self.node else "service"

    @property
    def key(self) -> tuple[str, ...]:
        """The primary key of its maintenance."""
        if self.service_id:
            return "instance", self.node.lower(), self.service_id
        return self.scope, (self.node or self.service_name).lower()

    @property
    def title(self) -> str:
        """The target's name in a message."""
        if self.service_id:
            return f'the instance "{self.service_id}" on the node "{self.node}"'
        return f'the {self.scope} "{self.node or self.service_name}"'

    @property
    def ending_command(self) -> str:
        """The command line that ends its maintenance, at any agent."""
        if self.service_id:
            return command_line(
                "lictor maint -disable -node={} -service={}", self.node, self.service_id
            )
        if self.node:
            return command_line("lictor maint -disable -node={}", self.node)
        return command_line("lictor maint -disable -service-name={}", self.service_name)

    @property
    def ending_command_of_agent(self) -> str:
        """The command line that ends an agent's own maintenance mode for it, at that agent."""
        if self.service_id:
            return command_line("lictor maint -disable -service={}", self.service_id)
        return "lictor maint -disable"

    def check_id(self, service_id: str = "") -> str:
        """The ID of its check on the instance ``service_id``, or on its node."""
        if self.scope == "node":
            return NODE_CHECK
        name = self.service_id or self.service_name
        return f"{SERVICE_MAINTENANCE_PREFIX}{service_id}:{self.scope}:{name}"


class Maintenance(Record, frozen=True, kw_only=True):
    """One maintenance. Times are log times, in nanoseconds since the Unix epoch."""

    target: Target
    """For an instance, also with the name of its service."""
    reason: str
    author: str
    """The accessor ID of the token that started it; without one, the caller's address."""
    started_at: int
    ends_at: int = 0
    """0 if it lasts until somebody ends it."""
    absent_since: int = 0
    """When the target left the catalog; 0 while it is there."""
    place_of_run: tuple[str, str, int] | None = None
    """What identifies an instance of ``lictor run``, which has another ID after a restart."""
    create_index: int = 0
    modify_index: int = 0

    @property
    def expires_at(self) -> int | None:
        """When the leader ends it, if nothing changes."""
        forgotten_at = self.absent_since and self.absent_since + MAX_ABSENCE
        return min(filter(None, (self.ends_at, forgotten_at)), default=None)


def is_maintenance(check: HealthCheck) -> bool:
    """Whether ``check`` stands for a maintenance of either kind."""
    return is_agents_own(check) or target_of(check) is not None


def is_agents_own(check: HealthCheck) -> bool:
    """Whether ``check`` is the maintenance mode of an agent."""
    if check.service_id:
        return check.check_id == SERVICE_MAINTENANCE_PREFIX + check.service_id
    return check.check_id == NODE_MAINTENANCE


def target_of(check: HealthCheck) -> Target | None:
    """The target of the record that ``check`` stands for; ``None`` for any other check."""
    if check.type != MAINTENANCE:
        return None
    if not check.service_id:
        return Target(check.node) if check.check_id == NODE_CHECK else None
    prefix = f"{SERVICE_MAINTENANCE_PREFIX}{check.service_id}:"
    if not check.check_id.startswith(prefix):
        return None
    scope, _, name = check.check_id.removeprefix(prefix).partition(":")
    if name and scope == "instance":
        return Target(check.node, name)
    return Target(service_name=name) if name and scope == "service" else None

"""The format hold, which keeps a cluster's data readable by the release before an upgrade.

From format 11 on, the hold is a :class:`ClusterFormat`. Format 10 has no such record, so its hold
is a mark in autopilot's ``UpgradeVersionTag``: those servers store that field without using it, and
it needs the same permission.
"""

from __future__ import annotations

from typing import Final

from lictor.connect.records import Record

MARKED_FORMAT: Final = 10
"""The oldest format that can be held."""

MARK: Final = "[lictor-format-10]"

RELEASE_COMMAND: Final = "`lictor operator format release`"


class ClusterFormat(Record, frozen=True, kw_only=True):
    """The format that a cluster has reached. A server of an older format stops at it."""

    version: int
    hold: bool
    create_index: int = 0
    modify_index: int = 0


class FormatStatus(Record, frozen=True, kw_only=True):
    """The format of a datacenter's data."""

    format: int
    """The format version that the servers write."""
    supported: int
    """The newest format version that every server supports."""
    hold: bool
    """Whether `Format` rises only when an operator lifts the hold."""
    older_servers: tuple[str, ...]
    """The servers that are older than the leader, or whose version it does not know."""


def with_mark(tag: str, *, holds: bool) -> str:
    """``tag``, an ``UpgradeVersionTag``, with or without the mark of a hold."""
    return tag.replace(MARK, "") + (MARK if holds else "")

"""The base class of commands, and the origin of a change."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from lictor.registry.model.audit import shortened


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The requester of a change. Stored in the log, so never a secret."""

    accessor: str = ""
    """The token's accessor ID; empty for the anonymous token and for the server itself."""
    address: str = ""
    request_id: str = ""


SERVER: Origin = Origin()
"""The origin of changes that a server initiates."""


class Command(msgspec.Struct, frozen=True, omit_defaults=True):
    """Base class of commands."""

    def targets(self) -> Iterable[str]:
        """The records that it is aimed at, whatever it changes; empty if that is not known.

        This is not an option of ``@command``, because a client agent reports denied writes, and
        does not load every handler. Every server must write the same audit lines, so the names of
        a released command never change.
        """
        return ()

    def audit_names(self) -> list[str]:
        """:meth:`targets`, shortened and without repeats."""
        return list(map(shortened, dict.fromkeys(self.targets())))

"""The base class of commands, and the origin of a change."""

from __future__ import annotations

import msgspec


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

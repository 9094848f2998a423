"""The progress of a rotation of the mesh's root."""

from __future__ import annotations

import msgspec

from .records import Record


class MeshRotation(Record, frozen=True, kw_only=True):
    """How far the mesh has moved to its active root."""

    root_id: str = msgspec.field(name="RootID")
    """The root under which new leaves are signed."""
    retiring: tuple[str, ...]
    """The IDs of the replaced roots that are still trusted. Empty unless a rotation is running."""
    waiting: tuple[str, ...]
    """What is expected to move to the new root by itself, in words."""
    down: tuple[str, ...]
    """The hosts and datacenters that cannot confirm the new root, each with the reason."""

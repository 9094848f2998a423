"""The records that proposed commands will write, until they are applied.

The leader authorizes a command against its applied state, but the command runs after every entry
that is already in the log. Such an entry can give an ID, a name or a setting to another owner, so
a command is authorized against each version that a record may have by then. Nothing waits.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, TypeAlias

Key: TypeAlias = tuple[str, Hashable]
Claim: TypeAlias = tuple[Key, Any]
"""A kind of lookup with its key, and the name or record that it will find; ``None`` if removed."""

Held: TypeAlias = list[tuple[Key, Hashable]]


class InFlight:
    """The claims of the commands that this server has proposed and not yet applied."""

    def __init__(self) -> None:
        self._claims: dict[Key, dict[Hashable, list[Any]]] = {}
        """Equal names share a list, so a lookup does not grow with the writes to one node."""

    def versions(self, kind: str, key: Hashable) -> list[Any]:
        """What the commands in flight put under ``key``, in a lookup of ``kind``."""
        found = self._claims.get((kind, key))
        return [same[0] for same in found.values()] if found else []

    def hold(self, claims: Iterable[Claim]) -> Held:
        """Hold the claims of one command, until the result is given to :meth:`release`."""
        held: Held = []
        for key, value in claims:
            handle = value if value is None or type(value) is str else object()
            self._claims.setdefault(key, {}).setdefault(handle, []).append(value)
            held.append((key, handle))
        return held

    def release(self, held: Held) -> None:
        """Drop the claims of a command that was applied or lost."""
        for key, handle in held:
            found = self._claims[key]
            found[handle].pop()
            if not found[handle]:
                del found[handle]
            if not found:
                del self._claims[key]

"""Commands that change keys."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from .base import Command


class SetKey(Command, frozen=True, tag="kv-set"):
    """Write a key unconditionally."""

    key: str
    value: bytes
    flags: int = 0

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class CompareAndSetKey(Command, frozen=True, tag="kv-cas"):
    """Write a key if its modify index is ``index``; 0 means that it must not exist."""

    key: str
    value: bytes
    index: int
    flags: int = 0

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class LockKey(Command, frozen=True, tag="kv-lock"):
    """Write a key and acquire its lock for ``session``."""

    key: str
    value: bytes
    session: str
    flags: int = 0

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class UnlockKey(Command, frozen=True, tag="kv-unlock"):
    """Write a key and release the lock that ``session`` holds."""

    key: str
    value: bytes
    session: str
    flags: int = 0

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class DeleteKey(Command, frozen=True, tag="kv-delete"):
    """Delete a key."""

    key: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class CompareAndDeleteKey(Command, frozen=True, tag="kv-delete-cas"):
    """Delete a key if its modify index is ``index``."""

    key: str
    index: int

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.key}"]


class DeleteTree(Command, frozen=True, tag="kv-delete-tree"):
    """Delete every key that begins with ``prefix``."""

    prefix: str

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.prefix}*"]


class DeleteKeys(Command, frozen=True, tag="kv-delete-keys"):
    """Delete the keys under ``prefix`` in the range [``first``, ``end``)."""

    prefix: str
    first: str
    end: str | None = None
    """``None`` for no upper bound."""
    crowded: tuple[str, ...] = ()
    """Prefixes of keys whose values the history would drop before the whole tree is deleted."""
    after: int = 0
    """The index at which the delete was split, by which the history groups its steps."""

    @override
    def targets(self) -> Iterable[str]:
        return [f"kv/{self.prefix}*"]

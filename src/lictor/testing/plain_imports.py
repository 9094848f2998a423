"""Keeps pytest from compiling Lictor again.

pytest rewrites the assertions in every module of a distribution that has a plugin, and ignores the
bytecode that pip wrote. For the agent, that takes longer than everything else in a first test.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType


class PlainImports:
    """Finds Lictor's modules in the usual way, from a place in ``sys.meta_path`` before pytest."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """See :class:`importlib.abc.MetaPathFinder`."""
        return PathFinder.find_spec(name, path, target) if name.startswith("lictor.") else None

"""Keeps pytest from compiling Lictor again.

pytest rewrites the assertions in every module of a distribution that has a plugin, and ignores the
bytecode that pip wrote. For the agent, that takes longer than everything else in a first test.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType


class PlainImports:
    """Finds Lictor's modules with the later finders in ``sys.meta_path``, except pytest's."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """See :class:`importlib.abc.MetaPathFinder`."""
        if not name.startswith("lictor."):
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            is_pytests = type(finder).__module__.startswith("_pytest.")
            find = None if is_pytests else getattr(finder, "find_spec", None)
            spec: ModuleSpec | None = find(name, path, target) if find else None
            if spec is not None:
                return spec
        return None

"""Imports by name: a large library at its first use, or every module of a package."""

from __future__ import annotations

import asyncio
from importlib import import_module
from pkgutil import iter_modules

_loaded: set[str] = set()


async def preload(name: str) -> None:
    """Import the module ``name`` in a thread, so that a later ``import`` does not block."""
    if name not in _loaded:  # sys.modules also has modules that are still being imported
        await asyncio.to_thread(import_module, name)
        _loaded.add(name)


def import_submodules(package: str) -> None:
    """Import every module of ``package``, in the order of their names, for what they declare."""
    for module in iter_modules(import_module(package).__path__):
        import_module(f"{package}.{module.name}")

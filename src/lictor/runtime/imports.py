"""Imports by name: a large library at its first use, or every module of a package."""

from __future__ import annotations

import asyncio
from importlib import import_module
from pkgutil import iter_modules
from types import ModuleType

_loaded: set[str] = set()


async def preload(name: str) -> None:
    """Import the module ``name`` in a thread, so that a later ``import`` does not block."""
    if name not in _loaded:  # sys.modules also has modules that are still being imported
        await asyncio.to_thread(import_module, name)
        _loaded.add(name)


def import_submodules(package: str) -> list[ModuleType]:
    """Import every module in and below ``package`` for what it declares, in the order of names."""
    modules = []
    for found in iter_modules(import_module(package).__path__, f"{package}."):
        modules += import_submodules(found.name) if found.ispkg else [import_module(found.name)]
    return modules

"""Loads a large library at its first use, so that a process that never uses it does not pay."""

from __future__ import annotations

import asyncio
from importlib import import_module

_loaded: set[str] = set()


async def preload(name: str) -> None:
    """Import the module ``name`` in a thread, so that a later ``import`` does not block."""
    if name not in _loaded:  # sys.modules also has modules that are still being imported
        await asyncio.to_thread(import_module, name)
        _loaded.add(name)

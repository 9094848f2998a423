"""Keeps an agent from writing to ``consul_data_dir``, which is the host's way back."""

from __future__ import annotations

from collections.abc import Callable
from os.path import normpath
from pathlib import Path
from typing import Final

GOSSIP_LOG: Final = Path("serf/local.snapshot")
"""Every Consul agent has this file in its data directory, and no Lictor agent writes it."""


def shared_directory(data_dir: str, consul_data_dir: str, read: Callable[[Path], bytes]) -> str:
    """Why ``data_dir`` cannot be used beside ``consul_data_dir``; empty if it can."""
    if not consul_data_dir:
        return ""
    if not Path(normpath(data_dir)).is_relative_to(normpath(consul_data_dir)):
        try:
            read(Path(data_dir) / GOSSIP_LOG)  # it may be the same directory by another name
        except (OSError, ValueError):  # the latter for an impossible path
            return ""
    return f'data_dir "{data_dir}" is in Consul\'s data directory; give Lictor its own -data-dir'

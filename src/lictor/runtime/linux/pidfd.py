"""Descriptors of processes. Source: pidfd_open(2)."""

from __future__ import annotations

import ctypes
import os
from typing import Final

PIDFD_OPEN: Final = 434
"""The number of the system call, on x86-64 and ARM. Conda's Python has no ``os.pidfd_open``."""


def pidfd_open(pid: int) -> int:
    """A descriptor of the process ``pid``, which is readable once that ends. Raises OSError."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor

"""Moves bytes between two sockets through a pipe, so that the kernel copies none of them."""

from __future__ import annotations

import fcntl
import os
from contextlib import suppress
from functools import cache
from typing import Final

PIPE_BYTES: Final = 1024 * 1024
"""The most that Linux allows without a privilege, by default."""


@cache
def _pipe() -> tuple[int, int]:
    """The process's one pipe, which is empty between two calls of :func:`splice`."""
    reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with suppress(PermissionError):  # a smaller pipe only takes more calls
        fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    return reading, writing


def splice(source: int, target: int, max_bytes: int) -> tuple[int, bytes]:
    """See :meth:`~.interfaces.WorkerIO.splice`. The arguments are descriptors."""
    try:
        reading, writing = _pipe()
    except OSError:  # too many files are open, and a plain read needs none
        return 0, b""
    try:
        count = os.splice(source, writing, max_bytes)
    except BlockingIOError:
        return 0, b""
    sent = 0
    try:
        with suppress(BlockingIOError):
            sent = os.splice(reading, target, count) if count else 0
    finally:
        rest = os.read(reading, count - sent) if sent < count else b""
    return count, rest

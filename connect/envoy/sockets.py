"""Closes single connections of the child process, which Envoy's own APIs cannot do.

Linux lends a parent the descriptors of its child (``pidfd_getfd``). A container's seccomp profile
or a binary with capabilities can forbid that, so every caller has a slower way to the same end.
"""

from __future__ import annotations

import ctypes
import errno
import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

PIDFD_OPEN: Final = 434
PIDFD_GETFD: Final = 438
"""The numbers of the system calls, on x86-64 and ARM. Conda's Python has no ``os.pidfd_open``."""


def shut_down(pid: int, matches: Callable[[socket.socket], bool]) -> int:
    """End the connections of the child ``pid`` that match; return how many. Raises OSError."""
    count = 0
    for connection in _sockets(pid):
        with connection, suppress(OSError):  # it listens, or its peer has gone
            if connection.type == socket.SOCK_STREAM and matches(connection):
                connection.shutdown(socket.SHUT_RDWR)
                count += 1
    return count


def _sockets(pid: int) -> Iterator[socket.socket]:
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    libc = ctypes.CDLL(None, use_errno=True)
    if (process := libc.syscall(PIDFD_OPEN, pid, 0)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    try:
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            descriptor = libc.syscall(PIDFD_GETFD, process, int(entry.name), 0)
            if descriptor < 0:
                if (number := ctypes.get_errno()) == errno.EBADF:  # closed since the listing
                    continue
                raise OSError(number, os.strerror(number))
            try:
                borrowed = socket.socket(fileno=descriptor)
            except OSError:  # a file of another kind
                os.close(descriptor)
            else:
                yield borrowed
    finally:
        os.close(process)

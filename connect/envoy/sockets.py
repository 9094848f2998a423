"""Closes single connections of the child process, which Envoy's own APIs cannot do.

Linux lends a parent the descriptors of its child (``pidfd_getfd``). A container's seccomp profile
or a binary with capabilities can forbid that, so every caller has a slower way to the same end.
"""

from __future__ import annotations

import ctypes
import errno
import os
import resource
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from lictor.connect import keepalive
from lictor.runtime.linux.pidfd import PIDFD_OPEN, pidfd_open

PIDFD_GETFD: Final = 438
"""The number of the system call, on x86-64 and ARM."""


def shut_down(pid: int, matches: Callable[[socket.socket], bool]) -> int:
    """End the connections of the child ``pid`` that match; return how many. Raises OSError."""
    count = 0
    for connection in _sockets(pid):
        with connection, suppress(OSError):  # it listens, or its peer has gone
            if connection.type == socket.SOCK_STREAM and matches(connection):
                connection.shutdown(socket.SHUT_RDWR)
                count += 1
    return count


def check_peers(pid: int) -> None:
    """Reset the child's connections to vanished hosts. Raises OSError."""
    for one in _sockets(pid):
        with one, suppress(OSError):  # not TCP
            is_probed = one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle = one.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
            if is_probed and idle == keepalive.IDLE:  # or else an operator's JSON chose
                if one.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) != keepalive.INTERVAL:
                    keepalive.enable(one)  # only once: each call would hasten the next probe
                keepalive.check(one)


@cache
def _is_fatal() -> bool:
    """Whether seccomp kills a process for these calls, as systemd's filters do by default."""
    if (child := os.fork()) == 0:
        try:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            for number in (PIDFD_OPEN, PIDFD_GETFD):
                ctypes.CDLL(None).syscall(number, -1, 0, 0)
        finally:
            os._exit(0)
    return os.waitpid(child, 0)[1] != 0


def _sockets(pid: int) -> Iterator[socket.socket]:
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    if "Seccomp:\t2" in Path("/proc/self/status").read_text() and _is_fatal():
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))
    libc, process = ctypes.CDLL(None, use_errno=True), pidfd_open(pid)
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

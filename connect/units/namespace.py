"""A container's network namespace, as the privileged parent finds and enters it."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Final

from lictor.connect.errors import ConnectError

from .control import Process
from .model import USER

MAX_FILE: Final = 64 * 1024
"""Bytes that are read of a file, which the container may have written."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class WrongNetwork(ConnectError):
    """A process does not lead to its container's network. The operator must check the set-up."""


class Namespace:
    """The network of ``process``, which stays the same if the process ends and its pid is reused.

    Raises:
        OSError: FileNotFoundError or ProcessLookupError if the process has ended.
        WrongNetwork: the process is not the container's, or it uses the host's network.
    """

    def __init__(self, process: Process) -> None:
        with ExitStack() as on_error:
            self._folder = os.open(f"/proc/{process.pid:d}", os.O_RDONLY | os.O_DIRECTORY)
            on_error.callback(os.close, self._folder)
            if process.cgroup not in self.read("cgroup"):
                raise WrongNetwork(
                    f"the process {process.pid} is not the container's:"
                    " the proxy's parent needs the host's PID namespace"
                )
            self.descriptor = os.open("ns/net", os.O_RDONLY, dir_fd=self._folder)
            on_error.callback(os.close, self.descriptor)
            self.identity = identity(os.fstat(self.descriptor))
            if self.identity in _host_networks():
                raise WrongNetwork("a container in the host's network cannot be in the mesh")
            on_error.pop_all()

    def read(self, path: str) -> str:
        """The start of a file below the process's folder in ``/proc``. Raises OSError."""
        flags = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_NOCTTY
        descriptor = os.open(path, flags, dir_fd=self._folder)
        try:
            return os.read(descriptor, MAX_FILE).decode(errors="replace")
        finally:
            os.close(descriptor)

    def proxy_user(self) -> int:
        """The host's ID of :data:`USER`, which differs with ``userns-remap``. Raises OSError."""
        for line in self.read("uid_map").splitlines():
            inside, outside, count = map(int, line.split())
            if inside <= USER < inside + count:
                return outside + USER - inside
        raise WrongNetwork(f"its user namespace lacks the user {USER}, which the proxy needs")

    def close(self) -> None:
        """Let the network end."""
        os.close(self._folder)
        os.close(self.descriptor)


def identity(status: os.stat_result) -> tuple[int, int]:
    """What tells a file or a namespace from all others."""
    return status.st_dev, status.st_ino


@cache
def _home() -> int:
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def _host_networks() -> set[tuple[int, int]]:
    """The parent's own network, and that of the host's first process."""
    networks = {identity(os.fstat(_home()))}
    try:
        networks.add(identity(os.stat("/proc/1/ns/net")))  # noqa: PTH116
    except PermissionError:  # a sandbox; the parent runs in the host's network in any case
        return networks
    return networks


@contextmanager
def entered(descriptor: int | None, *, user: int = 0) -> Iterator[None]:
    """Run this thread in a network, or with ``None`` in a new one that has no interface.

    The sockets that the block makes belong to ``user``. Raises OSError.
    """
    home = _home()
    if descriptor is None:
        os.unshare(os.CLONE_NEWNET)
    else:
        os.setns(descriptor, os.CLONE_NEWNET)
    try:
        _LIBC.setfsuid(user)  # only of this thread
        yield
    finally:
        _LIBC.setfsuid(0)
        os.setns(home, os.CLONE_NEWNET)

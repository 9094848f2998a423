"""Anonymous in-memory files. Source: memfd_create(2)."""

from __future__ import annotations

import errno
import os
from typing import Final

MFD_CLOEXEC: Final = 1


def memory_file(name: str) -> int:
    """The descriptor of a new, empty in-memory file, which child processes do not inherit.

    A Python built against an old C library, such as conda's, lacks ``os.memfd_create``.

    Raises:
        OSError: there is no descriptor left, or the system does not support it.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, MFD_CLOEXEC)
    import ctypes  # it is large, and some Pythons lack it

    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "in-memory files (memfd_create) need Linux")
    fd: int = create(name.encode(), MFD_CLOEXEC)
    if fd < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return fd

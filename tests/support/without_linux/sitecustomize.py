"""Hides what macOS lacks from every Python that has this folder on PYTHONPATH.

``F_FULLFSYNC`` is added instead. Each use of it appends a byte to the file named by FULLFSYNC_LOG.
"""

import ctypes
import errno
import fcntl
import os
import select
import selectors
import socket
import sys
import time
import traceback

HIDDEN = {
    socket: """TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CONGESTION TCP_CORK TCP_QUICKACK TCP_INFO
        TCP_DEFER_ACCEPT SOCK_NONBLOCK SOCK_CLOEXEC SO_PEERCRED SO_MARK SO_BINDTODEVICE MSG_MORE
        IP_TRANSPARENT IPV6_RECVPKTINFO IPV6_PKTINFO AF_NETLINK""",
    os: """fdatasync memfd_create sched_getaffinity sched_setaffinity pipe2 eventfd pidfd_open
        posix_fallocate posix_fadvise splice getrandom waitid O_TMPFILE O_PATH O_DIRECT""",
    select: "epoll " + " ".join(name for name in dir(select) if name.startswith("EPOLL")),
    time: "CLOCK_BOOTTIME",
}
for module, names in HIDDEN.items():
    for name in names.split():
        vars(module).pop(name, None)


def is_psutil():
    """Whether psutil is the caller: its macOS build needs none of this, its Linux build does."""
    return any("/psutil/" in frame.f_code.co_filename for frame, _ in traceback.walk_stack(None))


def refuse_linux_paths(path):
    top = [] if isinstance(path, int | None) else os.fsdecode(path).split("/")[:2]
    if top in (["", "proc"], ["", "sys"]) and not is_psutil():
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", os.fsdecode(path))


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_linux_paths(arguments[0])
    elif event == "fcntl.ioctl" and arguments[1] >> 8 == 0x89:  # Linux's SIOC numbers
        raise OSError(errno.ENOTTY, "Inappropriate ioctl for device")


def stat(path, *, real=os.stat, **options):
    refuse_linux_paths(path)
    return real(path, **options)


def function(library, name, real=ctypes.CDLL.__getitem__):
    if name in ("recvmmsg", "sendmmsg", "memfd_create", "prctl", "malloc_trim"):
        raise AttributeError(name)
    return real(library, name)


def control(handle, command, *rest, real=fcntl.fcntl):
    if command != fcntl.F_FULLFSYNC:
        return real(handle, command, *rest)
    with open(os.environ.get("FULLFSYNC_LOG", os.devnull), "ab") as log:  # noqa: PTH123
        log.write(b".")
    return os.fsync(handle)


selectors.DefaultSelector = selectors.PollSelector
sys.addaudithook(audit)
os.stat, ctypes.CDLL.__getitem__ = stat, function
fcntl.F_FULLFSYNC, fcntl.fcntl = 51, control

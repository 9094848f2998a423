"""CAP_NET_ADMIN of the calling thread. Source: capabilities(7), capget(2), prctl(2)."""

from __future__ import annotations

import ctypes
import os
from typing import Final

CAP_NET_ADMIN: Final = 12
VERSION_3: Final = 0x20080522
PR_CAPBSET_DROP: Final = 24
PR_SET_NO_NEW_PRIVS: Final = 38
EFFECTIVE, PERMITTED, INHERITABLE = range(3)


def has_net_admin() -> bool:
    """Whether this thread has the capability. Raises OSError."""
    header, sets = (ctypes.c_uint32 * 2)(VERSION_3, 0), (ctypes.c_uint32 * 6)()
    _check(ctypes.CDLL(None, use_errno=True).capget(header, sets))
    return bool(sets[EFFECTIVE] & 1 << CAP_NET_ADMIN)


def drop_net_admin() -> bool:
    """Take it from this thread and all that it starts, for good; return whether it had it.

    Raises OSError.
    """
    libc, bit = ctypes.CDLL(None, use_errno=True), 1 << CAP_NET_ADMIN
    header, sets = (ctypes.c_uint32 * 2)(VERSION_3, 0), (ctypes.c_uint32 * 6)()
    _check(libc.capget(header, sets))
    had_it = bool(sets[EFFECTIVE] & bit)
    for each in (EFFECTIVE, PERMITTED, INHERITABLE):  # the ambient set follows
        sets[each] &= ~bit
    _check(libc.capset(header, sets))
    # Root would regain it from the bounding set, which only CAP_SETPCAP can change.
    if libc.prctl(PR_CAPBSET_DROP, ctypes.c_ulong(CAP_NET_ADMIN)):
        _check(libc.prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))
    return had_it


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

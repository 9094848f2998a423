"""Makes every flush of a program take a fixed time, in any language. Needs root and Linux 5.19.

A seccomp filter hands ``fsync`` and ``fdatasync`` to this process, which waits and reports success.
It also delays the write of Lictor's watermark, which ``O_DSYNC`` flushes.
``LD_PRELOAD`` would miss a Go program, and ``strace`` would also delay its threads and signals.
"""

import ctypes
import fcntl
import os
import platform
import select
import struct
import threading
import time
from collections import deque
from contextlib import suppress

from support.namespaces import LIBC

from lictor.raft.core.watermark import Watermark
from lictor.raft.storage.watermark_files import _encode

SYSTEM_CALLS = {"x86_64": (317, 74, 75, 18), "aarch64": (277, 82, 83, 68)}
"""The numbers of seccomp, fsync, fdatasync and pwrite64."""
WATERMARK_BYTES = len(_encode(0, Watermark(0)))
THIRD_ARGUMENT = 32
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, NOTIFY = 0x7FFF0000, 0x7FC00000
SET_MODE_FILTER, SPEC_ALLOW, NEW_LISTENER, WAIT_KILLABLE = 1, 4, 8, 32
RECEIVE, SEND = 0xC0502100, 0xC0182101


class SlowDisk:
    """Applies to the programs that ``namespace`` starts from now on."""

    def __init__(self, namespace, seconds):
        self.flushes = 0
        self._seconds = seconds
        self._listener = namespace(_install_filter)
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self):
        self._is_closed = True
        self._thread.join(1)  # a receive blocks if its process was just killed
        os.close(self._listener)

    def _serve(self):
        waiting = deque()
        while not self._is_closed:
            timeout = max(waiting[0][0] - time.monotonic(), 0) if waiting else 0.2
            with suppress(FileNotFoundError):  # a signal has interrupted the call
                if select.select([self._listener], (), (), timeout)[0]:
                    call = fcntl.ioctl(self._listener, RECEIVE, bytes(80))
                    call_id, number = struct.unpack_from("Q8xi", call)
                    continues = number == SYSTEM_CALLS[platform.machine()][-1]
                    reply = struct.pack("Q12xI", call_id, continues)
                    waiting.append((time.monotonic() + self._seconds, reply))
                elif waiting:
                    fcntl.ioctl(self._listener, SEND, waiting.popleft()[1])
                    self.flushes += 1


def _install_filter():
    seccomp, fsync, fdatasync, pwrite = SYSTEM_CALLS[platform.machine()]
    rules = [
        (LOAD, 0, 0, 0),
        (JUMP_IF_EQUAL, 5, 0, fsync),
        (JUMP_IF_EQUAL, 4, 0, fdatasync),
        (JUMP_IF_EQUAL, 0, 2, pwrite),
        (LOAD, 0, 0, THIRD_ARGUMENT),
        (JUMP_IF_EQUAL, 1, 0, WATERMARK_BYTES),
        (RETURN, 0, 0, ALLOW),
        (RETURN, 0, 0, NOTIFY),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    flags = SPEC_ALLOW | NEW_LISTENER | WAIT_KILLABLE
    if (listener := LIBC.syscall(seccomp, SET_MODE_FILTER, flags, program)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return listener

"""Network namespaces that a test makes, each owned by one thread of the test's process.

A thread's sockets and child processes are in its namespace. The namespace ends with the last of
them, so nothing is left behind and the host's rules are never touched.
"""

import ctypes
import os
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


class Namespace:
    """Calling it runs a function inside. Raises OSError without the privilege to make one."""

    def __init__(self):
        self._thread = ThreadPoolExecutor(1)
        try:
            self.task = self(_unshare)
        except OSError:
            self.close()
            raise
        self.path = f"/proc/{os.getpid()}/task/{self.task}/ns/net"
        self.run("ip link set lo up")

    def __call__(self, function, *arguments, **options):
        return self._thread.submit(function, *arguments, **options).result()

    def run(self, command):
        return self(subprocess.check_output, command.split(), text=True, timeout=30)

    def as_user(self, uid, function, *arguments):
        """Run ``function`` inside; iptables sees the sockets that it creates as ``uid``'s."""
        self(LIBC.setfsuid, uid)  # only of that thread
        try:
            return self(function, *arguments)
        finally:
            self(LIBC.setfsuid, os.getuid())

    def close(self):
        self._thread.shutdown()


@contextmanager
def knocking(namespace, host, port):
    """Call ``port`` from ``namespace`` all through the block, and fail if a call gets in."""
    done, outcomes = threading.Event(), []

    def knock():
        with namespace(socket.socket) as caller:
            caller.settimeout(0.2)
            outcomes.append(caller.connect_ex((host, port)))

    def keep_knocking():
        while not done.wait(0.01):
            knock()

    knock()
    with ThreadPoolExecutor(1) as thread:
        calls = thread.submit(keep_knocking)
        try:
            yield
        finally:
            done.set()
        calls.result()
    knock()
    assert all(outcomes), f"{outcomes.count(0)} of {len(outcomes)} calls got in"


def _unshare():
    if LIBC.unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return threading.get_native_id()

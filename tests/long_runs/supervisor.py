"""Runs a command, and leaves none of its processes behind: ``supervisor.py GRACE COMMAND...``.

On SIGTERM, or when the parent dies, the command gets SIGINT and GRACE seconds to clean up.
A process group is not enough, since tests start daemons in sessions of their own. As a subreaper,
this process inherits those too.
"""

import ctypes
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

import psutil

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
KILL_ROUNDS = 100
"""A process can fork between being listed and being killed."""


def prctl(option, value):
    if ctypes.CDLL(None, use_errno=True).prctl(option, ctypes.c_ulong(value), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl failed")


def kill_descendants():
    for _ in range(KILL_ROUNDS):
        if not (descendants := psutil.Process().children(recursive=True)):
            return
        for process in descendants:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(descendants, timeout=0.1)


def supervise(command, grace):
    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
    prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    # A shell's background job ignores SIGINT, and the command would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    child = subprocess.Popen(command, process_group=0)
    try:
        while not stops:
            pid, status = os.waitpid(-1, os.WNOHANG)  # also reaps orphans, as init would
            if pid == child.pid:
                return os.waitstatus_to_exitcode(status)
            if not pid:
                time.sleep(0.05)
        os.killpg(child.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            child.wait(grace)
        return 1
    finally:
        kill_descendants()


if __name__ == "__main__":
    sys.exit(supervise(sys.argv[2:], float(sys.argv[1])))

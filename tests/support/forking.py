"""A pytest plugin: in acceptance tests, ``Popen`` forks ``lictor`` from ``fork_server.py``.

That saves the imports, which are most of the cost of a start. The worker adopts the process, so
signals, exit codes and CPU accounting are those of any child. Whatever a fork cannot reproduce
is started with ``exec``, as is everything under the marker ``no_fork`` or ``LICTOR_NO_FORK=1``.
"""

import atexit
import ctypes
import inspect
import json
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.processes import ProcessFailed, lictor_command

SERVER = Path(__file__).with_name("fork_server.py")
EXECUTE_CHILD = subprocess.Popen._execute_child
PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
LIMITS = {number for name, number in vars(resource).items() if name.startswith("RLIMIT_")}
PR_SET_CHILD_SUBREAPER, PR_GET_CHILD_SUBREAPER = 36, 37

READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "SSL", "OPENSSL_", "MALLOC_", "AIOHTTP_")
"""Prefixes of the variables that the interpreter reads at its start, or a library at its import."""

ENVIRONMENT = dict(os.environ)
IS_ON = sys.platform == "linux" and os.environ.get("LICTOR_NO_FORK") != "1"
WORKER = os.getpid()
LOCK = threading.Lock()


def forks(item):
    markers = {marker.name for marker in item.iter_markers()}
    return IS_ON and "acceptance" in markers and "no_fork" not in markers


def pytest_runtest_setup(item):
    if forks(item):
        server()  # its imports must not count towards a deadline inside the test


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    with pytest.MonkeyPatch.context() as patch:
        if forks(item):
            patch.setattr(subprocess.Popen, "_execute_child", execute_child)
        return (yield)


def execute_child(process, *arguments):
    """Replaces the step of ``Popen`` that creates the process, after the pipes are open."""
    call = SimpleNamespace(**inspect.signature(EXECUTE_CHILD).bind(process, *arguments).arguments)
    env = os.environ if call.env is None else call.env
    call.env = {os.fsdecode(name): os.fsdecode(value) for name, value in env.items()}
    if not can_fork(call):
        EXECUTE_CHILD(process, *arguments)
        return
    streams = enumerate((call.p2cread, call.c2pwrite, call.errwrite))
    process.pid = fork(settings(call), [own if given == -1 else given for own, given in streams])
    process._child_created = True
    process._close_pipe_fds(*(getattr(call, name) for name in PIPES))


def can_fork(call):
    return (
        isinstance(call.args, list | tuple)
        and [os.fsdecode(word) for word in call.args[:1]] == lictor_command()
        and not (call.executable or call.shell or call.preexec_fn or call.pass_fds)
        and (call.close_fds, call.uid, call.gid, call.gids) == (True, None, None, None)
        and read_at_start(call.env) == read_at_start(ENVIRONMENT)
        and os.getpid() == WORKER
        and Path("/proc/thread-self/ns/net").samefile("/proc/self/ns/net")
    )


def read_at_start(env):
    found = {name: value for name, value in env.items() if name.startswith(READ_AT_START)}
    return found | {"PYTHONSAFEPATH": "1"}  # it makes no difference to a script


def settings(call):
    """The arguments of ``fork_server.apply``."""
    umask = Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0]
    return {
        "argv": [os.fsdecode(word) for word in call.args],
        "env": call.env,
        "cwd": str(Path(call.cwd or ".").resolve(strict=True)),
        "umask": call.umask if call.umask >= 0 else int(umask, 8),
        "limits": [(kind, resource.getrlimit(kind)) for kind in LIMITS],
        "ignored": {each for each in signal.Signals if signal.getsignal(each) is signal.SIG_IGN},
        "blocked": signal.pthread_sigmask(signal.SIG_BLOCK, []),
        "new_session": call.start_new_session,
        "group": call.process_group,
    }


def fork(request, streams):
    """Have the server fork a process, adopt it, and return its pid."""
    ours, theirs = socket.socketpair()
    with LOCK, adopting_orphans(), ours, ours.makefile("rb") as answer:
        with theirs:
            socket.send_fds(server(), [b"."], [theirs.fileno(), *streams])
        ours.sendall(json.dumps(request, default=list).encode() + b"\n")
        pid = answer.read()
    if not pid:
        raise ProcessFailed("a forked process failed to start: see its standard error")
    return int(pid)


@contextmanager
def adopting_orphans():
    """Be a subreaper, but only briefly: nothing here would reap the orphans of other processes."""
    prctl, before = ctypes.CDLL(None).prctl, ctypes.c_int()
    assert prctl(PR_GET_CHILD_SUBREAPER, ctypes.byref(before)) == 0
    assert prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(before.value))


@cache
def server():
    """The socket of this worker's fork server, which starts at the first call."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", SERVER], stdin=theirs, stdout=subprocess.DEVNULL, env=ENVIRONMENT
        )
    for step in (process.wait, process.kill, ours.close):  # they run in reverse order
        atexit.register(step)
    if not ours.recv(1):
        raise ProcessFailed("the fork server failed to start; LICTOR_NO_FORK=1 runs without it")
    return ours

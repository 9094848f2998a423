"""A program that imports Lictor once, and then forks a ``lictor`` process for each request.

``support/forking.py`` is its client. Its standard input is a socket, and it exits when that closes.
A request is one byte with four descriptors: a connection, and the child's standard streams.
The child reads its settings from the connection, and answers with its pid.
"""

import atexit
import gc
import json
import os
import resource
import signal
import socket
import sys
import tempfile
import threading
from importlib import import_module
from pkgutil import iter_modules

NOT_PRELOADED = {"__main__", "simulation", "testing"}


def import_tree(name):
    try:
        module = import_module(name)
    except ModuleNotFoundError:  # it needs gRPC or an extra; a child that uses it imports it again
        return
    for found in iter_modules(getattr(module, "__path__", []), f"{name}."):
        if found.name.rpartition(".")[2] not in NOT_PRELOADED:
            import_tree(found.name)


def preload():
    gc.disable()
    sys.modules["grpc"] = None  # it is not fork-safe, and agents configure it before the import
    import_module("lictor.process.structlog_import")
    import_tree("lictor")
    del sys.modules["grpc"]
    gc.freeze()
    gc.enable()
    assert len(os.listdir("/proc/self/task")) == 1, "an import started a thread"  # noqa: PTH208


def serve():
    """Fork for each request. Only a child returns, with the descriptors of its request."""
    with socket.socket(fileno=os.dup(0)) as requests:
        requests.sendall(b".")  # ready
        while descriptors := socket.recv_fds(requests, 1, 4)[1]:
            if not (intermediate := os.fork()):
                if not os.fork():
                    return descriptors
                os._exit(0)  # the client adopts the orphan
            os.waitpid(intermediate, 0)
            for descriptor in descriptors:  # the client waits for this
                os.close(descriptor)
    os._exit(0)


def replace_streams(descriptors):
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(descriptors[number], number)
        os.close(descriptors[number])
        old = getattr(sys, name)  # it has cached the kind of its file
        new = os.fdopen(number, old.mode, encoding=old.encoding, errors=old.errors, closefd=False)
        if name == "stderr" or old.write_through:
            new.reconfigure(line_buffering=True)
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def apply(*, argv, env, cwd, umask, limits, ignored, blocked, new_session, group):
    """Set what a child of the client would have after ``exec``."""
    sys.argv[:] = argv
    os.environ.clear()
    os.environ.update(env)
    tempfile.tempdir = None  # cached from TMPDIR
    os.chdir(cwd)
    os.umask(umask)
    for kind, limit in limits:
        resource.setrlimit(kind, limit)
    for number in set(signal.Signals) - {signal.SIGKILL, signal.SIGSTOP}:
        default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        is_ignored = number in {*ignored, signal.SIGPIPE, signal.SIGXFSZ}  # two by Python itself
        signal.signal(number, signal.SIG_IGN if is_ignored else default)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    if new_session:
        os.setsid()
    if group >= 0:
        os.setpgid(0, group)


def exit_quickly(code):
    """Exit as Python does, but without freeing the modules, which costs more than a command."""
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code or 0)


def main():
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # fixtures may run commands after Ctrl-C
    preload()
    descriptor, *streams = serve()
    with socket.socket(fileno=descriptor) as connection, connection.makefile("rb") as request:
        replace_streams(streams)
        apply(**json.loads(request.readline()))
        connection.sendall(b"%d" % os.getpid())
    if sys.argv[1:2] == ["run"]:  # see own_firewall.py
        capabilities = import_module("lictor.runtime.linux.capabilities")
        if capabilities.has_net_admin():
            capabilities.drop_net_admin()
    try:
        import_module("lictor.cli.main").main()
    except SystemExit as ended:
        exit_quickly(ended.code)


if __name__ == "__main__":
    main()

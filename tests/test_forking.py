"""A process from the fork server behaves like one that was started with ``exec``."""

import os
import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
import pytest
from support import cpu_times, forking
from support.namespaces import Namespace
from support.polling import wait_for
from support.process_cluster import ProcessCluster
from support.processes import MESH, lictor_command

pytestmark = [pytest.mark.acceptance, pytest.mark.skipif(not forking.IS_ON, reason="no forking")]


@contextmanager
def blocked_command(directory, *prefix, **options):
    """A command that has started, and is reading its file from a named pipe."""
    pipe = directory / "pipe"
    os.mkfifo(pipe)
    command = [*prefix, *lictor_command(), "kv", "import", "-http-addr=unix:///dev/null", "@pipe"]
    with subprocess.Popen(command, cwd=directory, **options) as process, pipe.open("w"):
        try:
            wait_for("its open file", lambda: Path(f"/proc/{process.pid}/fd/3").exists())
            yield process
        finally:
            process.kill()
    pipe.unlink()


def is_forked(process):
    return str(forking.SERVER) in psutil.Process(process.pid).cmdline()


def kernel_state(process):
    folder = Path(f"/proc/{process.pid}")
    fields = ("PPid", "Umask", "Threads", "SigBlk", "SigIgn", "SigCgt")
    return (
        [line for line in (folder / "status").read_text().splitlines() if line.startswith(fields)],
        {each.name: each.readlink() for each in (folder / "cwd", *(folder / "fd").iterdir())},
        (folder / "limits").read_text(),
        (os.getpgid(process.pid) == process.pid, os.getsid(process.pid) == process.pid),
    )


@pytest.mark.parametrize(
    "options", [{}, {"process_group": 0}, {"start_new_session": True, "umask": 0o27}]
)
def test_a_forked_process_inherits_what_an_executed_one_does(tmp_path, request, options):
    handler = signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    request.addfinalizer(lambda: signal.signal(signal.SIGUSR1, handler))
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    request.addfinalizer(lambda: signal.pthread_sigmask(signal.SIG_SETMASK, mask))
    states = {}
    for prefix in ([], ["env"]):
        with blocked_command(tmp_path, *prefix, **options) as process:
            states[is_forked(process)] = kernel_state(process)
    assert states[True] == states[False]


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -9)])
def test_signals_and_exit_codes_are_real(tmp_path, number, code):
    with blocked_command(tmp_path) as process:
        wait_for("its read", lambda: psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING)
        process.send_signal(number)
        assert process.wait(timeout=60) == code


def test_agents_share_no_random_state_and_their_cpu_time_counts(tmp_path):
    drawn = []
    for name in ("a", "b"):
        before = cpu_times.cpu_seconds()
        with ProcessCluster(tmp_path / name, 1, MESH) as cluster:
            agent = cluster.start().agent
            assert is_forked(agent.process)
            drawn += [
                agent.get("/v1/agent/self")["Config"]["NodeID"],
                agent.get("/v1/connect/ca/roots")["Roots"][0]["SigningKeyID"],  # from OpenSSL
                subprocess.check_output([*lictor_command(), "keygen"], timeout=60),
            ]
            used = agent.cpu_time()
        assert cpu_times.cpu_seconds() - before >= used
    assert len(set(drawn)) == len(drawn)


def test_a_variable_of_the_interpreter_needs_exec(tmp_path):
    with blocked_command(tmp_path, env=os.environ | {"PYTHONIOENCODING": "ascii"}) as process:
        assert not is_forked(process)


@pytest.mark.no_fork
def test_the_marker_turns_forking_off(tmp_path):
    with blocked_command(tmp_path) as process:
        assert not is_forked(process)


@pytest.mark.needs_iproute2
@pytest.mark.needs_root
def test_a_command_stays_in_the_network_namespace_of_its_thread(tmp_path):
    def check():
        with blocked_command(tmp_path) as process:
            assert Path(f"/proc/{process.pid}/ns/net").samefile(namespace.path)

    with closing(Namespace()) as namespace:
        namespace(check)


def test_the_server_exits_when_its_worker_is_killed():
    source = "import os, support.forking as f; f.server(); os.kill(os.getpid(), 9)"
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parent)}
    # The server inherits the standard error, so this returns only when it has exited.
    done = subprocess.run([sys.executable, "-c", source], env=env, capture_output=True, timeout=120)
    assert (done.returncode, done.stderr) == (-signal.SIGKILL, b"")

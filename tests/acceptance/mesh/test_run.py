"""``lictor run`` as a process: signals, terminals, containers, and an agent that restarts."""

import os
import resource
import signal
import socket
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support import processes
from support.envoy import get
from support.namespaces import Namespace
from support.polling import wait_for
from support.processes import MESH, free_port
from support.runs import JOB, TIMEOUT, Runs, is_alive, job, python, server

pytestmark = [pytest.mark.needs_linux, pytest.mark.timeout(300)]

QUICK = "-drain-delay=0s"
WITH_TERMINAL = (
    "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0);"
    " os.execv(sys.argv[1], sys.argv[1:])"
)
AS_PROCESS_1 = ["unshare", "--pid", "--mount-proc", "--kill-child"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    agent = processes.lictor(tmp_path_factory.mktemp("run"), arguments=[MESH])
    agent.start()
    yield agent
    agent.kill()


@pytest.fixture
def runs(node, tmp_path):
    with Runs(tmp_path, {"CONSUL_HTTP_ADDR": node.address}) as started:
        yield started
    print(started.logs())
    assert node.get("/v1/agent/services") == {}


def mesh():
    return ["-mesh", f"-sidecar-port={free_port()}", QUICK]


def healthy(node, name, kind="service"):
    return [row["Service"] for row in node.get(f"/v1/health/{kind}/{name}?passing")]


@pytest.mark.no_fork  # it reads the command line from /proc
def test_the_program_gets_signals_but_no_token_and_its_death_is_ours(runs, tmp_path):
    (tmp_path / "hush").write_text("hush")
    secrets = {"CONSUL_HTTP_TOKEN": "hush", "LICTOR_HTTP_TOKEN_FILE": str(tmp_path / "hush")}
    script = (
        "env; cat /proc/$PPID/cmdline; trap 'kill -PIPE $$' HUP USR1; sleep 600 & echo =up; wait"
    )
    run = runs.start("-name=job", "-token=hush", "--", "sh", "-c", script, variables=secrets)
    run.until("the program", lambda: run.output.endswith("=up\n"))
    run.process.send_signal(signal.SIGUSR1)
    assert run.wait() == -signal.SIGPIPE
    assert "hush" not in run.output
    run.until_gone()


def test_python_variables_reach_the_program_and_do_not_affect_lictor(runs, tmp_path):
    for library in ("click", "msgspec"):
        (tmp_path / f"{library}.py").write_text("raise ImportError('for the program only')")
    variables = {"PYTHONPATH": str(tmp_path), "PYTHONWARNINGS": "error"}
    program = ("-wait-for-upstreams=false", "--", "printenv", *variables)
    run = runs.start("-name=job", f"-upstream=db:{free_port()}", *program, variables=variables)
    assert (run.wait(), run.output.splitlines()) == (0, [*variables.values()]), run.log


def test_other_signals_reach_the_program(runs):
    numbers = [signal.SIGTTIN, signal.SIGTTOU, signal.SIGPWR, signal.SIGABRT, signal.SIGRTMIN + 3]
    source = """
import signal, sys
numbers = [int(each) for each in sys.argv[1:]]
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print("up", flush=True)
sys.exit(not all(signal.sigtimedwait([each], 60) for each in numbers))
"""
    run = runs.start("-name=job", *python(source, *map(int, numbers)))
    run.until("the program", lambda: run.output)
    for number in numbers:
        run.process.send_signal(number)
    assert run.wait() == 0


def test_a_daemon_that_has_overwritten_its_environment_is_ended(runs):
    """nginx and Redis overwrite theirs with a process title."""
    source = "import subprocess as s\n"
    source += "print(s.Popen(['sleep', '100'], env={}, start_new_session=True).pid)"
    sibling = ["sh", "-c", 'sleep 300 & echo $!; exec "$@"', "sh"]
    run = runs.start("-name=job", "-stop-timeout=1h", *python(source), prefix=sibling)
    assert run.wait() == 0
    unrelated, daemon = map(int, run.output.split())
    left = [each for each in (unrelated, daemon) if is_alive(each)]
    for each in left:
        os.kill(each, signal.SIGKILL)
    assert left == [unrelated]
    assert "foreground" in run.log
    run.until_gone()


def test_the_program_keeps_its_file_limit_when_the_proxy_raises_ours(runs):
    lowered = ["sh", "-c", 'ulimit -Sn 200; exec "$@"', "sh"]
    flags = "-name=job", f"-upstream=db:{free_port()}", "-wait-for-upstreams=false"
    run = runs.start(*flags, "--", "sh", "-c", "ulimit -Sn", prefix=lowered)
    assert (run.wait(), run.output) == (0, "200\n")


def test_the_check_keeps_the_file_limit_and_a_restart_bears_a_lowered_one(runs, node):
    node.request("PUT", "/v1/kv/limited/v", "1")
    flags = "-name=limited", "-mesh", "-port=auto", "-env-prefix=limited", "-env-restart", QUICK
    lowered = ["prlimit", "--nofile=500:1000"]
    program = "sh", "-c", "ulimit -Hn; exec sleep 600"
    run = runs.start(*flags, "-check-command=ulimit -Sn >> seen", "--", *program, prefix=lowered)
    run.until("the check", lambda: "status=passing" in run.log)
    assert (run.directory / "seen").read_text().startswith("500\n")
    resource.prlimit(run.process.pid, resource.RLIMIT_NOFILE, (300, 300))
    node.request("PUT", "/v1/kv/limited/v", "2")
    run.until("the restart", lambda: run.output == "1000\n300\n")


def test_a_failing_check_shows_its_cause_and_the_flags_own_the_tags(runs, node, tmp_path):
    (file := tmp_path / "sick.hcl").write_text('service { name = "sick" }')
    flags = f"-definition={file}", "-port=auto", "-check-command=echo no such user; exit 3"
    run = runs.start(*flags, *mesh(), "--", "sleep", "600")

    def outputs():
        return [check["Output"] for check in node.get("/v1/health/checks/sick")]

    run.until("the cause", lambda: any("no such user" in output for output in outputs()))
    for service_id in node.get("/v1/agent/services"):
        path = f"/v1/lictor/agent/service/{service_id}"
        refusal = node.request("PUT", path, '{"AddTags": ["a"]}')
        assert (refusal.status, f"process {run.process.pid}" in refusal.text) == (409, True)
        assert str(file) in refusal.text
    run.process.terminate()
    run.wait()


def test_it_runs_in_a_folder_that_its_user_cannot_enter(runs):
    as_user = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    locking = ["sh", "-c", 'mkdir locked && cd locked && chmod 0 . && exec "$@"', "sh", *as_user]
    run = runs.start("-name=job", "-mesh", "--", "sh", "-c", "test ! -e .", prefix=locking)
    code = run.wait()
    (run.directory / "locked").chmod(0o700)
    assert code == 0


def test_the_program_inherits_descriptors_but_not_ours_or_the_tokens(runs, tmp_path):
    (token := tmp_path / "token").write_text("hush")
    opening = ["sh", "-c", 'exec "$@" 7</dev/null 8<"$0"', str(token)]
    source = "import os; print(*(n for n in range(99) if os.path.lexists(f'/dev/fd/{n}')))"
    flags = ["-name=job", "-mesh", "-workers=2", "-token-file=/dev/fd/8"]
    run = runs.start(*flags, *python(source), prefix=opening)
    assert (run.wait(), run.output) == (0, "0 1 2 7\n")


@pytest.mark.parametrize(
    ("kind", "part"), [("service", "{}-sidecar-proxy"), ("check", "service:{}:ready")]
)
def test_a_lost_part_of_the_registration_comes_back(runs, node, kind, part):
    run = runs.start(f"-name={kind}", *mesh(), *server())
    (instance,) = run.until("its health", lambda: healthy(node, kind))
    lost = part.format(instance["ID"])
    node.put(f"/v1/agent/{kind}/deregister/{lost}")
    run.until("its return", lambda: lost in node.get(f"/v1/agent/{kind}s"))
    run.until("its sidecar", lambda: healthy(node, kind, "connect"))


def test_a_program_that_ignores_the_stop_signal_is_killed(runs):
    script = "trap '' QUIT; echo $CONSUL_HTTP_TOKEN; sleep 600"
    flags = ["-token=given", "-pass-token", "-stop-signal=QUIT", "-stop-timeout=200ms"]
    run = runs.start("-name=job", *flags, "--", "sh", "-c", script)
    run.until("the token", lambda: run.output == "given\n")
    run.process.terminate()
    assert run.wait() == -signal.SIGKILL


def test_the_server_of_a_script_gets_the_stop_signal_and_its_workers_do_not(runs):
    source = """
import signal, subprocess
worker = subprocess.Popen(["sleep", "600"])
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print("up", flush=True)
signal.sigwait([signal.SIGUSR1])
worker.kill()
print(worker.wait())
"""
    scripts = ["sh", "-c", '"$@"; :', "sh", "sh", "-c", 'trap : USR1; "$@"; :', "sh"]
    flags = ["-name=job", "-stop-signal=USR1", "-stop-timeout=1h"]
    run = runs.start(*flags, "--", *scripts, *python(source)[1:])
    run.until("the server", lambda: run.output)
    run.process.terminate()
    assert (run.wait(), run.output) == (-signal.SIGUSR1, "up\n-9\n")


@pytest.mark.needs_gunicorn
def test_under_systemd_the_program_has_the_socket_and_ready_follows_discovery(runs, node):
    manager = runs.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    manager.bind("")
    manager.settimeout(TIMEOUT)
    listener = runs.enter_context(socket.create_server(("127.0.0.1", port := free_port())))
    activating = ["sh", "-c", 'export LISTEN_PID=$$ LISTEN_FDS=1; exec "$@" 3<&0 </dev/null', "sh"]
    gunicorn = [sys.executable, "-m", "gunicorn", "--no-control-socket", "-b", "unix:x"]
    gunicorn.append("wsgiref.simple_server:demo_app")
    variables = {"NOTIFY_SOCKET": f"@{manager.getsockname()[1:].decode()}"}
    flags = ["-name=unit", "-port=auto", QUICK, "-check-command=test -e warm"]
    run = runs.start(
        *flags, "--", *gunicorn, prefix=activating, stdin=listener, variables=variables
    )
    relayed = manager.recv(4096)
    assert relayed.startswith(b"STATUS=")
    assert b"READY" not in relayed
    (run.directory / "warm").touch()
    assert manager.recv(4096) == b"READY=1"
    assert [each["Port"] for each in healthy(node, "unit")] == [port]
    assert get(port).status == 200
    run.process.terminate()
    assert (manager.recv(4096), run.wait()) == (b"STOPPING=1", 0)


@pytest.mark.parametrize("flag", ["-port=", "-upstream=db:"])
def test_a_taken_port_is_an_error(runs, flag):
    port = free_port()
    with socket.create_server(("127.0.0.1", port)):
        run = runs.start("-name=taken", f"{flag}{port}", "--", "echo", "started")
        assert (run.wait(), run.output) == (1, "")
    assert f"127.0.0.1:{port}" in run.log
    run.until_gone()


def test_a_program_that_cannot_start_leaves_nothing(runs, tmp_path):
    (script := tmp_path / "script").write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    run = runs.start("-name=broken", *mesh(), f"-port={free_port()}", "--", str(script))
    assert run.wait() == 127
    assert "#!" in run.log
    run.until_gone()


def test_mutual_upstreams_start_and_ctrl_c_reaches_only_the_program(runs, node):
    to_ping, to_pong = free_port(), free_port()
    anywhere = server(host="0.0.0.0")
    pong = runs.start("-name=pong", *mesh(), f"-upstream=ping:{to_ping}", *anywhere)
    keyboard, terminal = os.openpty()
    runs.callback(os.close, keyboard)
    runs.callback(os.close, terminal)
    source = "import time\ntry:\n print(input(), flush=True)\n"
    source += f" for _ in range(6000): time.sleep(0.1)\nexcept KeyboardInterrupt: pass\n{JOB}"
    flags = [*mesh(), f"-upstream=pong:{to_pong}", f"-port={free_port()}", "-check=none"]
    prefix = [sys.executable, "-I", "-S", "-c", WITH_TERMINAL]
    ping = runs.start("-name=ping", *flags, *python(source, to_pong), prefix=prefix, stdin=terminal)
    os.write(keyboard, b"typed\n")
    ping.until("its input", lambda: ping.output)
    ping.until("its upstream", lambda: responds(to_pong))
    os.write(keyboard, b"\x03")
    assert (ping.wait(), ping.output) == (0, "typed\n200\n")
    assert "worker ended" not in ping.log
    pong.until("its warning", lambda: "around the mesh" in pong.log)


def test_a_signal_from_a_process_works_in_a_terminal(runs, node):
    keyboard, terminal = os.openpty()
    runs.callback(os.close, keyboard)
    runs.callback(os.close, terminal)
    prefix = [sys.executable, "-I", "-S", "-c", WITH_TERMINAL]
    source = "import signal, time\n"
    source += "signal.signal(signal.SIGQUIT, lambda *_: print('quit', flush=True))\n"
    source += "print('started', flush=True)\nfor _ in range(6000): time.sleep(0.1)"
    run = runs.start("-name=job", *python(source), prefix=prefix, stdin=terminal)
    run.until("the start", lambda: "started\n" in run.output)
    run.process.send_signal(signal.SIGQUIT)
    run.until("the forwarded signal", lambda: "quit" in run.output)
    run.process.send_signal(signal.SIGINT)
    assert run.wait() == -signal.SIGTERM


def responds(port):
    try:
        return get(port).status == 200
    except OSError:
        return False


def test_it_waits_for_the_agent_follows_the_check_and_registers_again(runs, node):
    node.kill()
    flags = ["-check=/health", "-check-interval=200ms", "-tag=a", "-meta=b=c", *mesh()]
    run = runs.start("-name=web", *flags, *server())
    try:
        run.until("its wait", lambda: node.address in run.log)
    finally:
        node.restart()
    (first,) = run.until("its health", lambda: healthy(node, "web"))
    assert (first["Tags"], first["Meta"]) == (["a"], {"b": "c"})
    node.put(f"/v1/agent/service/deregister/{first['ID']}")
    run.until("its return", lambda: first["ID"] in node.get("/v1/agent/services"))
    run.until("its sidecar", lambda: healthy(node, "web", "connect"))
    (run.directory / "sick").touch()
    run.until("its failure", lambda: not healthy(node, "web", "connect"))


@pytest.mark.needs_iproute2
@pytest.mark.needs_root
def test_copies_in_containers_have_their_own_ids_and_addresses(tmp_path):
    arguments = [MESH, "-client=0.0.0.0"]
    agent = processes.lictor(tmp_path / "agent", arguments=arguments)
    with ExitStack() as stack:
        host = stack.enter_context(closing(Namespace()))
        stack.callback(agent.kill)
        host(agent.start)
        runs, copies = stack.enter_context(Runs(tmp_path, {})), []
        port, _, *program = server(port=8080)
        orphaning = ["sh", "-c", '(sleep 0.1 &); exec "$@"', "sh", *program]
        for net in ("10.9.1", "10.9.2"):
            container = stack.enter_context(closing(Namespace()))
            host.run(f"ip link add v{net} type veth peer name eth0 netns {container.task}")
            for side, link, last in ((host, f"v{net}", 1), (container, "eth0", 2)):
                side.run(f"ip address add {net}.{last}/24 dev {link}")
                side.run(f"ip link set {link} up")
            flags = ["-name=web", "-mesh", QUICK, port, f"-http-addr={net}.1:{agent.ports.http}"]
            copies.append(container(runs.start, *flags, "--", *orphaning, prefix=AS_PROCESS_1))
            stack.callback(copies[-1].process.kill)

        def addresses():
            return sorted(each["Address"] for each in host(healthy, agent, "web", "connect"))

        copies[0].until("both copies", lambda: addresses() == ["10.9.1.2", "10.9.2.2"])
        (init,) = children(copies[0].process.pid)
        wait_for("the orphan's reaping", lambda: "sleep" not in map(name_of, children(init)))
        os.kill(init, signal.SIGTERM)
        assert copies[0].wait() == 7
        wait_for("the other copy alone", lambda: addresses() == ["10.9.2.2"])
        caller = host(runs.start, "-name=job", f"-http-addr={agent.address}", *job("web", 9000))
        assert (caller.wait(), caller.output) == (0, "200\n")


def children(pid):
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def name_of(pid):
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:  # it has just been reaped
        return ""

"""``lictor run -close-port`` on one of two hosts, which are network namespaces."""

import http.client
import os
import select
import signal
import socket
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import processes
from support.envoy import HAS_ENVOY
from support.namespaces import Namespace, knocking
from support.polling import wait_for
from support.processes import MESH
from support.runs import Runs, job, python

pytestmark = [
    pytest.mark.needs_root,
    pytest.mark.needs_ipv6,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(400),
]

ADDRESSES = ("10.99.0.1", "fd99::1")
PORT, OTHER_USER, NET_ADMIN = 8080, 4242, 1 << 12
STUBBORN = r"""
import os, signal, socket
os.closerange(3, 1000)
signal.signal(signal.SIGTERM, lambda *_: print("ignored", flush=True))
signal.alarm(400)
print(os.getpid(), flush=True)
open("program", "w").write(open("/proc/self/status").read())
server = socket.create_server(("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True)
while True:
    with server.accept()[0] as link:
        if link.recv(4096):
            link.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
"""
"""A server on all addresses that closes its inherited descriptors, and ignores SIGTERM."""


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with ExitStack() as stack:
        here, there = (stack.enter_context(closing(Namespace())) for _ in range(2))
        here.run(f"ip link add veth type veth peer name veth netns {there.task}")
        for number, side in enumerate((here, there), start=1):
            side.run(f"ip address add 10.99.0.{number}/24 dev veth")
            side.run(f"ip address add fd99::{number}/64 dev veth nodad")
            side.run("ip link set veth up")
        flags = [MESH, *(["-grpc-port=8502"] if HAS_ENVOY else [])]
        agent = processes.lictor(tmp_path_factory.mktemp("closed"), arguments=flags)
        stack.callback(agent.kill)
        here(agent.start)
        yield SimpleNamespace(here=here, there=there, agent=agent)


@pytest.fixture
def start(hosts, tmp_path):
    with Runs(tmp_path, {"CONSUL_HTTP_ADDR": hosts.agent.address}) as runs:
        yield lambda *flags, **options: hosts.here(runs.start, *flags, **options)
    print(runs.logs())


def connects(host, port=PORT):
    try:
        socket.create_connection((host, port), 30).close()
    except ConnectionRefusedError:
        return False
    except ConnectionResetError:  # accepted by a sidecar that has no instance to call
        return True
    return True


def outsiders(hosts):
    """Whether another host, and another user of this one, can connect."""
    local = (*ADDRESSES, "127.0.0.1", "::1")
    return {
        *(hosts.there(connects, each) for each in ADDRESSES),
        *(hosts.here.as_user(OTHER_USER, connects, each) for each in local),
    }


def has_net_admin(status):
    fields = dict(line.split(":", 1) for line in status.splitlines())
    return any(int(fields[each], 16) & NET_ADMIN for each in ("CapInh", "CapPrm", "CapAmb"))


@pytest.mark.parametrize("plane", ["-mesh", pytest.param("-envoy", marks=pytest.mark.needs_envoy)])
def test_the_sidecar_is_the_only_way_in_until_the_program_has_ended(hosts, start, plane):
    flags = ["-name=web", f"-port={PORT}", plane, "-close-port", "-protocol=http"]
    check = "-check-command=test -e check || cat /proc/self/status > check; test -s program"
    web = start(*flags, check, "-stop-timeout=1m", *python(STUBBORN))
    pid = int(web.until("its start", lambda: web.output))
    try:
        caller = start("-name=caller", *job("web", 9000))
        assert (caller.wait(), caller.output) == (0, "200\n")
        assert hosts.here(hosts.agent.get, "/v1/config/service-defaults/web")["Protocol"] == "http"
        assert outsiders(hosts) == {False}
        assert "around the mesh" not in web.log
        for each in ("program", "check"):
            assert not has_net_admin((web.directory / each).read_text())

        assert start(*flags).wait() == 1, "a second run, beside the program"
        hosts.here.run("nft flush ruleset")
        assert outsiders(hosts) == {False}

        web.process.kill()
        wait_for("the watchdog's signal", lambda: "ignored" in web.output)
        assert hosts.here(connects, "::1")
        assert outsiders(hosts) == {False}
    finally:
        os.kill(pid, signal.SIGKILL)
    web.until_gone()
    wait_for("the end of the rules", lambda: not hosts.here.run("nft list tables"))


@pytest.fixture
def program(hosts):
    """A program that something else has started. The rules of its port end with it."""
    options = {"family": socket.AF_INET6, "dualstack_ipv6": True, "backlog": 4096}
    with hosts.here(socket.create_server, ("::", PORT), **options):
        yield
    for table in hosts.here.run("nft list tables").splitlines():
        if "lictor-closed" in table:
            hosts.here.run(f"nft delete {table}")


def kill_all(run):
    """As the kubelet ends a container. The keeper goes first, so that it cannot clean up.

    A dying process leaves ``pids()`` with its memory, but it closes its sockets only after that.
    """
    with ExitStack() as stack:
        ending = []
        for pid in sorted(run.pids(), key=lambda it: b"lasting_tables" not in command_of(it)):
            with suppress(ProcessLookupError):
                ending.append(os.pidfd_open(pid))
                stack.callback(os.close, ending[-1])
                os.kill(pid, signal.SIGKILL)
        for each in ending:
            assert select.select([each], [], [], 90)[0]
    run.until_gone()


def command_of(pid):
    """A worker is a fork, which differs only in its name."""
    try:
        return b"".join(Path(f"/proc/{pid}", it).read_bytes() for it in ("comm", "cmdline"))
    except OSError:
        return b""


ROOT = {"X-Consul-Token": "root"}
ACLS = '-hcl=acl { enabled = true  default_policy = "deny"  tokens { %s = "root" } }'
BESIDE = ("-name=db", f"-port={PORT}", "-close-port", "-drain-delay=0s")


@pytest.fixture(scope="module")
def cluster(hosts, tmp_path_factory):
    folder = tmp_path_factory.mktemp("secured")
    server = processes.lictor(folder / "s", name="s", arguments=[MESH, ACLS % "initial_management"])
    flags = [ACLS % "agent", f"-retry-join=127.0.0.1:{server.ports.serf_lan}"]
    client = processes.lictor(folder / "c", name="c", arguments=[*flags, f"-data-dir={folder}/c"])
    client.is_server = False
    try:
        yield SimpleNamespace(servers=server, agent=client)
    finally:
        client.kill()
        server.kill()


@pytest.fixture
def token(hosts, cluster):
    """A new token for ``db``, once the cluster is whole again."""

    def create():
        body = '{"ServiceIdentities": [{"ServiceName": "db"}]}'
        with suppress(OSError):
            answer = hosts.here(cluster.agent.request, "PUT", "/v1/acl/token", body, ROOT)
            return answer.status == 200 and answer.json()

    for each in (cluster.servers, cluster.agent):
        if each.process is None:
            hosts.here(each.launch)
    return wait_for("a token", create, seconds=120)


@pytest.mark.usefixtures("program")
@pytest.mark.parametrize("moment", ["before the start", "while it runs"])
@pytest.mark.parametrize("lost", ["token", "token file", "proxy", "run", "servers", "agent"])
def test_no_outsider_gets_in_whatever_is_lost(hosts, start, cluster, token, tmp_path, lost, moment):
    (file := tmp_path / "token").write_text(token["SecretID"])
    flags = [*BESIDE, f"-http-addr={cluster.agent.address}", f"-token-file={file}"]
    flags += ["-workers=2"] if (lost, moment) == ("proxy", "while it runs") else []

    def lose(run):
        if lost == "token":
            path = f"/v1/acl/token/{token['AccessorID']}"
            assert hosts.here(cluster.agent.request, "DELETE", path, None, ROOT).status == 200
        elif lost == "token file":
            file.unlink()
        elif lost == "proxy":
            flags[len(BESIDE) + 2 :] = ["-envoy", f"-envoy-binary={tmp_path}/missing"]
            if run:
                worker = next(
                    it for it in run.pids() if b"worker" in command_of(it).split(b"\n")[0]
                )
                os.kill(worker, signal.SIGKILL)
        elif lost != "run":
            getattr(cluster, lost).kill()

    if moment == "while it runs":
        first = start(*flags)
        first.until("its sidecar", lambda: "sidecar ready" in first.log)
        assert hosts.here(connects, "127.0.0.1"), "the sidecar's user"
    else:
        lose(None)
        first = start(*flags, *(["-rules-only"] if lost == "run" else []))
        first.until("the closed port", lambda: not hosts.there(connects, ADDRESSES[0]))
    with knocking(hosts.there, ADDRESSES[0], PORT):
        if moment == "while it runs":
            lose(first)
        assert outsiders(hosts) == {False}
        kill_all(first)
        assert outsiders(hosts) == {False}
        assert not hosts.here(connects, "127.0.0.1"), "a later user of the sidecar's ID"
        second = start(*flags)
        wait_for("a restart", lambda: "port closed" in second.log or second.process.poll())
        second.close()
        assert outsiders(hosts) == {False}


@pytest.mark.usefixtures("program")
def test_a_port_stays_closed_after_a_flush_until_its_service_opens_it(hosts, start):
    run = start(*BESIDE)
    run.until("its sidecar", lambda: "sidecar ready" in run.log)
    for count, damage in enumerate(["ruleset", f"table inet lictor-closed-{PORT}-db"], start=1):
        hosts.here.run(f"nft flush {damage}")
        wait_for("the repair", lambda n=count: run.log.count("repaired") == n, seconds=15)
    assert start(*BESIDE).wait() == 1, "a second run"
    assert start("-rules-only", "-name=db", f"-port={PORT}").wait() == 0, "while the first runs"
    run.close()
    assert start("-rules-only", "-name=other", f"-port={PORT}").wait() == 0
    assert outsiders(hosts) == {False}

    run = start("-name=db", f"-port={PORT}", "-drain-delay=0s")
    run.until("the open port", lambda: outsiders(hosts) == {True})
    assert not hosts.here.run("nft list tables")


def test_chosen_ports_leave_no_rule_even_after_a_kill(hosts, start):
    flags = ["-port=auto", "-close-port", "-drain-delay=0s", "--", "sh", "-c"]
    killed = start("-name=first", *flags, "echo $PORT; exec sleep 300")
    killed.until("its start", lambda: killed.output)
    kill_all(killed)
    assert f"lictor-closed-{int(killed.output)}" in hosts.here.run("nft list tables")
    assert start("-name=second", *flags, "true").wait() == 0
    wait_for("the end of the rules", lambda: not hosts.here.run("nft list tables"))


@pytest.mark.parametrize("plane", ["-mesh", pytest.param("-envoy", marks=pytest.mark.needs_envoy)])
def test_the_address_for_probes_serves_only_probes_and_metrics(hosts, start, plane):
    def ask(method, path):
        with closing(http.client.HTTPConnection(ADDRESSES[0], 9100, timeout=30)) as link:
            hosts.there(link.request, method, path)
            answer = link.getresponse()
            return answer.status, answer.read()

    run = start("-name=web", f"-port={PORT}", plane, "-admin-addr=0.0.0.0:9100", "-drain-delay=0s")
    run.until("its sidecar", lambda: "sidecar ready" in run.log)
    for path in ("/quitquitquit", "/config_dump", "/ready/../quitquitquit", "/stats", "/"):
        assert [ask(method, path)[0] for method in ("GET", "POST")] == [404, 404]
    run.until("readiness", lambda: ask("GET", "/ready")[0] == 200)
    assert b"# TYPE" in ask("GET", "/metrics")[1]


def test_another_user_cannot_call_as_the_service(hosts, start):
    granted = "+net_admin,+dac_override"  # the interpreter may be in root's home
    prefix = ["setpriv", "--reuid=4243", f"--inh-caps={granted}", f"--ambient-caps={granted}"]
    flags = ["-name=web", f"-port={PORT}", "-close-port", "-upstream=db:9000"]
    flags += ["-wait-for-upstreams=false", "-drain-delay=0s"]
    web = start(*flags, "--", "/bin/sh", "-c", "echo ran; exec /bin/sleep 300", prefix=prefix)
    web.until("its start", lambda: web.output)
    allowed = [hosts.here.as_user(it, connects, "127.0.0.1", 9000) for it in (4243, 0, OTHER_USER)]
    assert allowed == [True, True, False]


def test_without_the_flag_the_port_is_open_and_the_doctor_says_so(hosts, start):
    def findings():
        checks = hosts.here(hosts.agent.get, "/v1/lictor/doctor")["Checks"]
        return next(each["Findings"] for each in checks if each["Code"] == "instance-open")

    flags = ["-name=web", f"-port={PORT}", "-mesh", "-stop-signal=INT", "-drain-delay=0s"]
    web = start(*flags, *python(STUBBORN))
    assert [each["Subject"] for each in web.until("the finding", findings)] == ["web"]
    assert outsiders(hosts) == {True}
    assert has_net_admin((web.directory / "program").read_text()), "root's program is unchanged"


def test_without_the_privilege_nothing_starts(start):
    prefix = ["setpriv", "--bounding-set=-net_admin", "--inh-caps=-net_admin"]
    run = start("-name=web", f"-port={PORT}", "-close-port", "--", "echo", "ran", prefix=prefix)
    assert (run.wait(), run.output) == (1, "")
    assert "CAP_NET_ADMIN" in run.log


def test_a_units_capability_does_not_reach_a_program_without_the_flag(start):
    prefix = ["setpriv", "--inh-caps=+net_admin", "--ambient-caps=+net_admin"]
    prefix += ["--bounding-set=-setpcap", "env", "LICTOR_DROP_NET_ADMIN=1"]
    run = start("-name=job", "--", "cat", "/proc/self/status", prefix=prefix)
    assert run.wait() == 0
    assert not has_net_admin(run.output)

"""The port of a program under ``lictor run``, on one of two hosts, which are network namespaces."""

import http.client
import json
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
from support.node_proxy import NodeProxy
from support.own_firewall import WITHOUT_NET_ADMIN
from support.polling import wait_for
from support.processes import MESH, lictor_command
from support.runs import Runs, job, python

from lictor.connect.firewall.kernel import FirewallError, Nftables
from lictor.connect.firewall.rules import PortUse
from lictor.run.firewall import lasting_tables
from lictor.runtime.linux.pidfd import pidfd_open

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


def as_user(uid):
    granted = "+net_admin,+dac_override"  # the interpreter may be in root's home
    return ["setpriv", f"--reuid={uid}", f"--inh-caps={granted}", f"--ambient-caps={granted}"]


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
    hosts.here(lasting_tables.set_route, PORT, is_present=False)


def kill_all(run):
    """As the kubelet ends a container. The keeper goes first, so that it cannot clean up.

    A dying process leaves ``pids()`` with its memory, but it closes its sockets only after that.
    """
    with ExitStack() as stack:
        ending = []
        for pid in sorted(run.pids(), key=lambda it: b"lasting_tables" not in command_of(it)):
            with suppress(ProcessLookupError):
                ending.append(pidfd_open(pid))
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

    flags = ["-public", "-admin-addr=0.0.0.0:9100", "-drain-delay=0s"]
    run = start("-name=web", f"-port={PORT}", plane, *flags)
    run.until("its sidecar", lambda: "sidecar ready" in run.log)
    for path in ("/quitquitquit", "/config_dump", "/ready/../quitquitquit", "/stats", "/"):
        assert [ask(method, path)[0] for method in ("GET", "POST")] == [404, 404]
    run.until("readiness", lambda: ask("GET", "/ready")[0] == 200)
    assert b"# TYPE" in ask("GET", "/metrics")[1]


def test_another_user_cannot_call_as_the_service(hosts, start):
    prefix = as_user(4243)
    flags = ["-name=web", f"-port={PORT}", "-close-port", "-upstream=db:9000"]
    flags += ["-wait-for-upstreams=false", "-drain-delay=0s"]
    web = start(*flags, "--", "/bin/sh", "-c", "echo ran; exec /bin/sleep 300", prefix=prefix)
    web.until("its start", lambda: web.output)
    allowed = [hosts.here.as_user(it, connects, "127.0.0.1", 9000) for it in (4243, 0, OTHER_USER)]
    assert allowed == [True, True, False]


MIRROR = r"""
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
server = socket.create_server((sys.argv[1], 8080), family=family)
server.settimeout(400)
open("program", "w").write(open("/proc/self/status").read())
while True:
    link, (peer, *_) = server.accept()
    with link:
        if link.recv(4096):
            head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
            link.sendall(head % len(peer) + peer.encode())
"""
"""Answers with its caller's address."""
WEB = ("-name=web", f"-port={PORT}", "-drain-delay=0s")
ENVOY = pytest.param("-envoy", marks=pytest.mark.needs_envoy)


def is_healthy(hosts, name="web"):
    return hosts.here(hosts.agent.get, f"/v1/health/connect/{name}?passing")


def seen_as(hosts, start, name):
    """The address that ``MIRROR`` sees for the first call through the mesh after its start."""
    source = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"
    variables = {"no_proxy": "*"}
    flags = ["-name=caller", f"-upstream={name}:9000"]
    caller = start(*flags, *python(source, "http://127.0.0.1:9000/"), variables=variables)
    assert caller.wait() == 0, caller.log
    return caller.output.strip()


def leftovers(hosts):
    routes = hosts.here.run("ip route show table local").splitlines()
    return hosts.here.run("nft list tables").splitlines() + [x for x in routes if "192.0.0.8" in x]


def until_nothing_is_left(hosts):
    """The program's watchdog holds the owned table, and ends just after the run."""
    wait_for("no table and no route", lambda: not leftovers(hosts))


def open_findings(hosts, agent, headers=None):
    checks = hosts.here(agent.request, "GET", "/v1/lictor/doctor", None, headers).json()["Checks"]
    return next(each["Findings"] for each in checks if each["Code"] == "instance-open")


@pytest.mark.parametrize("plane", ["-mesh", ENVOY])
@pytest.mark.parametrize(
    ("host", "flags", "seen", "is_open"),
    [
        ("0.0.0.0", ["-protocol=http"], "192.0.0.8", False),
        ("0.0.0.0", ["-public"], ADDRESSES[0], True),
        ("127.0.0.1", [], "127.0.0.1", False),
    ],
)
def test_by_default_the_port_is_closed_and_no_caller_looks_local(
    hosts, start, plane, host, flags, seen, is_open
):
    name = f"mirror-{len(flags)}-{is_open}".lower()
    web = start(f"-name={name}", *WEB[1:], plane, *flags, *python(MIRROR, host))
    assert seen_as(hosts, start, name) == seen
    assert hosts.there(connects, ADDRESSES[0]) is is_open
    assert hosts.here.as_user(OTHER_USER, connects, "127.0.0.1") is is_open
    assert has_net_admin((web.directory / "program").read_text()), "root's program is unchanged"
    assert not open_findings(hosts, hosts.agent)
    assert "[warn" not in web.log.lower()
    web.close()
    until_nothing_is_left(hosts)


def test_a_program_that_takes_only_ipv6_sees_no_local_caller(hosts, start, tmp_path):
    sidecar = {"sidecar_service": {"proxy": {"local_service_address": "::1"}}}
    service = {"name": "six", "port": PORT, "connect": sidecar}
    (file := tmp_path / "six.json").write_text(json.dumps({"service": service}))
    start(f"-definition={file}", "-drain-delay=0s", *python(MIRROR, "::"))
    assert seen_as(hosts, start, "six") == ADDRESSES[1]


@pytest.mark.parametrize("plane", ["-mesh", ENVOY])
def test_a_caller_of_an_exposed_path_does_not_look_local(hosts, start, tmp_path, plane):
    def ask(port, path):
        with closing(http.client.HTTPConnection(ADDRESSES[0], port, timeout=30)) as link:
            hosts.there(link.request, "GET", path)
            return link.getresponse().read().decode()

    path = {"path": "/up", "local_path_port": PORT, "listener_port": 9101}
    config = {"envoy_prometheus_bind_addr": "0.0.0.0:9102"} if plane == "-envoy" else {}
    sidecar = {"sidecar_service": {"proxy": {"expose": {"paths": [path]}, "config": config}}}
    service = {"name": "web", "connect": sidecar}
    (file := tmp_path / "web.json").write_text(json.dumps({"service": service}))
    web = start(*WEB, plane, f"-definition={file}", *python(MIRROR, "0.0.0.0"))
    web.until("its health", lambda: is_healthy(hosts) and hosts.there(connects, ADDRESSES[0], 9101))
    assert ask(9101, "/up") == "192.0.0.8"
    assert not config or "# TYPE" in ask(9102, "/metrics"), "Envoy reaches its own admin socket"
    web.close()
    assert "Cannot" not in web.log


def test_under_the_node_proxy_the_port_is_closed_to_other_hosts_and_users(hosts, start, tmp_path):
    proxy = NodeProxy(hosts.agent, [], tmp_path)
    try:
        hosts.here(proxy.start)
        web = start("-name=shared", *WEB[1:], "-node-proxy", *python(MIRROR, "0.0.0.0"))
        assert seen_as(hosts, start, "shared") == "192.0.0.8"
        assert outsiders(hosts) == {False}
        web.close()
    finally:
        proxy.stop()


def test_a_run_fails_if_its_closed_ports_would_refuse_its_proxy_or_another_instance(
    hosts, start, tmp_path
):
    def start_as(uid, port):
        flags = ["-name=api", f"-port={port}", "-node-proxy", "-upstream=db:9000"]
        flags += ["-wait-for-upstreams=false", "-drain-delay=0s"]
        program = ["--", "/bin/sh", "-c", "echo ran; exec /bin/sleep 300"]
        return start(*flags, *program, prefix=as_user(uid))

    proxy = NodeProxy(hosts.agent, [], tmp_path, command=[*as_user(4243), *lictor_command()])
    try:
        hosts.here(proxy.start)
        refused = start_as(4244, PORT)
        assert (refused.wait(), refused.output, "4243" in refused.log) == (1, "", True)
        first = start_as(4243, PORT)
        first.until("its start", lambda: first.output)
        assert not hosts.here.as_user(OTHER_USER, connects, "127.0.0.1", 9000)
        refused = start_as(4244, PORT + 1)
        assert (refused.wait(), refused.output, "9000" in refused.log) == (1, "", True)
        second = start_as(4243, PORT + 1)
        second.until("its start", lambda: second.output)
        second.close()
        proxy.stop()
        proxy.command = [*as_user(4244), *lictor_command()]
        hosts.here(proxy.launch)
        assert (first.wait(), "4244" in first.log) == (1, True)
    finally:
        proxy.stop()


def test_a_killed_run_leaves_nothing_for_a_program_on_loopback(hosts, start):
    run = start(*WEB, "-mesh")
    run.until("the early rules", lambda: "port closed" in run.log)
    with hosts.here(socket.create_server, ("127.0.0.1", PORT)):
        run.until("the owned table alone", lambda: len(leftovers(hosts)) == 1)
        kill_all(run)
        until_nothing_is_left(hosts)


@pytest.mark.usefixtures("program")
def test_two_runs_of_one_user_share_a_port_which_stays_closed_until_it_is_public(hosts, start):
    runs = [start(*WEB, "-mesh") for _ in range(2)]
    for each in runs:
        each.until("its health", lambda run=each: "passing" in run.log)
    for each in runs:
        each.close()
        assert outsiders(hosts) == {False}
    assert start(*WEB, "-mesh", "-public", "-rules-only").wait() == 0
    assert (outsiders(hosts), leftovers(hosts)) == ({True}, [])


def test_a_definitions_checks_pass_although_the_agent_is_another_user(hosts, start, tmp_path):
    script = ["sh", "-c", "test ! -e sick || exit 2"]
    targets = {"http": f"http://{ADDRESSES[0]}:{PORT}/", "tcp": f"127.0.0.1:{PORT}", "args": script}
    checks = [{"name": kind, kind: target, "interval": "1s"} for kind, target in targets.items()]
    (file := tmp_path / "web.json").write_text(
        json.dumps({"service": {"name": "web", "checks": checks}})
    )
    granted = "+net_admin,+dac_override"  # the interpreter may be in root's home
    prefix = ["setpriv", "--reuid=4243", f"--inh-caps={granted}", f"--ambient-caps={granted}"]
    program = ["--", "/bin/sh", "-c", 'exec "$@"', "sh", *python(MIRROR, "0.0.0.0")[1:]]
    web = start(*WEB, "-mesh", f"-definition={file}", *program, prefix=prefix)
    (instance,) = web.until("its health", lambda: is_healthy(hosts))
    assert instance["Service"]["Proxy"]["DestinationServiceName"] == "web"
    assert not hosts.here(connects, "127.0.0.1"), "the agent's user"
    assert not has_net_admin((web.directory / "program").read_text())
    (web.directory / "sick").touch()
    web.until("the script's failure", lambda: not is_healthy(hosts))


def test_without_the_capability_or_acls_it_warns_and_the_doctor_reports(hosts, start):
    web = start(*WEB, "-mesh", *python(MIRROR, "0.0.0.0"), prefix=WITHOUT_NET_ADMIN)
    found = web.until("the finding", lambda: open_findings(hosts, hosts.agent))
    assert [each["Subject"] for each in found] == ["web"]
    assert "-public" in web.log
    assert hosts.there(connects, ADDRESSES[0])


@pytest.mark.parametrize(
    ("host", "flags", "variables", "outcome"),
    [
        ("0.0.0.0", [], {}, 1),
        ("0.0.0.0", ["-check=none"], {"LICTOR_EXIT_CODES": "detailed"}, 78),
        ("0.0.0.0", [], {"LICTOR_RUN_UNIT": "db", "LICTOR_UNIT_CLOSES_PORTS": "1"}, 1),
        ("0.0.0.0", [], {"LICTOR_RUN_UNIT": "db", "LICTOR_DROP_NET_ADMIN": "1"}, "old unit"),
        ("0.0.0.0", ["-public"], {}, "runs"),
        ("127.0.0.1", [], {}, "runs"),
    ],
)
def test_with_acls_a_program_that_stays_open_is_stopped(
    hosts, start, cluster, token, host, flags, variables, outcome
):
    flags = [*flags, "-name=db", *WEB[1:], "-mesh", f"-http-addr={cluster.agent.address}"]
    variables = variables | {"CONSUL_HTTP_TOKEN": token["SecretID"]}
    run = start(*flags, *python(MIRROR, host), variables=variables, prefix=WITHOUT_NET_ADMIN)
    if isinstance(outcome, int):
        assert run.wait() == outcome
        assert all(cure in run.log for cure in ("loopback", "-public", "CAP_NET_ADMIN"))
        assert not hosts.there(connects, ADDRESSES[0])
        return
    run.until("its health", lambda: "passing" in run.log)
    assert ("lictor install" in run.log) is (outcome == "old unit")
    if outcome == "old unit":
        found = run.until("the finding", lambda: open_findings(hosts, cluster.agent, ROOT))
        assert "lictor install" in json.dumps(found)


@pytest.mark.usefixtures("program")
@pytest.mark.parametrize(("missing", "closes"), [("fib ", True), ("flags owner", False)])
def test_an_older_kernel_gets_all_rules_or_none(hosts, monkeypatch, missing, closes):
    run = Nftables.run
    monkeypatch.setattr(Nftables, "run", lambda it, text: run(it, text.replace(missing, "? ")))
    use = PortUse(port=PORT, is_closed=True, has_program=False, service="db")
    with suppress(FirewallError):
        hosts.here(lasting_tables.settle, use)
    assert outsiders(hosts) == {not closes}
    assert bool(leftovers(hosts)) is closes


def test_without_the_privilege_nothing_starts(start):
    flags = ["-name=web", f"-port={PORT}", "-close-port"]
    run = start(*flags, "--", "echo", "ran", prefix=WITHOUT_NET_ADMIN)
    assert (run.wait(), run.output) == (1, "")
    assert "CAP_NET_ADMIN" in run.log


def test_a_units_capability_does_not_reach_a_program_without_the_flag(start):
    prefix = ["setpriv", "--inh-caps=+net_admin", "--ambient-caps=+net_admin"]
    prefix += ["--bounding-set=-setpcap", "env", "LICTOR_DROP_NET_ADMIN=1"]
    run = start("-name=job", "--", "cat", "/proc/self/status", prefix=prefix)
    assert run.wait() == 0
    assert not has_net_admin(run.output)

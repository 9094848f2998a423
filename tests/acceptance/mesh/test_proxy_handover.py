"""``-replace``: a sidecar or node proxy takes the listeners of the running one."""

import configparser
import json
import os
import shlex
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

import pytest
from support import processes, stalled_proxy
from support.agent_pair import has_root, running
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import MESH, REPOSITORY, free_port
from support.sidecars import (
    EACH_WORKER,
    TIMEOUT,
    Sidecar,
    application,
    dial,
    ends,
    forget_intention,
    intend,
    register,
    wait_for_echo,
)
from support.soak import SOAK, sample

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_linux]


@pytest.fixture(scope="module")
def shared_agent(tmp_path_factory):
    yield from running(processes.lictor, tmp_path_factory.mktemp("agent"), MESH, ready=has_root)


@pytest.fixture
def agent(shared_agent):
    yield shared_agent
    for name, service in shared_agent.get("/v1/agent/services").items():
        if not service.get("Kind"):
            shared_agent.put(f"/v1/agent/service/deregister/{name}")


@pytest.fixture(scope="module")
def app():
    with application() as served:
        yield served.port


@pytest.fixture
def launch(tmp_path_factory):
    """Starts proxies with one admin address, and each with its own log."""
    admin, started = free_port(), []

    def start(kind, agent, *flags, **options):
        proxy = kind(agent, flags, tmp_path_factory.mktemp("proxy"), admin=admin, **options)
        started.append(proxy.launch())
        stack.callback(proxy.stop)
        return proxy

    with ExitStack() as stack:
        yield start
    for each in started:
        assert "Traceback" not in each.log_path.read_text(), each.log()


def until_logged(proxy, text):
    proxy.until(lambda: text in proxy.log_path.read_text(), text)
    return proxy


def echoes(connected):
    connected.sendall(b"x")
    return connected.recv(1) == b"x"


def call(port):
    with dial(port) as connected:
        return echoes(connected)


@contextmanager
def always(*conditions):
    """Check each condition over and over, in a thread of its own."""
    done = threading.Event()

    def repeat(condition):
        while not done.wait(0.005 if SOAK else 0.05):
            assert condition()
        assert condition()

    with ThreadPoolExecutor(len(conditions)) as pool:
        results = [pool.submit(repeat, each) for each in conditions]
        try:
            yield
        finally:
            done.set()
    for each in results:
        each.result()


@pytest.mark.parametrize(("kind", "flags"), [(Sidecar, ["-sidecar-for=web"]), (NodeProxy, [])])
def test_replacements_fail_no_call_and_a_deny_reaches_an_old_connection(
    agent, app, launch, kind, flags
):
    port = free_port()
    register(agent, "web", app, upstreams={"web": port})
    first = launch(kind, agent, *flags, "-workers=2", "-drain-timeout=100ms")
    first.start()
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    with dial(port) as pooled:
        assert echoes(pooled)
        with always(lambda: call(port), lambda: first.status()["Ready"], lambda: echoes(pooled)):
            second = until_logged(launch(kind, agent, *flags, "-replace"), "took over")
            third = launch(kind, agent, *flags, "-replace", "-workers=3")
            assert second.process.wait(TIMEOUT) == 0
            assert all(call(port) for _ in range(16))
        intend(agent, "web", "web", "deny")
        try:
            assert ends(pooled)
        finally:
            forget_intention(agent, "web", "web")
    assert first.process.wait(TIMEOUT) == 0
    assert "cannot serve" not in third.log_path.read_text()
    for worker in third.workers()[1:]:
        os.kill(worker, signal.SIGKILL)
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    third.start()
    assert third.stop() == 0
    with pytest.raises(ConnectionRefusedError):
        dial(port)


def counted(agent, service):
    rows = agent.get(f"/v1/lictor/traffic/subsets?service={service}")["Rows"]
    return sum(row["Total"]["Requests"] - row["Total"]["Failures"] for row in rows)


def test_a_replaced_proxy_reports_its_last_counts(agent, app, launch):
    port, calls = free_port(), 1
    register(agent, "till", app, upstreams={"till": port})
    first = launch(Sidecar, agent, "-sidecar-for=till")
    first.start()
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    first.until(lambda: counted(agent, "till"), "a report")
    for _ in range(20):
        calls += call(port)
    second = launch(Sidecar, agent, "-sidecar-for=till", "-replace")
    assert first.process.wait(TIMEOUT) == 0
    second.until(lambda: counted(agent, "till") >= calls, "the counts of both processes")


@pytest.mark.parametrize(
    ("kind", "stall"), sample(product([Sidecar, NodeProxy], ["parent", "worker", "backlog"]), 2)
)
def test_a_stall_during_a_replacement_loses_no_count(agent, app, launch, kind, stall):
    port, name = free_port(), f"{kind.subcommand}-{stall}"
    flags = [f"-sidecar-for={name}"] if kind is Sidecar else []
    register(agent, name, app, upstreams={name: port})
    command = [sys.executable, stalled_proxy.__file__, stall, "lictor.cli.main"]
    first = launch(kind, agent, *flags, "-workers=2", command=command)
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    first.start()
    assert all(call(port) for _ in range(20))
    launch(kind, agent, *flags, "-replace")
    assert first.process.wait(TIMEOUT) == 0
    assert counted(agent, name) >= 20 + EACH_WORKER


def test_an_instance_replaces_another_at_one_upstream_port(agent, app, launch):
    port = free_port()
    register(agent, "db", app)
    register(agent, "shop", app, instance="shop-1", upstreams={"db": port})
    proxy = launch(NodeProxy, agent, "-drain-timeout=100ms")
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    with dial(port) as pooled:
        with always(lambda: call(port), lambda: echoes(pooled)):
            register(agent, "shop", app, instance="shop-2", upstreams={"db": port})
            proxy.until_ready("shop-2")
            for old, new in (("shop-1", "shop-3"), ("shop-2", "shop-4")):
                register(agent, "shop", app, instance=new, upstreams={"db": port})
                agent.put(f"/v1/agent/service/deregister/{old}")
                proxy.until(lambda gone=old: not proxy.status_of(gone), "its removal")
        for each in ("shop-3", "shop-4"):
            agent.put(f"/v1/agent/service/deregister/{each}")
        assert ends(pooled)


def listening_socket(port):
    """The inode of the socket that listens at ``port`` of 127.0.0.1."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    (inode,) = {row[9] for row in rows if (row[1], row[3]) == (f"0100007F:{port:04X}", "0A")}
    return inode


def test_every_kind_of_listener_stays_the_same_socket_with_its_owner(agent, app, launch, tmp_path):
    public, upstream, exposed, outbound = ports = [free_port() for _ in range(4)]
    path = tmp_path / "s"
    definition = {
        "Mode": "transparent",
        "TransparentProxy": {"OutboundListenerPort": outbound},
        "Config": {"bind_address": "127.0.0.1"},
        "Expose": {"Paths": [{"Path": "/", "LocalPathPort": app, "ListenerPort": exposed}]},
        "Upstreams": [
            {"DestinationName": "db", "LocalBindPort": upstream},
            {"DestinationName": "cache", "LocalBindSocketPath": str(path)},
            # a watch that fails in both processes must not prevent the takeover
            {
                "DestinationType": "prepared_query",
                "DestinationName": "q",
                "LocalBindPort": free_port(),
            },
        ],
    }
    connect = {"SidecarService": {"Port": public, "Proxy": definition}}
    agent.put("/v1/agent/service/register", {"Name": "shop", "Port": app, "Connect": connect})
    register(agent, "db", app)
    register(agent, "cache", app)
    register(agent, "blog", app, upstreams={"blog-db": upstream})
    first = launch(NodeProxy, agent)
    first.until_ready("shop", "db", "cache")
    first.until(lambda: "shop-sidecar-proxy" in str(first.status_of("blog")), "the refusal")
    wait_for_echo(upstream, "traffic", seconds=TIMEOUT)
    before = [listening_socket(each) for each in (*ports, first.admin)]
    with always(lambda: call(upstream)):
        second = launch(NodeProxy, agent, "-replace")
        assert first.process.wait(TIMEOUT) == 0
    assert [listening_socket(each) for each in (*ports, first.admin)] == before
    assert not second.status_of("blog")["Ready"]
    with socket.socket(socket.AF_UNIX) as connected:
        connected.settimeout(TIMEOUT)
        connected.connect(str(path))
        assert echoes(connected)
    assert second.stop() == 0
    assert not path.exists()


class Operator:
    """An agent's API with the management token."""

    def __init__(self, agent):
        self.request = lambda *request: agent.request(*request, {"X-Consul-Token": "root"})

    def put(self, path, body=None):
        response = self.request("PUT", path, json.dumps(body))
        assert response.status == 200, response.text


@pytest.fixture
def secured(tmp_path):
    tokens = 'tokens { initial_management = "root" }'
    acl = f'-hcl=acl {{ enabled = true default_policy = "allow" {tokens} }}'
    agent = processes.lictor(tmp_path / "agent", arguments=[MESH, acl])
    agent.launch()
    try:
        wait_for("its start", lambda: "Log data" in agent.log(), seconds=TIMEOUT)
        wait_for(
            "ACLs", lambda: Operator(agent).request("GET", "/v1/acl/tokens", None).status == 200
        )
        yield agent
    finally:
        agent.kill()


def test_a_service_with_a_bad_token_stays_with_the_old_process(secured, app, launch, tmp_path):
    port, token = free_port(), tmp_path / "web.token"
    register(Operator(secured), "db", app)
    register(Operator(secured), "web", app, upstreams={"db": port})
    first = launch(NodeProxy, secured, token="root")
    wait_for_echo(port, "traffic", seconds=TIMEOUT)
    token.write_text("unknown")
    flags = ("-replace", f"-token-dir={tmp_path}")
    with always(lambda: call(port)):
        second = until_logged(launch(NodeProxy, secured, *flags, token="root"), "took over")
        third = launch(NodeProxy, secured, *flags, token="root")
        assert second.process.wait(TIMEOUT) == 0
        assert third.status_of("db")["Ready"]
        assert first.process.poll() is None
        token.write_text("root")
        assert first.process.wait(TIMEOUT) == 0


def is_running(pid):
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False


@pytest.mark.timeout(3600 if SOAK else 300)
def test_a_reload_names_the_new_main_process_and_keeps_the_registration(
    agent, app, launch, tmp_path, monkeypatch
):
    port = free_port()
    flags = (
        "-service=web", f"-service-addr=127.0.0.1:{app}", f"-listen=127.0.0.1:{free_port()}",
        f"-upstream=web:{port}", "-register", "-drain-timeout=1s",
    )  # fmt: skip

    def reload():
        return launch(Sidecar, agent, *flags, "-replace", "-detach").process.wait(TIMEOUT)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "n"))
        systemd.settimeout(TIMEOUT)
        monkeypatch.setenv("NOTIFY_SOCKET", systemd.getsockname())
        assert reload() == 1, "there is nothing to replace"
        main = launch(Sidecar, agent, *flags).process.pid
        try:
            assert systemd.recv(100) == b"READY=1"
            wait_for_echo(port, "traffic", seconds=TIMEOUT)
            with always(lambda: call(port), lambda: agent.get("/v1/agent/services")):
                for _ in range(1000 if SOAK else 1):
                    assert reload() == 0
                    old, main = main, int(systemd.recv(100).removeprefix(b"MAINPID="))
                    wait_for("its exit", lambda pid=old: not is_running(pid), seconds=TIMEOUT)
            assert len(list(Path(f"/proc/{main}/fd").iterdir())) < 64
            with dial(port) as pooled:
                assert echoes(pooled)
                assert reload() == 0
                old, main = main, int(systemd.recv(100).removeprefix(b"MAINPID="))
                os.kill(main, signal.SIGTERM)
                assert echoes(pooled)
                wait_for("its exit", lambda: not is_running(main), seconds=TIMEOUT)
                assert not is_running(old), "systemd would kill it now"
        finally:
            if is_running(main):
                os.kill(main, signal.SIGTERM)
            wait_for("its exit", lambda: not is_running(main), seconds=TIMEOUT)
    assert agent.get("/v1/agent/services") == {}


@pytest.mark.parametrize("name", ["lictor-node-proxy.service", "lictor-sidecar@.service"])
def test_a_unit_reloads_by_replacing_its_proxy(name):
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(REPOSITORY / "deploy" / name)
    start, reload = (set(shlex.split(unit["Service"][it])) for it in ("ExecStart", "ExecReload"))
    assert reload == start - {"-start-timeout=1m"} | {"-replace", "-detach"}
    assert unit["Service"]["NotifyAccess"] == "exec"

"""The node proxy as a process. The conformance table has what it shares with a sidecar."""

import configparser
import json
import os
import shlex
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.node_proxy import NodeProxy
from support.polling import wait_for, wait_for_more
from support.processes import MESH, REPOSITORY, free_port, lictor_command
from support.sidecars import (
    Sidecar,
    application,
    dial,
    ends,
    forget_intention,
    intend,
    outcome,
    register,
    wait_for_echo,
)
from support.soak import LOAD_PAUSE

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_linux]


@pytest.fixture(scope="module")
def shared_agent(tmp_path_factory):
    yield from running(processes.lictor, tmp_path_factory.mktemp("agent"), MESH, ready=has_root)


@pytest.fixture
def agent(shared_agent):
    yield shared_agent
    for name, service in shared_agent.get("/v1/agent/services").items():
        if not service.get("Kind"):
            deregister(shared_agent, name)


@pytest.fixture(scope="module")
def app():
    with application() as served:
        yield served.port


@contextmanager
def node_proxy(agent, directory, *flags, **options):
    proxy = NodeProxy(agent, flags, directory, **options).launch()
    try:
        yield proxy
    finally:
        assert proxy.stop() == 0
    assert "Traceback" not in proxy.log_path.read_text()


def deregister(agent, name):
    agent.put(f"/v1/agent/service/deregister/{name}")


def caller(agent, name, callee):
    """Register ``name``; return the port of its upstream ``callee``."""
    port = free_port()
    register(agent, name, free_port(), upstreams={callee: port})
    return port


def echoes(connected):
    connected.sendall(b"x")
    return connected.recv(1) == b"x"


@contextmanager
def load(port):
    """Exchanges on new connections and on an old one during the block; none may fail."""
    results, done = [], threading.Event()

    def run():
        with dial(port) as old:
            while not done.wait(LOAD_PAUSE):
                results.append(outcome(port) == b"ping" and echoes(old))

    with ThreadPoolExecutor(2) as pool:
        clients = [pool.submit(run) for _ in range(2)]
        try:
            yield results
            wait_for_more("exchanges", results, 10)
        finally:
            done.set()
    for client in clients:
        client.result()
    assert all(results)


def cli(agent, *words):
    command = [*lictor_command(), *words[:2], f"-http-addr={agent.address}", *words[2:]]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize("workers", [1, 2])
def test_adding_and_removing_a_service_costs_the_others_no_request(agent, app, tmp_path, workers):
    register(agent, "db", app)
    port = caller(agent, "web", "db")
    with node_proxy(agent, tmp_path, f"-workers={workers}") as proxy:
        wait_for_echo(port, "traffic")
        pids = proxy.workers()
        with load(port):
            added = caller(agent, "new", "db")
            wait_for_echo(added, "the new service")
            with dial(added) as draining:
                assert echoes(draining)
                deregister(agent, "new")
                wait_for("its port to close", lambda: outcome(added) is None)
                assert echoes(draining)
            wait_for("its end", lambda: "service removed" in proxy.log())
        assert proxy.workers() == pids
        assert len(pids) == workers
        assert list(proxy.status()["Proxies"]) == ["db-sidecar-proxy", "web-sidecar-proxy"]


def test_each_service_has_its_own_identity_ports_and_figures(agent, app, tmp_path):
    register(agent, "db", app)
    web, cron = caller(agent, "web", "db"), caller(agent, "cron", "db")
    register(agent, "other", app)
    logs = tmp_path / "logs"
    logs.mkdir()
    flags = [f"-access-log={logs}", '-filter=Proxy.DestinationServiceName != "other"']
    with ExitStack() as stack:
        taken = stack.enter_context(socket.create_server(("127.0.0.1", free_port())))
        register(agent, "late", app, public=taken.getsockname()[1])
        intend(agent, "cron", "db", "deny")
        stack.callback(forget_intention, agent, "cron", "db")
        proxy = stack.enter_context(node_proxy(agent, tmp_path, *flags))
        proxy.until_ready("db", "web", "cron")
        wait_for_echo(web, "traffic")
        wait_for("an endpoint", lambda: proxy.counted("lictor_proxy_endpoints", 'service="cron"'))
        for _ in range(5):  # each right after a session that could be resumed
            assert (outcome(web), outcome(cron)) == (b"ping", None)
        assert proxy.counted("lictor_proxy_denials_total", 'service="db"', 'source="cron"') == 5
        assert not proxy.counted("lictor_proxy_denials_total", 'service="web"')
        lines = (logs / "web-sidecar-proxy.log").read_text().splitlines()
        assert {json.loads(line)["source"] for line in lines} == {"web"}
        assert not proxy.status_of("other")

        assert not proxy.status()["Ready"]
        shown = wait_for(
            "the report",
            lambda: (
                (done := cli(agent, "connect", "proxy-status", "late")).returncode == 2 and done
            ),
        )
        assert "node proxy" in shown.stdout
        assert "listener public" in shown.stdout
        failures = [line for line in proxy.log_path.read_text().splitlines() if "ERROR" in line]
        assert ["local_service=late" in line for line in failures] == [True]
        taken.close()
        proxy.start()


@pytest.mark.parametrize("flag", ["-filter=Nothing ==", "-token-dir=/none", "-agent-connections=1"])
def test_an_invalid_flag_ends_it_at_once(agent, flag):
    done = cli(agent, "connect", "node-proxy", flag)
    assert (done.returncode, "Traceback" in done.stderr) == (1, False)


def test_the_unit_runs_the_node_proxy():
    unit = configparser.ConfigParser(interpolation=None)
    unit.read(REPOSITORY / "deploy/lictor-node-proxy.service")
    assert shlex.split(unit["Service"]["ExecStart"])[1:] == ["connect", "node-proxy", "$OPTIONS"]


def test_a_dead_worker_is_replaced_and_sigterm_drains(agent, app, tmp_path):
    register(agent, "db", app)
    port = caller(agent, "web", "db")
    with node_proxy(agent, tmp_path) as proxy:
        wait_for_echo(port, "traffic")
        os.kill(proxy.workers()[0], signal.SIGKILL)
        wait_for("a restart", lambda: proxy.status_of("db")["Restarts"])
        wait_for_echo(port, "a new worker")
        with dial(port) as connected:
            assert echoes(connected)
            proxy.process.send_signal(signal.SIGTERM)
            wait_for("the port to close", lambda: outcome(port) is None)
            assert echoes(connected)
        assert proxy.process.wait(timeout=30) == 0


@pytest.mark.parametrize("cause", ["SIGTERM", "deregistration"])
def test_a_draining_service_reaches_its_upstream_on_the_same_host(agent, app, tmp_path, cause):
    to_stock = free_port()
    register(agent, "stock", app)
    public = register(agent, "cart", app, upstreams={"stock": to_stock})
    to_cart = caller(agent, "front", "cart")

    def is_closed(port):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    with node_proxy(agent, tmp_path, "-workers=2", "-drain-timeout=5m") as proxy:
        proxy.until_ready("stock", "cart", "front")
        for port in (to_stock, to_cart):
            wait_for("every worker", lambda at=port: all(outcome(at) for _ in range(12)))
        with dial(to_cart) as work:
            assert echoes(work)
            if cause == "SIGTERM":
                proxy.process.terminate()
            else:
                deregister(agent, "cart")
            wait_for("the drain", lambda: is_closed(public))
            assert [outcome(to_stock) for _ in range(12)] == [b"ping"] * 12
            assert echoes(work)
        wait_for("the end of the drain", lambda: is_closed(to_stock))
        if cause == "SIGTERM":
            assert proxy.process.wait(timeout=60) == 0


def test_other_proxies_of_a_registration_do_not_share_its_port(agent, app, tmp_path):
    register(agent, "db", app)
    with node_proxy(agent, tmp_path, "-workers=2") as first, ExitStack() as stack:
        first.until_ready("db")
        second = stack.enter_context(node_proxy(agent, tmp_path, "-workers=2"))
        sidecar = Sidecar(agent, ["-sidecar-for=db", "-workers=2"], tmp_path).launch()
        stack.callback(sidecar.stop)
        for other in (second, sidecar):
            other.until(lambda it=other: "already in use" in it.log(), "the refusal")
            assert not other.status()["Ready"]


def test_a_flood_of_connections_leaves_descriptors_for_the_others(agent, app, tmp_path):
    register(agent, "db", app)
    register(agent, "victim", app)
    port, flooded = caller(agent, "web", "db"), caller(agent, "noisy", "victim")
    command = ["prlimit", "--nofile=400", *lictor_command()]
    with node_proxy(agent, tmp_path, command=command), ExitStack() as stack:
        wait_for_echo(port, "traffic")
        wait_for_echo(flooded, "traffic")
        with load(port) as results:
            for _ in range(500):
                stack.enter_context(dial(flooded)).sendall(b"x")
            wait_for_more("exchanges", results, 200)


def connections_to(agent):
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    return {row[1] for row in rows if row[2:4] == [f"0100007F:{agent.ports.http:04X}", "01"]}


def test_a_hundred_services_stay_within_the_agents_connection_limit(agent, app, tmp_path):
    names = [f"s{number}" for number in range(100)]
    ports = {name: free_port() for name in names}
    for name, callee in zip(names, [*names[1:], names[0]], strict=True):
        register(agent, name, app, upstreams={callee: ports[name]})
    with node_proxy(agent, tmp_path) as proxy:
        proxy.start()
        wait_for("all", lambda: all(outcome(port) == b"ping" for port in ports.values()))
        with dial(ports["s98"]) as connected:
            assert echoes(connected)
            intend(agent, "s98", "s99", "deny")
            assert ends(connected)
        # One reading of the table can have both a connection and the one that replaced it.
        first, second = connections_to(agent), connections_to(agent)
        assert len(first) > 64
        assert len(first & second) <= 128
        assert "ERROR" not in proxy.log_path.read_text()


def test_a_service_that_the_token_may_not_serve_waits_for_its_own(app, tmp_path):
    acl = '-hcl=acl { enabled = true default_policy = "deny" }'
    tokens = '-hcl=acl { tokens { initial_management = "root" agent = "root" } }'
    agent = processes.lictor(tmp_path / "agent", arguments=[MESH, acl, tokens])

    class Root:
        def put(self, path, body=None):
            response = agent.request("PUT", path, json.dumps(body), {"X-Consul-Token": "root"})
            assert response.status == 200, response.text
            return response

    def identities(*names):
        return {"ServiceIdentities": [{"ServiceName": name} for name in names]}

    with ExitStack() as stack:
        stack.callback(agent.kill)
        agent.launch()
        wait_for("its start", lambda: "Log data" in agent.log())
        headers = {"X-Consul-Token": "root"}
        wait_for(
            "ACLs", lambda: agent.request("GET", "/v1/acl/tokens", None, headers).status == 200
        )
        root = Root()
        register(root, "db", app)
        port = caller(root, "web", "db")
        intend(root, "web", "db", "allow")
        own = root.put("/v1/acl/token", identities("db")).json()
        flag = f"-token-dir={tmp_path}"
        proxy = stack.enter_context(node_proxy(agent, tmp_path, flag, token=own["SecretID"]))
        proxy.until_ready("db")
        proxy.until(lambda: "Permission denied" in str(proxy.status_of("web")), "the denial")
        wait_for("the agent's warning", lambda: "web-sidecar-proxy" in agent.log())
        secret = root.put("/v1/acl/token", identities("web")).json()["SecretID"]
        (tmp_path / "web.token").write_text(f"{secret}\n")
        wait_for_echo(port, "traffic")
        with load(port):
            root.put(f"/v1/acl/token/{own['AccessorID']}", identities())
            proxy.until(lambda: "ACLs hide" in proxy.log_path.read_text(), "the filtered list")
        assert secret not in proxy.log_path.read_text()


def test_open_connections_of_all_workers_are_counted_for_their_subset(agent, app, tmp_path):
    resolver = {"Kind": "service-resolver", "Name": "ledger", "DefaultSubset": "v1"}
    agent.put("/v1/config", resolver | {"Subsets": {"v1": {"OnlyPassing": True}}})
    register(agent, "ledger", app)
    port = caller(agent, "teller", "ledger")

    def open_by_subset():
        rows = agent.get("/v1/lictor/traffic/subsets?service=ledger")["Rows"]
        return {row["Subset"]: row["Open"] for row in rows}

    with node_proxy(agent, tmp_path, "-workers=2"), ExitStack() as connections:
        wait_for_echo(port, "traffic")
        for _ in range(10):
            assert echoes(connections.enter_context(dial(port)))
        wait_for("open connections", lambda: open_by_subset() == {"v1": 10})
    wait_for("closed connections", lambda: open_by_subset() == {"v1": 0})

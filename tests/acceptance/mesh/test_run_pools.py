"""A database under ``lictor run`` stops cleanly although a caller holds an idle connection."""

import os
import shlex
import shutil
import socket
import subprocess
from tempfile import TemporaryDirectory

import pytest
from support import processes, programs
from support.envoy import grpc_application, xds_arguments
from support.node_proxy import NodeProxy
from support.processes import free_port
from support.runs import TIMEOUT, Runs, python

pytestmark = [pytest.mark.needs_linux, pytest.mark.timeout(400)]

ENVOY = pytest.param("-envoy", marks=[pytest.mark.needs_envoy, pytest.mark.release])
NODE_PROXY = pytest.param("-node-proxy", marks=pytest.mark.release)
DATABASE = """
import os, signal, socketserver, threading
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.recv(1):
            self.request.sendall(os.environ["V"].encode())
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
socketserver.TCPServer.allow_reuse_address = True
with socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Handler) as server:
    threading.Thread(target=server.serve_forever, args=[0.05]).start()
    signal.sigwait([signal.SIGTERM])
    server.shutdown()
print("clean")
"""
"""After SIGTERM it waits for its clients to disconnect, as PostgreSQL does."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    agent = processes.lictor(tmp_path_factory.mktemp("pools"), arguments=xds_arguments())
    agent.start()
    yield agent
    agent.kill()


@pytest.fixture
def runs(node, tmp_path):
    with Runs(tmp_path, {"CONSUL_HTTP_ADDR": node.address}) as started:
        yield started
    print(started.logs())


@pytest.mark.parametrize("plane", ["-mesh", ENVOY, NODE_PROXY])
def test_a_restart_closes_idle_connections_and_serves_again(runs, node, tmp_path, plane):
    if plane == "-node-proxy":
        proxy = NodeProxy(node, ["-drain-timeout=1s"], tmp_path)
        runs.callback(proxy.stop)
        proxy.start()
    name, port = f"db{plane}", free_port()
    node.request("PUT", f"/v1/kv/{name}/v", "1")
    flags = [plane, "-port=auto", f"-sidecar-port={free_port()}", f"-env-prefix={name}"]
    flags += ["-env-restart", "-drain-delay=0s", "-drain-timeout=0s", "-stop-timeout=3s"]
    db = runs.start(f"-name={name}", *flags, *python(DATABASE))
    runs.start("-name=app", f"-upstream={name}:{port}", "-drain-timeout=0s")
    pool = []

    def query():
        try:
            pool.append(runs.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT)))
            pool[-1].sendall(b"?")
            return pool[-1].recv(1)
        except OSError:
            return b""

    db.until("the first value", lambda: query() == b"1")
    node.request("PUT", f"/v1/kv/{name}/v", "2")
    db.until("the restart", lambda: db.log.count("program started") == 2)
    assert db.output == "clean\n"
    db.until("the second value", lambda: query() == b"2")


@pytest.mark.needs_envoy
def test_a_grpc_connection_moves_before_its_instance_stops(runs, node):
    grpc, port = pytest.importorskip("grpc"), free_port()

    def start(name):
        own = f"-port={runs.enter_context(grpc_application(name))}"
        flags = ["-protocol=grpc", f"-sidecar-port={free_port()}", "-drain-timeout=20s"]
        return runs.start("-name=cart", own, *flags, "-drain-delay=3s")

    old = start("old")
    caller = runs.start("-name=shop", f"-upstream=cart:{port}", "-drain-timeout=0s")
    caller.until("its upstream", lambda: "sidecar ready" in caller.log)
    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/shop.Cart/Get")
        first = call(b"", timeout=TIMEOUT)
        new = start("new")
        new.until("both", lambda: len(node.get("/v1/health/connect/cart?passing")) == 2)
        old.process.terminate()
        new.until("a call", lambda: call(b"", timeout=TIMEOUT) != first)
        assert old.wait() == 0
        assert "drain timeout" not in old.log


@pytest.mark.release
@pytest.mark.needs_postgresql
@pytest.mark.parametrize("plane", ["-mesh", ENVOY])
def test_postgresql_shuts_down_cleanly_with_the_default_timeouts(runs, plane):
    tools, data, user = programs.POSTGRESQL, runs.enter_context(TemporaryDirectory()), []
    if os.getuid() == 0:  # which PostgreSQL refuses
        shutil.chown(data, "postgres")
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    initdb = [*user, tools / "initdb", "--no-sync", "--auth=trust", "-U", "app", data]
    subprocess.run(initdb, check=True, cwd=data, timeout=TIMEOUT)
    postgres = shlex.join([*user, f"{tools}/postgres", "-D", data, "-k", data, "-h", "127.0.0.1"])
    check = f"-check-command={tools}/pg_isready -h 127.0.0.1 -p $PORT -U app -d postgres"
    flags = [plane, "-port=auto", f"-sidecar-port={free_port()}", check]
    db = runs.start("-name=db", *flags, "--", "sh", "-c", f"exec {postgres} -p $PORT")
    psql = f"exec {tools}/psql -XAt postgresql://app@$DB_ADDR/postgres"
    app = runs.start(
        "-name=app", plane, "-upstream=db", "--", "sh", "-c", psql, stdin=subprocess.PIPE
    )
    with app.process.stdin as session:
        session.write(b"select 6 * 7;\n")
        session.flush()
        app.until("the result", lambda: app.output == "42\n")
        db.process.terminate()
        assert db.wait() == 0
    control = subprocess.check_output([tools / "pg_controldata", data], env={}, text=True)
    assert " shut down\n" in control
    db.until_gone()

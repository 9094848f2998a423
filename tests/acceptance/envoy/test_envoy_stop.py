"""Signals to ``connect envoy``: a real Envoy finishes its open work, and never outlives it."""

import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from support.envoy import Envoy, Reflect, get, load, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import BANNER, TIMEOUT, application, dial, register, send_banner

from lictor.connect.envoy import parent as envoy_parent

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]


class Holding(Reflect):
    """Answers ``/hold`` only when the test says so."""

    def do_GET(self):  # noqa: N802
        if self.path == "/hold":
            self.server.arrived.set()
            self.server.released.wait(TIMEOUT)
        super().do_GET()


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """``web`` calls ``api``, whose first instance runs, and ``db`` (TCP)."""
    directory = tmp_path_factory.mktemp("stop")
    agent, envoys = xds_agent(directory), []

    def launch(*arguments):
        envoys.append(Envoy(agent, arguments, directory).launch())
        return envoys[-1]

    with ThreadingHTTPServer(("127.0.0.1", 0), Holding) as app, application(send_banner) as db:
        threading.Thread(target=app.serve_forever, args=(0.05,), daemon=True).start()
        try:
            agent.put("/v1/config", {"Kind": "service-defaults", "Name": "api", "Protocol": "http"})
            api, to_db = free_port(), free_port()
            register(agent, "api", app.server_port, instance="api-1")
            register(agent, "db", db.port)
            register(agent, "web", free_port(), upstreams={"api": api, "db": to_db})
            for each in [launch(f"-sidecar-for={name}") for name in ("web", "api-1")]:
                each.start()
            wait_for_status(api, 200)
            yield SimpleNamespace(agent=agent, app=app, api=api, db=to_db, launch=launch)
        finally:
            for each in envoys:
                each.kill()
            agent.kill()
            app.shutdown()


@contextmanager
def held_request(app, port):
    """A request that has reached the application, and must succeed after the block."""
    app.arrived, app.released = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as threads:
        response = threads.submit(get, port, "/hold")
        try:
            assert app.arrived.wait(TIMEOUT)
            yield
        finally:
            app.released.set()
        assert response.result().status == 200


def refuses(port):
    try:
        dial(port).close()
    except ConnectionError:
        return True
    return False


def test_a_deploy_under_load_fails_no_request(mesh):
    """A second instance comes; then its sidecar stops while the catalog still lists it."""
    with load(mesh.api) as statuses:
        port = mesh.app.server_port
        register(mesh.agent, "api", port, instance="api-2")
        second = mesh.launch("-sidecar-for=api-2", "-drain-timeout=50s").start()
        served = "http.public_listener.downstream_rq_2xx"
        wait_for("requests at the new instance", lambda: second.stat(served) > 10, seconds=45)
        assert second.stop() == 0
        before = statuses[200]
        wait_for("more requests", lambda: statuses.total() > before + 30)
        mesh.agent.put("/v1/agent/service/deregister/api-2")
    assert set(statuses) == {200}


def test_a_sidecar_finishes_an_open_request_and_keeps_its_upstreams(mesh):
    local, upstream = free_port(), free_port()
    mesh.agent.put("/v1/config", {"Kind": "service-defaults", "Name": "cart", "Protocol": "http"})
    public = register(
        mesh.agent, "cart", mesh.app.server_port, upstreams={"api": upstream, "cart": local}
    )
    cart = mesh.launch("-sidecar-for=cart", "-drain-timeout=50s").start()
    wait_for_status(local, 200)
    with held_request(mesh.app, local):
        cart.process.send_signal(signal.SIGTERM)
        wait_for("a closed public port", lambda: refuses(public))
        assert get(upstream).status == 200
        wait_for("a failing /ready", lambda: cart.ask("/ready") == b"DRAINING\n")
    assert cart.process.wait(20) == 0


def test_a_gateway_finishes_an_open_request(mesh):
    port = free_port()
    listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "api", "Hosts": ["*"]}]}
    mesh.agent.put("/v1/config", {"Kind": "ingress-gateway", "Name": "in", "Listeners": [listener]})
    words = ("-gateway=ingress", "-register", "-service=in", f"-address=127.0.0.1:{free_port()}")
    gateway = mesh.launch(*words, "-drain-timeout=50s").start()
    wait_for_status(port, 200)
    with held_request(mesh.app, port):
        gateway.process.send_signal(signal.SIGINT)
        wait_for("a closed port", lambda: refuses(port))
    assert gateway.process.wait(20) == 0


@pytest.mark.parametrize(("timeout", "again"), [("50s", True), ("2s", False)])
def test_a_tcp_connection_lasts_until_a_second_signal_or_the_timeout(mesh, timeout, again):
    db = mesh.launch("-sidecar-for=db", f"-drain-timeout={timeout}").start()
    public = mesh.agent.get("/v1/agent/service/db-sidecar-proxy")["Port"]
    with dial(mesh.db) as connection:
        assert connection.recv(100) == BANNER
        db.process.send_signal(signal.SIGTERM)
        wait_for("a closed public port", lambda: refuses(public))
        connection.sendall(b"still")
        assert connection.recv(100) == b"still"
        if again:
            db.process.send_signal(signal.SIGTERM)
        assert db.process.wait(20) == 0
        assert connection.recv(100) == b""


def parent_of(*command):
    words = [sys.executable, "-I", "-S", envoy_parent.__file__, "10", "sidecar", "/dev/null"]
    return subprocess.Popen([*words, *command], stdout=subprocess.PIPE, stderr=subprocess.PIPE)


@pytest.mark.parametrize(
    ("script", "sent", "code"),
    [
        ("echo; exit 3", None, 3),
        ("echo; kill -KILL $$", None, -signal.SIGKILL),
        ("echo; kill -SEGV $$", None, -signal.SIGSEGV),
        ("echo; exec sleep 50", signal.SIGHUP, -signal.SIGHUP),
        ("echo; exec sleep 50", signal.SIGUSR1, -signal.SIGUSR1),
        ("echo; exec sleep 50", signal.SIGTERM, 0),  # before it serves
        ("echo; sleep 50; true", signal.SIGKILL, -signal.SIGKILL),  # behind a wrapper
    ],
)
def test_the_parent_exits_as_its_child_does_and_leaves_no_process(script, sent, code):
    with parent_of("/bin/sh", "-c", f"ulimit -c 0; {script}") as parent:
        parent.stdout.readline()
        if sent:
            parent.send_signal(sent)
        parent.communicate(timeout=20)  # until no process has the pipes
    assert parent.returncode == code


def test_a_binary_that_cannot_run_is_reported():
    with parent_of("/dev/null") as parent:
        assert b"Cannot start Envoy" in parent.communicate(timeout=20)[1]
    assert parent.returncode == 1

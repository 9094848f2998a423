"""Every kind of sidecar restarts and serves while its agent reaches no leader."""

import subprocess
from contextlib import ExitStack

import pytest
from support import processes
from support.envoy import Envoy, xds_arguments
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.runs import Runs, python
from support.sidecars import Sidecar, application, echo, intend, outcome, register

from lictor.connect.envoy.launch import packaged_binary

pytestmark = [pytest.mark.needs_envoy, pytest.mark.needs_linux]

ACLS = """-hcl=acl { enabled = true, default_policy = "deny"
tokens { initial_management = "root", agent = "root", default = "root" } }"""
RULES = 'key_prefix "" { policy = "write" } session_prefix "" { policy = "write" }'
GREETER = """
import os, socket, socketserver
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(100):
            with socket.create_connection(tuple(os.environ["DB_ADDR"].split(":")), 30) as upstream:
                upstream.sendall(os.environ["GREETING"].encode())
                self.request.sendall(upstream.recv(100))
socketserver.TCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def token_of(agent, name):
    body = {"ServiceIdentities": [{"ServiceName": name}], "Policies": [{"Name": "keys"}]}
    return agent.put("/v1/acl/token", body).json()["SecretID"]


def test_a_chain_of_sidecars_restarts_without_the_server(stack, tmp_path):
    """``edge`` (built-in) and ``job`` (Envoy alone) call ``web`` (run), and that ``db`` (Envoy)."""
    grpc, from_edge, from_job, public = (free_port() for _ in range(4))
    server = processes.lictor(tmp_path / "s", arguments=[processes.MESH, ACLS])
    join = [f"-retry-join=127.0.0.1:{server.ports.serf_lan}", "-retry-interval=1s"]
    ports = f"-hcl=ports {{ sidecar_min_port = {public}, sidecar_max_port = {public} }}"
    arguments = [*xds_arguments(grpc), ACLS, ports, *join]
    agent = processes.lictor(tmp_path / "c", name="client", arguments=arguments)
    agent.is_server = False
    for each in (server, agent):
        stack.callback(each.kill)
        each.start()
    wait_for("a CA", lambda: agent.request("GET", "/v1/agent/connect/ca/leaf/db").status == 200)
    agent.put("/v1/acl/policy", {"Name": "keys", "Rules": RULES})
    agent.request("PUT", "/v1/kv/web/greeting", "hello")
    tokens = {name: token_of(agent, name) for name in ("edge", "job", "web", "db")}
    app = stack.enter_context(application(echo)).port
    register(agent, "db", app)
    register(agent, "edge", app, upstreams={"web": from_edge})
    register(agent, "job", app, upstreams={"web": from_job})
    intend(agent, "*", "*", "allow")
    xds, http = f"-grpc-addr=127.0.0.1:{grpc}", f"-http-addr={agent.address}"
    printing = [*lictor_command(), "connect", "envoy", http, xds, "-bootstrap", "-sidecar-for=job"]
    printing += [f"-token={tokens['job']}", f"-admin-bind=127.0.0.1:{free_port()}"]
    bootstrap = subprocess.check_output(printing)
    alone = [packaged_binary(), "--disable-hot-restart", "--concurrency", "1", "-l", "error"]

    def serve(directory):
        with Runs(directory, {"CONSUL_HTTP_TOKEN": tokens["web"]}) as started:
            run = started.start(
                http, "-name=web", "-port=auto", "-upstream=db", "-env-prefix=web/",
                "-env-restart", *python(GREETER),
            )  # fmt: skip
            db = Envoy(agent, [xds, "-sidecar-for=db"], directory, token=tokens["db"])
            started.callback(db.launch().kill)
            edge = Sidecar(agent, ["-sidecar-for=edge"], directory, token=tokens["edge"])
            started.callback(edge.launch().stop)
            job = started.enter_context(subprocess.Popen([*alone, "--config-yaml", bootstrap]))
            started.callback(job.kill)
            run.until("calls", lambda: outcome(from_edge) == outcome(from_job) == b"hello")
            assert tokens["db"].encode() not in db.ask("/config_dump"), "any local user reads it"
            server.kill()

    serve(tmp_path / "before")
    assert subprocess.check_output(printing) == bootstrap
    serve(tmp_path / "during")

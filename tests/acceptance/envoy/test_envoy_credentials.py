"""A real Envoy whose token is rotated or revoked, or whose agent is gone."""

import os
import re
import signal
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from support import processes
from support.envoy import (
    Envoy,
    grpc_application,
    grpc_client,
    wait_for_status,
    xds_agent,
    xds_arguments,
)
from support.polling import wait_for
from support.processes import free_port, lictor_command
from support.settling import settled
from support.sidecars import application, echo, ends, intend, register

from lictor.connect.envoy.launch import packaged_binary

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

ROOT = "00000000-0000-0000-0000-000000000001"
ACLS = f"""-hcl=acl {{ enabled = true, default_policy = "deny", down_policy = "deny"
tokens {{ initial_management = "{ROOT}", agent = "{ROOT}", default = "{ROOT}" }} }}"""


class Mesh:
    """The ``tcp`` service ``db``, which ``web`` may call."""

    def __init__(self, stack, directory):
        self.stack, self.directory, self.ready = stack, directory, free_port()
        self.agent = agent = xds_agent(directory, ACLS)
        stack.callback(agent.kill)
        wait_for(
            "a CA", lambda: agent.request("GET", "/v1/agent/connect/ca/leaf/web").status == 200
        )
        self.app = stack.enter_context(application(echo))
        self.port = register(agent, "db", self.app.port)
        intend(agent, "web", "db", "allow")
        leaf = agent.get("/v1/agent/connect/ca/leaf/web")
        (directory / "web").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        self.caller = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.caller.check_hostname, self.caller.verify_mode = False, ssl.CERT_NONE
        self.caller.load_cert_chain(directory / "web")
        self.domain = agent.get("/v1/connect/ca/roots")["TrustDomain"]
        grpc = agent.get("/v1/agent/self")["xDS"]["Ports"]["Plaintext"]
        self.flags = [f"-grpc-addr=127.0.0.1:{grpc}", f"-token-file={directory / 'token'}"]
        self.flags += [
            "-envoy-ready-bind-address=127.0.0.1",
            f"-envoy-ready-bind-port={self.ready}",
        ]

    def new_token(self, *services):
        """Move a new token over the file, and return its path in the API."""
        token = self.agent.put("/v1/acl/token", identities(*services or ["db"])).json()
        (self.directory / "new").write_text(token["SecretID"] + "\r\n")
        (self.directory / "new").replace(self.directory / "token")
        return f"/v1/acl/token/{token['AccessorID']}"

    def envoy(self, *flags):
        envoy = Envoy(self.agent, [*self.flags, *flags], self.directory)
        self.stack.callback(envoy.kill)
        return envoy.start()

    def without_parent(self, *flags):
        command = [*lictor_command(), "connect", "envoy", f"-http-addr={self.agent.address}"]
        command += ["-bootstrap", "-sidecar-for=db", f"-admin-bind=127.0.0.1:{free_port()}"]
        config = subprocess.check_output(
            [*command, *self.flags, *flags], env={**os.environ, "PYTHONSAFEPATH": "1"}
        )
        words = ["--disable-hot-restart", "--concurrency", "1", "-l", "warn", "--config-yaml"]
        process = self.stack.enter_context(subprocess.Popen([packaged_binary(), *words, config]))
        self.stack.callback(process.kill)
        wait_for_status(self.ready, 200, "/ready")

    def connect(self, service="db"):
        sni = f"{service}.default.dc1.internal.{self.domain}"
        plain = socket.create_connection(("127.0.0.1", self.port), timeout=30)
        return self.caller.wrap_socket(plain, server_hostname=sni)

    def serves(self):
        with suppress(OSError), self.connect() as connection:
            return echoes(connection)
        return False


def identities(*services):
    return {"ServiceIdentities": [{"ServiceName": name} for name in services]}


def echoes(connection):
    with suppress(ConnectionError, ssl.SSLError):
        connection.sendall(b"ping")
        return connection.recv(100) == b"ping"
    return False


@pytest.fixture
def mesh(tmp_path):
    with ExitStack() as stack:
        yield Mesh(stack, tmp_path)


def test_a_rotation_keeps_connections_and_a_revocation_ends_them(mesh):
    old = mesh.new_token()
    envoy = mesh.envoy("-sidecar-for=db", "-credential-grace=3s")
    with mesh.connect() as held:
        assert echoes(held)
        new = mesh.new_token()
        mesh.agent.request("DELETE", old)
        reloads = "extension_config_discovery.*connections.*config_reload"
        before = envoy.stat(reloads)
        intend(mesh.agent, "other", "db", "allow")
        envoy.until(lambda: envoy.stat(reloads) > before, "the new intention")
        assert echoes(held)
        assert not envoy.stat("listener_manager.listener_(modified|in_place_updated|removed)")
        mesh.agent.request("DELETE", new)
        envoy.until(lambda: envoy.ask("/ready") != b"LIVE\n", "a failing /ready", seconds=20)
        assert ends(held)
    assert not mesh.serves()
    assert "ACL not found" in envoy.log()
    mesh.new_token()
    envoy.start(seconds=20)
    wait_for("traffic", mesh.serves)


def test_a_rotation_costs_no_count_of_the_figures_or_of_a_tap(mesh):
    def counted():
        return sum(each["Requests"] for each in mesh.agent.get("/v1/lictor/traffic")["Edges"])

    def streams():
        return {each["ConnectedAt"] for each in mesh.agent.get("/v1/lictor/xds")}

    token = mesh.new_token()
    mesh.envoy("-sidecar-for=db")
    former_streams = streams()
    command = [*lictor_command(), "connect", "tap", f"-http-addr={mesh.agent.address}", "db"]
    pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    tap = mesh.stack.enter_context(subprocess.Popen(command, text=True, **pipes))
    mesh.stack.callback(tap.kill)
    assert any("Attached to 1 of 1" in line for line in tap.stderr)
    for number in range(60):
        if number == 35:  # what Envoy reports with a deleted token does not count
            wait_for("a stream with the new token", lambda: streams() - former_streams)
            mesh.agent.request("DELETE", token)
        if number in {10, 35}:
            mesh.new_token()
        assert mesh.serves()
        time.sleep(0.1)
    with suppress(TimeoutError):
        wait_for("every connection in the figures", lambda: counted() >= 60, seconds=20)
    assert counted() == 60
    time.sleep(2)  # the tap may be a little behind
    tap.send_signal(signal.SIGINT)
    summary = tap.communicate()[1].splitlines()[-1]
    shown, dropped = re.fullmatch(r"(\d+) requests shown, (\d+) dropped\.", summary).groups()
    assert int(shown) + int(dropped) == 60


def test_a_new_token_is_used_while_the_old_one_is_valid(mesh):
    mesh.new_token()
    envoy = mesh.envoy("-sidecar-for=db")
    mesh.new_token("other")
    envoy.until(lambda: envoy.ask("/ready") != b"LIVE\n", "a failing /ready", seconds=20)
    assert mesh.serves()
    mesh.new_token()
    envoy.start(seconds=20)


def test_an_envoy_without_a_parent_fails_closed_across_a_restart_of_the_agent(mesh):
    token = mesh.new_token()
    mesh.without_parent("-credential-grace=8s")
    with mesh.connect() as held:
        mesh.agent.put(token, identities("other"))
        wait_for_status(mesh.ready, 503, "/ready")
        mesh.agent.kill()
        assert echoes(held)
        mesh.agent.start()
        wait_for("a closed port", lambda: not mesh.serves(), seconds=20)
        assert not echoes(held)
    mesh.agent.put(token, identities("db"))
    wait_for_status(mesh.ready, 200, "/ready")
    wait_for("traffic", mesh.serves)


@pytest.mark.parametrize("has_parent", [True, False])
def test_an_envoy_fails_closed_when_its_agent_stays_away(mesh, has_parent):
    mesh.new_token()
    if has_parent:
        mesh.envoy("-sidecar-for=db", "-fail-closed-after=5s")
    else:
        mesh.without_parent("-fail-closed-after=5s")
    with mesh.connect() as held:
        time.sleep(7)  # the lease is renewed
        mesh.agent.kill()
        assert echoes(held)
        wait_for("the end of the lease", lambda: not mesh.serves(), seconds=20)
        assert not echoes(held)
    mesh.agent.start()
    wait_for("traffic", mesh.serves, seconds=20)
    wait_for_status(mesh.ready, 200, "/ready")


def test_a_terminating_gateway_closes_a_service_that_its_token_loses(mesh):
    linked = {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "db"}]}
    mesh.agent.put("/v1/config", linked)
    old = mesh.new_token("out", "db")
    words = ("-gateway=terminating", "-register", "-service=out", "-credential-grace=2s")
    envoy = mesh.envoy(*words, f"-address=127.0.0.1:{mesh.port}")
    wait_for("traffic", mesh.serves)
    with mesh.connect() as held:
        before, new = envoy.stat("local_agent.upstream_rq_total"), mesh.new_token("out", "db")
        mesh.agent.request("DELETE", old)
        time.sleep(5)  # longer than the grace
        assert echoes(held)
        assert envoy.stat("local_agent.upstream_rq_total") < before + 10
        mesh.agent.put(new, identities("out"))
        assert ends(held)
    assert not mesh.serves()


def test_a_terminating_gateway_keeps_connections_and_records_denials_as_links_change(mesh):
    def link(*names):
        services = [{"Name": each} for each in names]
        entry = {"Kind": "terminating-gateway", "Name": "out", "Services": services}
        mesh.agent.put("/v1/config", entry)

    def is_denial_recorded():
        with suppress(OSError), mesh.connect("cache") as denied:
            assert not echoes(denied)
        flows = mesh.agent.get("/v1/lictor/flows")
        return any(each["Destination"] == "cache" and not each["Allowed"] for each in flows)

    link("db")
    token = mesh.new_token("out", "db")
    words = ("-gateway=terminating", "-register", "-service=out")
    envoy = mesh.envoy(*words, f"-address=127.0.0.1:{mesh.port}")
    wait_for("traffic", mesh.serves)
    with mesh.connect() as held:
        assert echoes(held)
        mesh.agent.put(token, identities("out", "db", "cache"))
        link("db", "cache")
        wait_for("a denied flow", is_denial_recorded, seconds=30)
        before = envoy.stat("listener_manager.listener_modified")
        link("db")
        wait_for("the unlink", lambda: envoy.stat("listener_manager.listener_modified") > before)
        settled(envoy)
        assert echoes(held)


def test_an_outage_of_the_servers_closes_nothing(mesh):
    server = mesh.agent
    port, client = free_port(), processes.lictor(mesh.directory / "client", name="client")
    client.is_server = False
    client.arguments = [
        *xds_arguments(port),
        ACLS,
        f"-retry-join=127.0.0.1:{server.ports.serf_lan}",
    ]
    mesh.stack.callback(client.kill)
    client.start()
    mesh.agent, mesh.flags[0] = client, f"-grpc-addr=127.0.0.1:{port}"
    mesh.port = register(client, "db", mesh.app.port)
    mesh.new_token()
    envoy = mesh.envoy("-sidecar-for=db", "-credential-grace=2s", "-fail-closed-after=25s")
    with mesh.connect() as held:
        server.kill()
        time.sleep(35)  # longer than both limits
        assert (echoes(held), mesh.serves(), envoy.ask("/ready")) == (True, True, b"LIVE\n")


def test_a_running_proxyless_client_follows_a_rotation(mesh):
    agent, enter, old = mesh.agent, mesh.stack.enter_context, mesh.new_token("web")
    agent.put("/v1/config", {"Kind": "service-defaults", "Name": "cart", "Protocol": "grpc"})
    out = Path(enter(TemporaryDirectory())) / "xds.json"  # short, for the socket
    command = [*lictor_command(), "connect", "grpc-bootstrap", f"-http-addr={agent.address}"]
    command += [*mesh.flags[:2], "-service=web", f"-cert-dir={out.parent}", f"-out={out}", "-watch"]
    mesh.stack.callback(enter(subprocess.Popen(command)).kill)
    wait_for("a bootstrap", out.exists)
    assert (out.parent / "xds.sock").stat().st_mode & 0o077 == 0

    def move_to(name):
        port = enter(grpc_application(name))
        agent.put(
            "/v1/agent/service/register",
            {"Name": "cart", "Port": port, "Connect": {"Native": True}},
        )

    move_to("a")
    with grpc_client("xds:///cart", bootstrap=out) as answers:
        wait_for("the instance", lambda: answers() == {"a": 12})
        mesh.new_token("web")
        agent.request("DELETE", old)
        move_to("b")
        seen = set()
        wait_for("the new instance", lambda: seen.update(answers()) or "b" in seen, seconds=20)
    assert seen <= {"a", "b"}

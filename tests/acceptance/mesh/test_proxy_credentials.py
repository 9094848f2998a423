"""A sidecar, the node proxy and a native service while credentials and servers come and go."""

import asyncio
import json
import signal
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from uuid import uuid4

import pytest
import trustme
from support import processes
from support.node_proxy import NodeProxy
from support.polling import wait_for
from support.processes import MESH, free_port
from support.sidecars import Sidecar, application, dial, ends, intend, outcome, register

from lictor.client import AsyncClient
from lictor.connect.client import join

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_linux]

GRACE = 2
NAMES = ("sidecar", "node", "native")
ACL = '-hcl=acl { enabled = true default_policy = "deny" tokens { agent = "root" } }'


class Host:
    """A client agent that requires certificates, its server, and a service of each kind."""

    def __init__(self, directory, stack):
        self.directory, self.authority, self.https = directory, trustme.CA(), free_port()
        self.ports = {name: free_port() for name in NAMES}
        self.outbound = free_port()
        self.tokens = {}
        self._start_agents(stack)
        self.issue_certificate(self.authority)
        self.trust(self.authority)
        self.rotate()
        self._start_services(stack)

    def _start_agents(self, stack):
        management = '-hcl=acl { tokens { initial_management = "root" } }'
        self.server = processes.lictor(self.directory / "s", arguments=[MESH, ACL, management])
        leaf = self.authority.issue_cert("127.0.0.1")
        pem = self.write("agent.pem", leaf.private_key_and_cert_chain_pem.bytes())
        ca = self.write("agent-ca.pem", self.authority.cert_pem.bytes())
        tls = f'cert_file = "{pem}" key_file = "{pem}" ca_file = "{ca}" verify_incoming = true'
        self.agent = processes.lictor(self.directory / "c", name="client", arguments=[
            MESH, ACL, '-hcl=acl { down_policy = "deny" }', f"-https-port={self.https}",
            f"-hcl=tls {{ https {{ {tls} }} }}", "-retry-interval=1s",
            f"-retry-join=127.0.0.1:{self.server.ports.serf_lan}",
        ])  # fmt: skip
        self.agent.is_server = False
        for each in (self.server, self.agent):
            stack.callback(each.kill)
            each.launch()
        wait_for("the servers", self._has_servers, seconds=90)

    def _has_servers(self):
        with suppress(OSError):
            return self.request("GET", "/v1/agent/connect/ca/leaf/web").status == 200

    def _start_services(self, stack):
        app, at = stack.enter_context(application()).port, self.directory
        register(self, "web", app, upstreams=self.ports)
        register(self, "sidecar", app, upstreams={"web": self.outbound})
        register(self, "node", app)
        register(self, "neighbor", app)
        intend(self, "*", "*", "allow")
        flags = [
            f"-http-addr=https://127.0.0.1:{self.https}", f"-ca-file={at}/ca.pem",
            f"-client-cert={at}/client.pem", f"-client-key={at}/client.pem",
            f"-credential-grace={GRACE}s", "-drain-timeout=1s",
        ]  # fmt: skip
        own = ["-sidecar-for=sidecar", f"-token-file={at}/sidecar.token"]
        selected = [f"-token-dir={at}", '-filter=ID matches "^(node|neighbor)-"']
        self.proxies = [
            Sidecar(self.agent, flags + own, at),
            NodeProxy(self.agent, flags + selected, at, token="root"),
        ]
        for each in (*self.proxies, Sidecar(self.agent, ["-sidecar-for=web"], at, token="root")):
            stack.callback(each.launch().stop)
        stopped = Future()
        thread = threading.Thread(target=asyncio.run, args=(self._native(stopped),), daemon=True)
        thread.start()
        stack.callback(thread.join, 30)
        stack.callback(stopped.set_result, None)

    async def _native(self, stopped):
        async def echo(reader, writer, _peer):
            with closing(writer), suppress(OSError):
                while content := await reader.read(100):
                    writer.write(content)

        at, port = self.directory, free_port()
        client = AsyncClient(
            f"https://127.0.0.1:{self.https}", token_file=f"{at}/native.token",
            ca_file=f"{at}/ca.pem", client_cert=f"{at}/client.pem", client_key=f"{at}/client.pem",
        )  # fmt: skip
        async with client, join("native", client, credential_grace=GRACE) as self.mesh:
            await self.mesh.serve(echo, host="127.0.0.1", port=port)
            await self.mesh.register(port)
            await asyncio.wrap_future(stopped)
        await asyncio.sleep(1)  # aiohttp does not await the TLS shutdown of a cancelled request

    def request(self, method, path, body=None):
        content = None if body is None else json.dumps(body)
        return self.agent.request(method, path, content, {"X-Consul-Token": "root"})

    def put(self, path, body=None):
        response = self.request("PUT", path, body)
        assert response.status == 200, response.text
        return response

    def write(self, name, content):
        (self.directory / "new").write_bytes(content)
        return (self.directory / "new").replace(self.directory / name)

    def issue_certificate(self, authority):
        self.write("client.pem", authority.issue_cert("c").private_key_and_cert_chain_pem.bytes())

    def trust(self, authority):
        self.write("ca.pem", authority.cert_pem.bytes())

    def rotate(self):
        for name in NAMES:
            token = self.put("/v1/acl/token", {"ServiceIdentities": [{"ServiceName": name}]}).json()
            self.write(f"{name}.token", token["SecretID"].encode())
            if name in self.tokens:
                self.request("DELETE", self.tokens[name])
            self.tokens[name] = f"/v1/acl/token/{token['AccessorID']}"

    def limit_tokens(self, rules):
        policy = self.put("/v1/acl/policy", {"Name": uuid4().hex, "Rules": rules}).json()
        for path in self.tokens.values():
            self.put(path, {"Policies": [{"ID": policy["ID"]}]})

    def ready(self):
        return [*(each.status()["Ready"] for each in self.proxies), self.mesh.status().ready]

    def served(self):
        return [outcome(port) == b"ping" for port in (*self.ports.values(), self.outbound)]

    def works(self):
        return all(self.served()) and all(self.ready())

    def keeps_serving(self, seconds):
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            assert all(self.served())
            assert all(self.ready())
            time.sleep(0.25)


@pytest.fixture(scope="module")
def shared_host(tmp_path_factory):
    with ExitStack() as stack:
        yield Host(tmp_path_factory.mktemp("host"), stack)


@pytest.fixture
def host(shared_host):
    """Each test begins with the recovery from the one before."""
    shared_host.issue_certificate(shared_host.authority)
    shared_host.trust(shared_host.authority)
    shared_host.rotate()
    intend(shared_host, "*", "*", "allow")
    wait_for("traffic", shared_host.works, seconds=60, interval=0.2)
    return shared_host


def test_a_rotation_fails_no_request_and_a_deny_follows(host):
    for each in host.proxies:
        each.process.send_signal(signal.SIGHUP)
    host.rotate()
    host.issue_certificate(host.authority)
    host.keeps_serving(GRACE + 1)
    intend(host, "*", "*", "deny")
    wait_for("the deny", lambda: not any(host.served()))


REVOCATIONS = {
    "deleted": lambda host: [host.request("DELETE", each) for each in host.tokens.values()],
    "stripped": lambda host: host.limit_tokens('operator = "read"'),
    "read only": lambda host: host.limit_tokens('service_prefix "" { policy = "read" }'),
    "no intentions": lambda host: host.limit_tokens(
        'service_prefix "" { policy = "write" intentions = "deny" }'
    ),
    "foreign certificate": lambda host: host.issue_certificate(trustme.CA()),
    "foreign CA": lambda host: host.trust(trustme.CA()),
}


@pytest.mark.parametrize("revocation", REVOCATIONS)
def test_a_rejected_credential_ends_all_traffic(host, revocation):
    with ExitStack() as stack:
        opened = [stack.enter_context(dial(at)) for at in (*host.ports.values(), host.outbound)]
        for each in opened:
            each.sendall(b"x")
            assert each.recv(1) == b"x"
        host.keeps_serving(1)  # until the watches block with the new token
        REVOCATIONS[revocation](host)
        wait_for("none to be ready", lambda: not any(host.ready()), interval=0.2)
        assert all(ends(each) for each in opened)
        assert not any(host.served())


def test_a_registered_proxy_leaves_the_catalog_with_its_new_token(host):
    def issue():
        names = [{"ServiceName": name} for name in ("tool", "tool-proxy")]
        token = host.put("/v1/acl/token", {"ServiceIdentities": names}).json()
        host.write("tool.token", token["SecretID"].encode())
        return f"/v1/acl/token/{token['AccessorID']}"

    def instances():
        return host.request("GET", "/v1/catalog/service/tool-proxy").json()

    first = issue()
    flags = [
        "-service=tool", f"-service-addr=127.0.0.1:{free_port()}", "-register",
        f"-listen=127.0.0.1:{free_port()}", f"-token-file={host.directory}/tool.token",
    ]  # fmt: skip
    with ExitStack() as stack:
        stack.callback(Sidecar(host.agent, flags, host.directory).launch().stop)
        wait_for("its registration", instances, seconds=60)
        issue()
        host.request("DELETE", first)
    wait_for("its deregistration", lambda: not instances())


def test_a_bad_token_closes_only_its_own_service_of_the_node_proxy(host):
    host.write("node.token", b"unknown")
    proxy = host.proxies[1]
    wait_for("its closure", lambda: proxy.status_of("node")["Closed"])
    proxy.until_ready("neighbor")


@pytest.mark.release
def test_an_outage_of_the_servers_leaves_traffic_flowing(host):
    host.keeps_serving(1)
    host.server.kill()
    host.keeps_serving(15)
    host.agent.kill()
    host.agent.launch()
    host.keeps_serving(25)
    assert "403" in str(host.proxies[0].status()["Failing"])
    host.server.launch()
    wait_for("the servers", lambda: not host.proxies[0].status()["Failing"], seconds=60)
    assert all(host.ready())

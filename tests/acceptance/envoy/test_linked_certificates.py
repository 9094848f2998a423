"""Which certificates a terminating gateway accepts from the instances of a linked service."""

import socket
import ssl
import threading
from collections import Counter
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
import trustme
from support.envoy import Envoy, get, load, wait_for_status, xds_agent
from support.polling import wait_for
from support.processes import free_port
from support.sidecars import TIMEOUT, register

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

CA = trustme.CA()
INSTANCES = {
    "addresses": {"127.0.0.2": "127.0.0.2", "127.0.0.3": "127.0.0.3"},
    "mixed": {"LocalHost": "localhost", "127.0.0.2": "127.0.0.2"},
    "other-name": {"localhost": "wiki.example.com"},
    "other-address": {"127.0.0.2": "wiki.example.com"},
    "neighbor": {"127.0.0.2": "127.0.0.2", "127.0.0.3": "127.0.0.2"},
    "named": {"127.0.0.2": "named.test"},
    "changing": {"127.0.0.2": "127.0.0.2"},
    "stream": {"127.0.0.2": "127.0.0.2"},
    "late": {},
}
"""For each service: the registered address of each instance, and the name in its certificate."""


class Instance(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.hosts.append(self.headers["Host"])
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        """Stay quiet."""


def add_instance(site, service, address, certified):
    server = ThreadingHTTPServer((socket.gethostbyname(address), 0), Instance)
    server.hosts, server.server_names = [], []
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.sni_callback = lambda _, name, __: server.server_names.append(name)
    CA.issue_cert(certified).configure_cert(context)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    site.stack.callback(server.server_close)
    site.stack.callback(server.shutdown)
    instance = {"Service": service, "Port": server.server_port}
    body = {"Node": f"{service}-{address}", "Address": address, "Service": instance}
    site.agent.put("/v1/catalog/register", body)
    site.servers[service, address] = server
    return server


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("linked")
    with ExitStack() as stack:
        agent = xds_agent(directory)
        stack.callback(agent.kill)
        ports = {name: free_port() for name in INSTANCES}
        site = SimpleNamespace(agent=agent, stack=stack, ports=ports, servers={})
        for service, instances in INSTANCES.items():
            protocol = "tcp" if service == "stream" else "http"
            defaults = {"Kind": "service-defaults", "Name": service, "Protocol": protocol}
            agent.put("/v1/config", defaults)
            for address, certified in instances.items():
                add_instance(site, service, address, certified)
        CA.cert_pem.write_to_path(directory / "ca.pem")
        links = {name: {"Name": name, "CAFile": str(directory / "ca.pem")} for name in INSTANCES}
        links["named"]["SNI"] = "named.test"
        entry = {"Kind": "terminating-gateway", "Name": "exit", "Services": [*links.values()]}
        agent.put("/v1/config", entry)
        gateway = {"Kind": "terminating-gateway", "Name": "exit", "Address": "127.0.0.1"}
        agent.put("/v1/agent/service/register", gateway | {"Port": free_port()})
        register(agent, "api", free_port(), upstreams=ports)
        flags = ("-sidecar-for=api", "-proxy-id=exit")
        envoys = [Envoy(agent, [flag], directory) for flag in flags]
        for envoy in envoys:
            stack.callback(envoy.launch().kill)
        for envoy in envoys:
            envoy.start()
        wait_for_status(ports["named"], 200)
        yield site


def statuses(site, service):
    return Counter(get(site.ports[service], headers={"Host": "caller"}).status for _ in range(8))


@pytest.mark.parametrize("service", ["addresses", "mixed", "named"])
def test_each_instance_with_its_own_certificate_gets_requests(site, service):
    wait_for_status(site.ports[service], 200)
    assert statuses(site, service) == {200: 8}
    assert all(site.servers[service, address].hosts for address in INSTANCES[service])


def test_only_a_host_name_is_sent_as_the_server_name_and_host(site):
    for service in ("addresses", "mixed"):
        wait_for_status(site.ports[service], 200)
        statuses(site, service)
    by_name, by_address = site.servers["mixed", "LocalHost"], site.servers["addresses", "127.0.0.2"]
    assert set(by_name.server_names) == {"localhost"}
    assert (set(by_address.server_names), by_address.hosts[-1]) == ({None}, "caller")


@pytest.mark.parametrize(
    ("service", "address"),
    [("other-name", "localhost"), ("other-address", "127.0.0.2"), ("neighbor", "127.0.0.3")],
)
def test_an_instance_with_another_hosts_certificate_gets_none(site, service, address):
    server = site.servers[service, address]
    wait_for("a handshake", lambda: statuses(site, service) and server.server_names)
    assert not server.hosts


def test_a_service_gets_its_first_instance(site):
    add_instance(site, "late", "127.0.0.4", "127.0.0.4")
    wait_for_status(site.ports["late"], 200)


def test_no_request_fails_while_instances_are_added(site):
    wait_for_status(site.ports["changing"], 200)
    with load(site.ports["changing"]) as seen:
        for address in ("127.0.0.3", "127.0.0.4", "127.0.0.5"):
            server = add_instance(site, "changing", address, address)
            wait_for("its first request", lambda server=server: server.hosts)
    assert set(seen) == {200}


def test_a_tcp_connection_outlasts_a_new_instance(site):
    port = site.ports["stream"]
    wait_for_status(port, 200)
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as held:
        held.request("GET", "/")
        held.getresponse().read()
        server = add_instance(site, "stream", "127.0.0.3", "127.0.0.3")
        wait_for("its first request", lambda: get(port) and server.hosts)
        held.request("GET", "/")
        assert held.getresponse().status == 200

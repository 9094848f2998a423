"""Transparent proxying between two network namespaces that the test makes.

``front`` has ``web``; ``back`` has the agent, ``api`` and a server outside the mesh. Everything
runs as the proxies' user, except the sockets that stand for the application of ``web``.
"""

import os
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from types import SimpleNamespace

import pytest
from support import processes
from support.agent_pair import has_root, running
from support.envoy import HAS_ENVOY, Envoy, Reflect
from support.markdown import ROOT, blocks
from support.namespaces import Namespace
from support.polling import wait_for
from support.processes import MESH
from support.shell_path import path_with_programs
from support.sidecars import ALWAYS_PASSING, Sidecar, forget_intention, intend

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_root,
    pytest.mark.needs_ipv6,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_iptables,
]

FRONT, BACK, OUTSIDE = "10.99.0.1", "10.99.0.2", "10.99.0.3"
FRONT6, BACK6 = "fd99::1", "fd99::2"
API_PORT, OUTSIDE_PORT, EXPOSED_PORT, GRPC_PORT = 8080, 9090, 8081, 8502
APPLICATION = 4242
"""A user ID."""


class BannerHandler(BaseRequestHandler):
    """Speaks first: says its port, and whether the connection came from its own host."""

    def handle(self):
        by = "sidecar" if self.client_address[0].endswith("127.0.0.1") else "direct"
        self.request.sendall(f"{self.server.server_address[1]} {by}".encode())


class Server(ThreadingTCPServer):
    daemon_threads = True
    address_family = socket.AF_INET6


class Listener(BaseRequestHandler):
    """Waits for the client to speak, then says which address was dialed."""

    def handle(self):
        self.request.recv(4096)
        self.request.sendall(self.request.getsockname()[0].removeprefix("::ffff:").encode())


def serve(stack, port, handler=BannerHandler):
    server = stack.enter_context(Server(("::", port), handler))
    Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(server.shutdown)


def read_banner(host, port, *chunks):
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as connected:
            connected.settimeout(5)
            connected.connect((host, port))
            for at, chunk in enumerate(chunks):
                time.sleep(0.05 * at)  # so that it arrives by itself
                connected.sendall(chunk)
            return connected.recv(1000).decode()
    except TimeoutError:
        return "silence"
    except ConnectionError:
        return ""


def redirect(inside, agent, *flags):
    command = [*processes.lictor_command(), "connect", "redirect-traffic", "-proxy-uid=0"]
    command += [f"-http-addr={BACK}:{agent.ports.http}", *flags]
    done = inside(subprocess.run, command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "Successfully applied traffic redirection rules\n", done.stderr


def connect(stack):
    """The two namespaces, joined by a veth pair."""
    front, back = (stack.enter_context(closing(Namespace())) for _ in range(2))
    front.run(f"ip link add veth type veth peer name veth netns {back.task}")
    for side, address, address6 in ((front, FRONT, FRONT6), (back, BACK, BACK6)):
        side.run(f"ip address add {address}/24 dev veth")
        side.run(f"ip address add {address6}/64 dev veth nodad")
        side.run("ip link set veth up")
    back.run(f"ip address add {OUTSIDE}/24 dev veth")
    front.run(f"ip route add default via {BACK}")
    return front, back


@pytest.fixture(
    scope="module", params=[Sidecar, pytest.param(Envoy, marks=pytest.mark.needs_envoy)]
)
def mesh(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("transparent")
    with ExitStack() as stack:
        front, back = connect(stack)
        flags = ["-client=0.0.0.0", MESH]
        flags += [f"-grpc-port={GRPC_PORT}"] if HAS_ENVOY else []
        agent = back(
            stack.enter_context,
            contextmanager(running)(processes.lictor, directory, *flags, ready=has_root),
        )

        def write(kind, name, **fields):
            back(agent.put, "/v1/config", {"Kind": kind, "Name": name, **fields})

        write("proxy-defaults", "global", Mode="transparent")
        back(intend, agent, "*", "*", "deny")
        back(intend, agent, "web", "api", "allow")
        exposed = {"Paths": [{"Path": "/", "ListenerPort": EXPOSED_PORT, "LocalPathPort": 1}]}
        for name, side, address, proxy in (
            ("api", back, BACK, {"Expose": exposed}),
            ("web", front, FRONT, {}),
        ):
            sidecar = {"Port": 20000, "Checks": ALWAYS_PASSING, "Proxy": proxy}
            service = {"Name": name, "Address": address, "Port": API_PORT}
            service["Connect"] = {"SidecarService": sidecar}
            back(agent.put, "/v1/agent/service/register", service)
            flags = [f"-sidecar-for={name}", f"-http-addr={BACK}:{agent.ports.http}"]
            proxy = request.param(agent, flags, directory)
            stack.callback(proxy.stop)
            side(proxy.start)
        for port in (API_PORT, OUTSIDE_PORT, OUTSIDE_PORT + 1):
            back(serve, stack, port)
        redirect(
            back, agent, "-proxy-id=api-sidecar-proxy", f"-exclude-inbound-port={agent.ports.http}",
            f"-exclude-inbound-port={OUTSIDE_PORT}:{OUTSIDE_PORT + 1}",
            f"-exclude-inbound-port={GRPC_PORT}",
        )  # fmt: skip
        redirect(front, agent, "-proxy-inbound-port=1")  # replaced by the next
        redirect(
            back, agent, "-proxy-id=web-sidecar-proxy", f"-netns={front.path}",
            f"-exclude-outbound-port={OUTSIDE_PORT + 1}", f"-exclude-uid={APPLICATION + 1}",
        )  # fmt: skip

        def call(host, port, uid=APPLICATION):
            return front.as_user(uid, read_banner, host, port)

        def until(expected, host, port, uid=APPLICATION):
            wait_for(f"{expected!r} from {host}", lambda: call(host, port, uid) == expected)

        (instance,) = back(agent.get, "/v1/health/connect/api")
        virtual = instance["Service"]["TaggedAddresses"]["consul-virtual"]["Address"]
        yield SimpleNamespace(
            front=front, back=back, agent=agent, write=write, call=call, until=until, api=virtual
        )


def test_a_virtual_address_reaches_what_intentions_allow(mesh):
    mesh.until("8080 sidecar", mesh.api, 80)
    mesh.back(forget_intention, mesh.agent, "web", "api")
    mesh.until("", mesh.api, 80)
    mesh.back(intend, mesh.agent, "web", "api", "allow")
    mesh.until("8080 sidecar", mesh.api, 80)
    assert mesh.call("240.0.0.1", 80) == ""
    assert mesh.call("127.0.0.1", 15001) == ""


def test_the_guides_commands_send_an_application_through_its_sidecar(tmp_path):
    guide = ROOT / "docs/guides/transparent-proxy.md"
    (_, defaults), _ = blocks(guide, "hcl")
    ((_, block),) = blocks(guide, "sh")
    with ExitStack() as stack:
        front, back = connect(stack)
        start = contextmanager(running)
        flags = ("-client=0.0.0.0", MESH)
        agent = back(stack.enter_context, start(processes.lictor, tmp_path, *flags, ready=has_root))
        for name, address in (("api", BACK), ("web", FRONT)):
            service = {"Name": name, "Address": address, "Port": API_PORT}
            service["Connect"] = {"SidecarService": {"Checks": ALWAYS_PASSING}}
            back(agent.put, "/v1/agent/service/register", service)
        api = Sidecar(agent, ["-sidecar-for=api"], tmp_path)
        stack.callback(api.stop)
        back(api.start)
        back(serve, stack, API_PORT)

        *setup, proxy = block.replace(" mesh", " nobody").splitlines()
        # pytest's folders, and perhaps Python, are private to root
        may_read = "--inh-caps=+dac_read_search --ambient-caps=+dac_read_search"
        proxy = proxy.replace("setpriv", f"setpriv {may_read}")
        script = "\n".join(
            [f"lictor config write - <<'END'\n{defaults}END", *setup, f"exec {proxy}"]
        )
        script = script.replace("8500", str(agent.ports.http)).replace("10.0.0.1", BACK)
        (programs := tmp_path / "bin").mkdir()
        variables = {
            "PATH": path_with_programs(programs),
            "CONSUL_HTTP_ADDR": f"{BACK}:{agent.ports.http}",
        }
        shell = front(subprocess.Popen, ["bash", "-ec", script], env=os.environ | variables)
        stack.callback(stack.enter_context(shell).terminate)

        def answer():
            assert shell.poll() is None
            (instance,) = back(agent.get, "/v1/health/connect/api")
            virtual = instance["Service"]["TaggedAddresses"].get("consul-virtual")
            with suppress(OSError):  # no route before the rules are in place
                return virtual and front.as_user(APPLICATION, read_banner, virtual["Address"], 80)

        wait_for("an answer of api", lambda: answer() == "8080 sidecar", seconds=90)


def virtual_address(mesh, name):
    def assigned():
        chain = mesh.back(mesh.agent.get, f"/v1/discovery-chain/{name}")["Chain"]
        return chain.get("AutoVirtualIPs")

    return wait_for(f"an address for {name}", assigned)[0]


def test_names_that_only_resolvers_define_carry_traffic(mesh):
    mesh.write("service-resolver", "alias", Redirect={"Service": "api"})
    mesh.write("service-resolver", "gone", Failover={"*": {"Service": "api"}})
    for name in ("alias", "gone"):
        mesh.until("8080 sidecar", virtual_address(mesh, name), 80)


def test_a_manual_virtual_address_is_mapped_until_it_is_withdrawn(mesh):
    for addresses, expected in (([OUTSIDE], "8080 sidecar"), ([], "9090 direct")):
        body = {"ServiceName": "api", "ManualVIPs": addresses}
        mesh.back(mesh.agent.put, "/v1/internal/service-virtual-ip", body)
        mesh.until(expected, OUTSIDE, OUTSIDE_PORT)


def test_a_second_redirect_replaces_the_rules_and_excludes_exposed_ports(mesh):
    rules = mesh.front.run("iptables -t nat -S")
    assert rules.count("-A PREROUTING") == 1
    assert "--to-ports 1\n" not in rules
    assert f"--dport {EXPOSED_PORT} -j RETURN" in mesh.back.run("iptables -t nat -S")


def test_other_addresses_pass_through_unless_only_the_mesh_is_allowed(mesh):
    for host in (OUTSIDE, BACK6):
        mesh.until("9090 direct", host, OUTSIDE_PORT)
    mesh.write("mesh", "mesh", TransparentProxy={"MeshDestinationsOnly": True})
    for host in (OUTSIDE, BACK6):
        mesh.until("", host, OUTSIDE_PORT)
    mesh.until("8080 sidecar", mesh.api, 80)
    assert mesh.call(OUTSIDE, OUTSIDE_PORT + 1) == "9091 direct"
    assert mesh.call(OUTSIDE, OUTSIDE_PORT, APPLICATION + 1) == "9090 direct"
    mesh.write("mesh", "mesh")


def test_an_instance_is_dialed_directly_only_if_configured(mesh):
    mesh.write("service-defaults", "api", TransparentProxy={"DialedDirectly": True})
    mesh.until("8080 sidecar", BACK, API_PORT)
    mesh.write("service-defaults", "api")
    wait_for("passthrough", lambda: mesh.call(BACK, OUTSIDE_PORT) == "9090 direct")


def test_the_application_port_is_closed_to_plaintext_unless_permissive(mesh):
    def plaintext(host):
        with socket.create_connection((host, API_PORT), timeout=5) as connected:
            connected.sendall(b"hello, no TLS\r\n")
            try:
                return connected.recv(100)
            except ConnectionError:
                return b""

    for host in (BACK, BACK6):
        assert b"8080" not in mesh.front(plaintext, host)
    mesh.write("mesh", "mesh", AllowEnablingPermissiveMutualTLS=True)
    mesh.write("service-defaults", "api", MutualTLSMode="permissive")
    wait_for("permissive mode", lambda: mesh.front(plaintext, BACK) == b"8080 sidecar")
    for host in (BACK, BACK6):
        assert mesh.call(host, API_PORT, uid=0) == "8080 sidecar"  # the server speaks first
    mesh.until("8080 sidecar", mesh.api, 80)


def client_hello(name):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(
            incoming, outgoing, server_hostname=name
        ).do_handshake()
    return outgoing.read()


@pytest.mark.needs_envoy
def test_external_destinations_go_through_the_terminating_gateway(mesh, tmp_path):
    """Nothing is passed through, and host names are dialed at an address without a server."""
    tls, http, unused = 9443, 9080, "10.99.0.77"

    def reply_to(host, port, *chunks):
        return mesh.front.as_user(APPLICATION, read_banner, host, port, *chunks)

    def get(host, path="/"):
        request = f"GET {path} HTTP/1.1\r\nHo", f"st: {host}:{http}\r\n\r\n"
        return reply_to(unused, http, *(each.encode() for each in request))

    def destination(name, protocol, port, *addresses):
        where = {"Addresses": addresses, "Port": port}
        mesh.write("service-defaults", name, Protocol=protocol, Destination=where)
        mesh.back(intend, mesh.agent, "web", name, "allow")

    with ExitStack() as stack:
        mesh.back(serve, stack, tls, Listener)
        mesh.back(serve, stack, http, Reflect)
        opened = f"iptables -t nat -%s PREROUTING -p tcp -m multiport --dports 8443,{tls} -j RETURN"
        mesh.back.run(opened % "I")
        stack.callback(mesh.back.run, opened % "D")
        stack.callback(mesh.write, "mesh", "mesh")
        mesh.write("mesh", "mesh", TransparentProxy={"MeshDestinationsOnly": True})
        destination("db", "tcp", tls, OUTSIDE, BACK6)
        destination("vault", "tcp", tls, "localhost")
        destination("site", "http", http, "LocalHost")
        mesh.write("terminating-gateway", "exit", Services=[{"Name": "db"}, {"Name": "*"}])
        flags = ["-gateway=terminating", "-register", "-service=exit", f"-address={BACK}:8443"]
        gateway = Envoy(mesh.agent, flags, tmp_path)
        stack.callback(gateway.stop)
        mesh.back(gateway.start)

        hello, other = client_hello("localhost"), client_hello("other.test")
        wait_for("an IP address", lambda: reply_to(OUTSIDE, tls, hello) == OUTSIDE, seconds=30)
        wait_for("an IPv6 address", lambda: reply_to(BACK6, tls, hello) == BACK6)
        wait_for("an SNI", lambda: reply_to(unused, tls, hello[:20], hello[20:]) == "127.0.0.1")
        wait_for("a Host", lambda: get("localhost").startswith("HTTP/1.1 200"))
        assert reply_to(unused, tls, other) == ""
        assert not get("other.test").startswith("HTTP/1.1 200")
        assert reply_to(OUTSIDE, OUTSIDE_PORT) == ""
        # the application closes without reading, and that reset can overtake its banner
        wait_for("a mesh service", lambda: reply_to(mesh.api, tls, hello).startswith("8080 "))

        legacy = {"Node": "out", "Address": OUTSIDE, "Service": {"Service": "legacy", "Port": tls}}
        mesh.back(mesh.agent.put, "/v1/catalog/register", legacy)
        mesh.back(intend, mesh.agent, "web", "legacy", "allow")
        virtual = virtual_address(mesh, "legacy")
        wait_for("a linked service", lambda: reply_to(virtual, 80, hello) == OUTSIDE)

        rules = [
            {"Action": "deny", "HTTP": {"PathExact": "/"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        mesh.write("service-intentions", "site", Sources=[{"Name": "web", "Permissions": rules}])
        wait_for("the permissions", lambda: get("localhost").startswith("HTTP/1.1 403"))
        assert get("localhost", "/open").startswith("HTTP/1.1 200")
        mesh.back(intend, mesh.agent, "web", "db", "deny")
        wait_for("the denial", lambda: reply_to(OUTSIDE, tls, other) == "")

        mesh.write("mesh", "mesh")
        wait_for("passthrough", lambda: reply_to(BACK, tls, other) == BACK)
        assert reply_to(BACK, tls, hello) == "127.0.0.1"

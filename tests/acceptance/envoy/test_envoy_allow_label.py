"""A real Envoy enforces the label ``lictor.allow`` at the declared port and at the other ports."""

import socket
import ssl
import subprocess
import threading
from contextlib import ExitStack, closing, suppress

import pytest
from support.envoy import Envoy, xds_agent
from support.namespaces import Namespace
from support.polling import wait_for
from support.sidecars import TIMEOUT

from lictor.connect.intentions.allow_label import CONFIG_KEY, LABEL
from lictor.connect.proxycfg.neighbors import OWN_ADDRESSES
from lictor.connect.records import INBOUND_PORT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_envoy,
    pytest.mark.needs_root,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(300),
]

DB, NEIGHBOR = "10.99.0.1", "10.99.0.2"
SIDECAR, DECLARED, METRICS, ADMIN = 21000, 5432, 9187, 9188
RULES = f"""table ip test {{ chain output {{ type nat hook output priority -100;
    ip saddr {NEIGHBOR} tcp dport != {SIDECAR} redirect to :15006
}}; }}"""
BANNER = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
REQUEST = b"GET / HTTP/1.1\r\nhost: db\r\n\r\n"


def serve(listener, speaks_first):
    with suppress(OSError):  # the test closes the listener
        while True:
            connection = listener.accept()[0]
            threading.Thread(target=answer, args=(connection, speaks_first), daemon=True).start()


def answer(connection, speaks_first):
    with connection, suppress(OSError):  # Envoy resets a denied connection
        if speaks_first:
            connection.sendall(BANNER)
        while connection.recv(4096):
            connection.sendall(BANNER)


def identity_of(agent, name, directory):
    leaf, path = agent.get(f"/v1/agent/connect/ca/leaf/{name}"), directory / f"{name}.pem"
    path.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(path)
    return context


def connect(context, port):
    return context.wrap_socket(socket.create_connection((DB, port), 5, (NEIGHBOR, 0)))


def is_answered(connection, request):
    try:
        connection.sendall(request)
        return connection.recv(4096).startswith(b"HTTP/1.1 200")
    except OSError:
        return False


def play(directory, protocol):
    with ExitStack() as stack:
        subprocess.run(["nft", "-f", "-"], input=RULES, text=True, check=True, timeout=TIMEOUT)
        stack.callback((agent := xds_agent(directory)).kill)
        for port in (DECLARED, METRICS, ADMIN):
            listener = stack.enter_context(socket.create_server((DB, port)))
            speaks_first = port != DECLARED or protocol == "tcp"
            threading.Thread(target=serve, args=(listener, speaks_first), daemon=True).start()
        config = {"protocol": protocol, INBOUND_PORT: 15006, OWN_ADDRESSES: DB}
        config[CONFIG_KEY] = f"web, prometheus:{METRICS}, api:{DECLARED}, *--ops:{ADMIN}"
        proxy = {"DestinationServiceName": "db", "Config": config}
        proxy |= {"LocalServiceAddress": DB, "LocalServicePort": DECLARED}
        sidecar = {"Name": "db-proxy", "Kind": "connect-proxy", "Address": DB, "Port": SIDECAR}
        agent.put("/v1/agent/service/register", sidecar | {"Proxy": proxy})
        stack.callback((envoy := Envoy(agent, ["-proxy-id=db-proxy"], directory)).kill)
        envoy.start()
        names = ("web", "prometheus", "api", "blog", "cron--ops")
        callers = {name: identity_of(agent, name, directory) for name in names}

        def gets_in(name, port):
            request = REQUEST if port == SIDECAR and protocol == "http" else b""
            with suppress(OSError), connect(callers[name], port) as connection:
                return is_answered(connection, request)
            return False

        def ports_of(name):
            return {port for port in (SIDECAR, METRICS, ADMIN) if gets_in(name, port)}

        wait_for("the listeners", lambda: len(ports_of("web")) == 3, seconds=TIMEOUT)
        assert [ports_of(name) for name in names[1:]] == [{METRICS}, {SIDECAR}, set(), {ADMIN}]

        def denied_by_label():
            flows = agent.get("/v1/lictor/flows")
            return {flow["Source"] for flow in flows if LABEL in flow.get("Rule", "")}

        wait_for("the flows", lambda: denied_by_label() == set(names[1:]), seconds=60)

        scraper = stack.enter_context(connect(callers["prometheus"], METRICS))
        bystander = stack.enter_context(connect(callers["web"], METRICS))
        assert is_answered(scraper, b"")
        deny = {"Name": "prometheus", "Action": "deny"}
        agent.put("/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": [deny]})
        wait_for("the revocation", lambda: not is_answered(scraper, REQUEST), seconds=TIMEOUT)
        wait_for("the denial", lambda: not ports_of("prometheus"), seconds=TIMEOUT)
        assert is_answered(bystander, REQUEST)


@pytest.mark.parametrize("protocol", ["tcp", "http"])
def test_a_caller_gets_no_byte_from_a_port_that_its_entry_lacks(tmp_path, protocol):
    with closing(Namespace()) as network:
        for host in (DB, NEIGHBOR):
            network.run(f"ip address add {host}/32 dev lo")
        network(play, tmp_path, protocol)

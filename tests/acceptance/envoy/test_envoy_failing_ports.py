"""The doctor names the container and the port at which the calls of a real Envoy fail.

One network namespace has the addresses of two containers, and only ``web`` has a running sidecar.
"""

import re
import socket
import ssl
import subprocess
from contextlib import ExitStack, closing, suppress

import msgspec
import pytest
from support.envoy import Envoy, xds_agent
from support.namespaces import Namespace
from support.polling import wait_for
from support.sidecars import TIMEOUT

from lictor.connect.proxycfg.neighbors import NEIGHBORS, OWN_ADDRESSES, Neighbors
from lictor.connect.proxycfg.snapshot import Neighbor
from lictor.connect.records import CONTAINER_NAME, INBOUND_PORT
from lictor.registry.doctor.containers import NOT_ADMITTED, NOT_LISTENING, PROXY_LOGS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.needs_envoy,
    pytest.mark.needs_root,
    pytest.mark.needs_iproute2,
    pytest.mark.needs_nftables,
    pytest.mark.no_fork,
    pytest.mark.timeout(300),
]

WEB, DB, APPLICATION, SIDECAR = (f"10.99.0.{at}" for at in range(1, 5))
"""A call from ``APPLICATION`` is one of web's program, and one from ``SIDECAR`` is a neighbor's."""
OWN, CLOSED, PUBLIC = 9090, 9091, 9092
RULES = f"""table ip test {{ chain output {{ type nat hook output priority -100;
    ip saddr {APPLICATION} meta l4proto tcp redirect to :15001
    ip saddr {SIDECAR} meta l4proto tcp redirect to :15006
}}; }}"""


def register(agent, name, host, **config):
    config |= {"bind_port": 21000, INBOUND_PORT: 15006, OWN_ADDRESSES: host}
    proxy = {"DestinationServiceName": name, "Mode": "transparent", "Config": config}
    sidecar = {"Name": f"{name}-proxy", "Kind": "connect-proxy", "Address": host, "Port": 21000}
    meta = {CONTAINER_NAME: f"shop-{name}-1"}
    agent.put("/v1/agent/service/register", sidecar | {"Proxy": proxy, "Meta": meta})


def identity_of(agent, name, directory):
    leaf, path = agent.get(f"/v1/agent/connect/ca/leaf/{name}"), directory / "leaf.pem"
    path.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(path)
    return context


def call(source, target, context=None):
    with (
        suppress(OSError),
        socket.create_connection(target, 2, (source, 0)) as plain,
        context.wrap_socket(plain) if context else plain as connection,
    ):
        connection.recv(1)


def check(agent, code):
    return next(it for it in agent.get("/v1/lictor/doctor")["Checks"] if it["Code"] == code)


def play(directory):
    with ExitStack() as stack:
        subprocess.run(["nft", "-f", "-"], input=RULES, text=True, check=True, timeout=TIMEOUT)
        stack.callback((agent := xds_agent(directory)).kill)
        db = Neighbor(proxy_id="db-proxy", hosts=(DB,), public=(PUBLIC,))
        neighbors = Neighbors({"db": ()}, containers={"db": (db,)})
        register(agent, "db", DB)
        register(agent, "web", WEB, **{NEIGHBORS: msgspec.json.encode(neighbors).decode()})
        stack.callback((envoy := Envoy(agent, ["-proxy-id=web-proxy"], directory)).kill)
        envoy.start()
        context, found = identity_of(agent, "db", directory), {}

        def failing():
            call(SIDECAR, (WEB, OWN), context)
            for target in ((DB, CLOSED), (DB, PUBLIC)):
                call(APPLICATION, target)
            found.clear()
            for it in check(agent, "container-port-failing")["Findings"]:
                port, name = re.search(r"port (\d+) .* (shop-\S+)", it["Cause"]).groups()
                found[int(port)] = (name, it["Fix"], "refused" in it["Cause"])
            return set(found)

        wait_for("the findings", lambda: failing() == {OWN, CLOSED, PUBLIC}, seconds=TIMEOUT)
        not_admitted = NOT_ADMITTED.format(proxy_log=PROXY_LOGS["container"])
        assert found == {
            OWN: ("shop-web-1", NOT_LISTENING, True),
            CLOSED: ("shop-db-1", not_admitted, True),
            PUBLIC: ("shop-db-1", not_admitted, True),
        }
        assert check(agent, "instance-unreachable")["Status"] == "skipped"
        for address in ((WEB, OWN), (DB, PUBLIC)):
            stack.enter_context(socket.create_server(address, backlog=1000))
        wait_for("the end of two findings", lambda: failing() == {CLOSED}, seconds=TIMEOUT)


def test_a_port_is_named_with_its_container_until_a_call_succeeds(tmp_path):
    with closing(Namespace()) as network:
        for host in (WEB, DB, APPLICATION, SIDECAR):
            network.run(f"ip address add {host}/32 dev lo")
        network(play, tmp_path)

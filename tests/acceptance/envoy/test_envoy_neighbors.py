"""A real Envoy picks the right filter chain of a container's outbound listener."""

import json
import socket
import ssl
import subprocess
from contextlib import suppress

import pytest
from msgspec.structs import replace
from support.envoy import oldest_envoy
from support.mesh.authority import DOMAIN, uri
from support.mesh.worker import upstream
from support.polling import wait_for
from support.processes import free_port

from lictor.connect.envoy.launch import packaged_binary
from lictor.connect.proxycfg.snapshot import Address, Neighbor
from lictor.connect.xds.client import Client
from lictor.connect.xds.resources import neighbors
from lictor.connect.xds.resources.base import extension, socket_address
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters

pytestmark = [pytest.mark.slow, pytest.mark.needs_envoy]

RESERVED, CONTAINER, VIRTUAL, OUTSIDE = HOSTS = [f"127.0.0.{at}" for at in range(1, 5)]


def telling_chains(listener, ports):
    """A bootstrap with ``listener`` at these ports. Each filter chain answers with its name."""
    message = "filters.network.direct_response.v3.Config"
    chains = [
        each | {"filters": [extension("name", message, response={"inline_string": each["name"]})]}
        for each in listener["filter_chains"]
    ]
    first, *others = ({"address": socket_address(host, it)} for host in HOSTS for it in ports)
    own = listener | first | {"additional_addresses": others, "filter_chains": chains}
    return json.dumps({"static_resources": {"listeners": [own]}})


def chain_for(host, port, sent=b""):
    with socket.create_connection((host, port), timeout=10) as connection:
        connection.sendall(sent)
        return connection.recv(200).decode()


def client_hello(name):
    sent = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


@pytest.mark.parametrize(
    "binary", [packaged_binary, pytest.param(oldest_envoy, marks=pytest.mark.needs_oldest_envoy)]
)
def test_the_address_the_port_and_the_requested_name_choose(binary, monkeypatch):
    monkeypatch.setattr(neighbors, "NEVER_PASSED_THROUGH", RESERVED)  # all hosts are on loopback
    declared, other, public, named = ports = [free_port() for _ in range(4)]
    cache = upstream(
        virtual_addresses=(VIRTUAL,),
        neighbor_addresses=(Address(host=CONTAINER, port=declared),),
        containers=(Neighbor(proxy_id="1", hosts=(CONTAINER,), public=(declared, public)),),
        identity=uri("cache"),
    )
    by_sni = upstream(name="a", external=Address(host="a.example", port=named))
    by_host = replace(
        by_sni, name="b", protocol="http", external=Address(host="b.example", port=named)
    )
    context = Context(client=Client(node_id="web"), trust_domains=(DOMAIN,))
    upstreams = list(neighbors.with_other_ports([cache, by_sni, by_host]))
    *_, listener = neighbors.outbound_listener(context, 15001, upstreams, Filters())
    request, outside = b"GET / HTTP/1.1\r\nHost: b.example\r\n\r\n", "original-destination"
    expected = {
        (CONTAINER, declared): f"upstream:cache@{CONTAINER}:{declared}",
        (CONTAINER, other): "upstream:cache@other-ports",
        (CONTAINER, public): neighbors.PUBLIC_PORTS,
        (VIRTUAL, other): "upstream:cache",
        (RESERVED, declared): neighbors.REFUSED,
        (OUTSIDE, declared): outside,
        (OUTSIDE, named, client_hello("a.example")): f"destinations:{named}:a.example",
        (OUTSIDE, named, client_hello("c.example")): outside,
        (OUTSIDE, named, request): f"destinations:{named}",
    }
    bootstrap = telling_chains(listener.config, ports)
    command = [binary(), "--disable-hot-restart", "--concurrency", "1", "-l", "error"]
    with subprocess.Popen([*command, "--config-yaml", bootstrap]) as envoy:
        try:
            wait_for("Envoy", lambda: envoy.poll() is not None or is_listening(OUTSIDE, named))
            assert [chain_for(*each) for each in expected] == list(expected.values())
        finally:
            envoy.kill()


def is_listening(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0

"""Which host a redirected connection asks for, and where it then goes."""

import ssl
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.proxy.policy.transparent import Destinations, Requested
from lictor.connect.proxy.worker.inspector import requested
from lictor.connect.proxycfg.snapshot import Address, Upstream

REQUEST = b"GET / HTTP/1.1\r\nX-Host: other.test\r\nhOST:  Api.Test.:80\r\n\r\nHost: body.test"


def client_hello(name):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing, server_hostname=name).do_handshake()
    return outgoing.read()


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (client_hello("API.test"), Requested("api.test")),
        (client_hello(None), Requested()),
        (REQUEST, Requested("api.test", http=True)),
        (b"GET / HTTP/1.0\r\n\r\n", Requested(http=True)),
        (b"SSH-2.0-client\r\n", Requested()),
        (b"", Requested()),
    ],
    ids=["sni", "no-sni", "host", "no-host", "other", "closed"],
)
def test_the_requested_host(data, expected):
    assert requested(data) == expected


def test_an_incomplete_message_is_waited_for():
    for whole in (client_hello("api.test"), REQUEST[: REQUEST.index(b"\r\n\r\n") + 4]):
        assert {requested(whole[:end]) for end in range(1, len(whole))} == {None}


@given(st.integers(0, 500), st.binary(min_size=1, max_size=4))
def test_a_damaged_hello_names_a_valid_host_or_none(at, damage):
    hello = client_hello("api.test")
    found = requested(hello[:at] + damage + hello[at + len(damage) :])
    assert found is None or found.host.isascii()


def test_an_address_precedes_a_name_and_a_name_counts_only_for_its_port_and_protocol():
    def upstream(host, protocol):
        outside = Address(host=host, port=443)
        return Upstream(name="x", bind=outside, protocol=protocol, external=outside)

    known = {"ip": upstream("192.0.2.1", "tcp"), "tls": upstream("a.test", "tcp")}
    destinations = Destinations(known | {"http": upstream("b.test", "http")}, mesh_only=True)
    other = Address(host="192.0.2.2", port=443)
    assert destinations.of(Address(host="192.0.2.1", port=443)).upstream == "ip"
    assert destinations.of(other) is None
    assert destinations.of(other, Requested("a.test")).upstream == "tls"
    assert destinations.of(other, Requested("b.test", http=True)).upstream == "http"
    assert destinations.of(other, Requested("b.test")).refusal
    assert destinations.of(Address(host="192.0.2.1", port=80), Requested("a.test")).refusal

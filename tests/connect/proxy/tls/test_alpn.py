"""What callers mean to speak: as OpenSSL writes it, in whatever pieces it comes."""

from __future__ import annotations

import ssl

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.mesh.authority import authority, uri
from support.mesh.worker import APP, PUBLIC, WorkerHarness, client_context, server_context

from lictor.connect.client.tls import authorizing_context
from lictor.connect.proxy.tls.alpn import preferred
from lictor.connect.proxy.tls.client_hello import MAX_RECORDS, offered
from lictor.connect.proxycfg.snapshot import Public


def hello(*protocols, name=None):
    """The first flight of OpenSSL's client."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if protocols:
        context.set_alpn_protocols(protocols)
    return first_flight(context, name)


def first_flight(context, name=None):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname=name)
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def in_records(flight, size):
    """``flight``, one record, as records of at most ``size`` bytes."""
    body = flight[5:]
    chunks = [body[at : at + size] for at in range(0, len(body), size)]
    return b"".join(flight[:3] + len(chunk).to_bytes(2) + chunk for chunk in chunks)


def test_the_client_uses_p256_whatever_the_host_prefers():
    groups, one_of_two_bytes, p256 = b"\x00\x0a", b"\x00\x04\x00\x02", b"\x00\x17"
    context = client_context(authority().leaf(uri("web")))
    assert groups + one_of_two_bytes + p256 in first_flight(context)


@pytest.mark.parametrize("protocols", [(), ("h2",), ("bogus", "http/1.1"), ("x" * 255,) * 9])
def test_reads_what_openssl_offers(protocols):
    encoded = tuple(each.encode() for each in protocols)
    assert offered(hello(*protocols, name="db.example")) == encoded
    flight = hello(*protocols)
    assert offered(in_records(flight, len(flight) // MAX_RECORDS + 1)) == encoded


def test_many_small_records_are_not_read_again_and_again():
    flight = in_records(hello("istio"), 1)
    assert offered(flight[: 6 * MAX_RECORDS - 1]) is None
    assert offered(flight[: 6 * MAX_RECORDS]) == ()
    assert offered(b"\x16\x03\x01\x00\x00" * MAX_RECORDS) == ()


def test_an_incomplete_client_hello_is_waited_for():
    flight = hello("h2")
    assert all(offered(flight[:length]) is None for length in range(len(flight)))
    assert offered(flight + b"more") == (b"h2",)


@given(content=st.binary(max_size=200), cut=st.integers(0, 600))
def test_any_input_is_parsed_without_an_error(content, cut):
    assert offered(b"GET " + content) == ()
    flight = bytearray(hello("h2", "http/1.1"))
    flight[cut : cut + len(content)] = content
    offered(bytes(flight))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_unsupported_alpn_is_rejected_first(version):
    def adjust(context):
        context.maximum_version = version
        context.set_alpn_protocols(["istio", "acme-tls/1"])

    world = WorkerHarness()
    peer = world.peer(authority().leaf(uri("web")), adjust=adjust)
    assert not peer.handshake_done
    assert "alert no application protocol" in str(peer.error)
    assert world.applications == []
    assert world.access_entries[-1].access.reason == "no application protocol"
    assert world.counts("lictor_proxy_handshakes_total") == {("inbound", "protocol"): 1}


@pytest.mark.parametrize(
    ("protocol", "offers", "agreed"),
    [
        ("tcp", ["h2"], "h2"),
        ("tcp", ["h2", "http/1.1"], "http/1.1"),
        ("grpc", ["http/1.1", "h2"], "h2"),
        ("http", ["h2", "http/1.1"], "http/1.1"),
        ("http", ["h2"], None),  # as a sidecar of Consul offers it, whatever it carries
        ("http", [], None),
    ],
)
def test_alpn_follows_the_service_protocol(protocol, offers, agreed):
    world = WorkerHarness()
    world.change(public=Public(bind=PUBLIC, app=APP, protocol=protocol))
    adjust = (lambda context: context.set_alpn_protocols(offers)) if offers else (lambda _: None)
    peer = world.peer(authority().leaf(uri("web")), adjust=adjust)
    assert peer.handshake_done
    assert not peer.cut_off
    assert peer.tls.selected_alpn_protocol() == agreed
    assert agreed is None or agreed in preferred(protocol)


def test_a_native_service_rejects_unsupported_alpn():
    newest = server_context(authority().leaf(uri("db")))
    context = authorizing_context(
        ssl.PROTOCOL_TLS_SERVER, lambda: newest, lambda _: pytest.fail("judged")
    )
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    stream = context.wrap_bio(incoming, outgoing, server_side=True)
    flight = hello("istio")
    incoming.write(flight[:50])
    with pytest.raises(ssl.SSLWantReadError):
        stream.do_handshake()
    incoming.write(flight[50:])
    with pytest.raises(ssl.SSLError, match="no application protocol"):
        stream.do_handshake()
    assert outgoing.read().endswith(b"\x02\x78")

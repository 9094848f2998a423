"""Inbound requests: each is authorized, gets the caller's identity, and is answered in order."""

import hashlib
import re
import ssl
from itertools import pairwise

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from support.mesh.authority import authority, uri
from support.mesh.http_callee import (
    ADMIN,
    ALL,
    FINE,
    READING,
    WEB,
    answered,
    forwarded_request,
    get,
    received_by,
    serving,
)
from support.mesh.worker import APP, PUBLIC, Peer, another_root, client_context

from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Permission
from lictor.connect.proxy.http.interfaces import REQUEST_TIMEOUT
from lictor.connect.proxy.http.parser import MAX_HEAD
from lictor.connect.proxy.http.session import HEAD_TIMEOUT, IDLE_TIMEOUT
from lictor.connect.proxy.ipc import Drain
from lictor.connect.proxycfg.snapshot import Policy, Rule

NONE = Rule(source="web", destination="db", action="deny")


@pytest.fixture
def world():
    """A worker that allows every request of ``web``."""
    return serving()


def cut(raw, offsets):
    """``raw`` in pieces."""
    offsets = sorted({0, len(raw), *(each % len(raw) for each in offsets)})
    return [raw[one:other] for one, other in pairwise(offsets)]


def outcomes(world):
    return [
        (each.access.status, each.access.outcome, each.access.path)
        for each in world.access_entries
        if each.access.protocol == "http"
    ]


def test_an_allowed_request_is_forwarded_with_its_identity():
    world = serving(WEB)
    peer = world.web().send(get("/a?b", "X-Forwarded-Client-Cert: URI=spiffe://x/admin"))
    shown = ssl.PEM_cert_to_DER_cert(authority().leaf(uri("web")).cert_pem)
    head = forwarded_request(world).decode()
    assert head.startswith("GET /a?b HTTP/1.1\r\nHost: db\r\nx-forwarded-client-cert: By=")
    assert f"By={uri('db')};Hash=" in head
    assert f";URI={uri('web')}\r\n\r\n" in head
    assert head.count("spiffe://x/admin") == 0
    assert len(hashlib.sha256(shown).hexdigest()) == len(head.split("Hash=")[1].split(";")[0])
    assert answered(world, peer) == FINE


@pytest.mark.parametrize("offsets", [(), (5,), (-2,), (5, -2, -1)])
def test_each_part_of_a_response_but_the_last_is_acknowledged_at_once(world, offsets):
    peer = world.web().send(get("/"))
    assert b"".join(answered(world, peer, part) for part in cut(FINE, offsets)) == FINE
    assert world.applications[-1].acknowledgements == len(offsets)


@pytest.mark.parametrize(("request_timeout", "status"), [(15.0, 504), (3.0, 504), (0.0, None)])
def test_the_request_timeout_applies_until_the_response_starts(world, request_timeout, status):
    world.change(public=replace(world.snapshot.public, request_timeout=request_timeout))
    peer = world.web().send(get("/"))
    world.pass_time(request_timeout - 0.1 if request_timeout else 100.0)
    assert received_by(peer) == b""
    world.pass_time(0.2)
    assert received_by(peer).startswith(b"HTTP/1.1 504 " if status else b"")


def test_a_denied_request_gets_403_and_the_connection_stays_open():
    world = serving(WEB)
    peer = world.web().send(get("/admin/x"))
    assert received_by(peer).startswith(b"HTTP/1.1 403 Forbidden\r\n")
    assert world.applications == []
    assert outcomes(world) == [(403, "denied", "/admin/x")]
    assert world.access_entries[-1].access.reason == "web => db denies it by its HTTP permission 1"
    assert world.counts("lictor_proxy_denials_total") == {("web", "web => db", "7"): 1}
    peer.send(get("/fine"))
    assert forwarded_request(world).startswith(b"GET /fine ")


@pytest.mark.parametrize(
    "spelling",
    [
        "/admin",
        "//admin",
        "/./admin",
        "/x/../admin",
        "/%61dmin",
        "/x/%2e%2e/admin",
        "/admin/../admin",
    ],
)
def test_path_encoding_cannot_bypass_a_permission(spelling):
    world = serving(WEB)
    assert received_by(world.web().send(get(spelling))).startswith(b"HTTP/1.1 403 ")
    assert world.applications == []


def test_a_deny_regex_applies_to_paths_of_any_length():
    admin = Permission(action="deny", http=HTTPPermission(path_regex="/admin/.*"))
    world = serving(Rule(source="web", destination="db", permissions=(admin, READING)))
    peer = world.web()
    for length in (1, MAX_HEAD // 2):
        assert received_by(peer.send(get("/admin/" + "x" * length))).startswith(b"HTTP/1.1 403 ")


@pytest.mark.parametrize("spelling", ["/x%2f..%2fadmin", "/..;/admin", "/%2561dmin", "/x\\admin"])
def test_ambiguous_paths_are_refused_if_permissions_match_on_paths(spelling):
    world = serving(WEB)
    assert received_by(world.web().send(get(spelling))).startswith(b"HTTP/1.1 400 ")
    world = serving(ALL)
    world.web().send(get(spelling))
    assert forwarded_request(world)


def test_ambiguous_headers_are_refused_if_permissions_match_on_them():
    of_a = HTTPPermission(header=(HeaderPermission(name="X-Tenant", exact="a"),))
    rule = Rule(
        source="web", destination="db", permissions=(Permission(action="allow", http=of_a),)
    )
    twice = get("/", "X-Tenant: a", "X_Tenant: b")
    world = serving(rule)
    peer = world.web()
    assert received_by(peer.send(twice)).startswith(b"HTTP/1.1 400 ")
    assert world.applications == []
    peer.send(get("/", "X-Tenant: a", "X_Other: b"))
    assert b"X_Other: b" in forwarded_request(world)
    world = serving(ALL)
    world.web().send(twice)
    assert b"X_Tenant: b" in forwarded_request(world)


def test_a_policy_change_applies_to_an_open_connection():
    world = serving(ALL)
    peer = world.web().send(get("/1"))
    assert answered(world, peer) == FINE
    world.change(policy=Policy(rules=(NONE,)))
    assert received_by(peer.send(get("/2"))).startswith(b"HTTP/1.1 403 ")
    world.change(policy=Policy(rules=(ALL,)))
    peer.send(get("/3"))
    assert b"GET /3 " in forwarded_request(world)


def test_a_service_without_an_allow_rule_gets_403():
    world = serving(ALL)
    peer = world.peer(authority().leaf(uri("api"))).send(get())
    assert b"\r\n\r\nRBAC: access denied" in received_by(peer)


def test_connections_to_the_application_are_used_again(world):
    peer = world.web()
    for _ in range(3):
        peer.send(get())
        assert answered(world, peer) == FINE
    assert len(world.applications) == 1


def test_pipelined_requests_are_answered_in_order_one_at_a_time():
    world = serving(WEB)
    peer = world.web().send(get("/1") + get("/admin") + get("/3"))
    assert forwarded_request(world).startswith(b"GET /1 ")
    first = answered(world, peer)
    assert first.startswith(FINE + b"HTTP/1.1 403 ")
    assert forwarded_request(world).startswith(b"GET /3 ")
    assert answered(world, peer) == FINE


def test_a_body_streams_through(world):
    peer = world.web().send(get("/", "Content-Length: 6", method="POST", body=b"abc"))
    assert forwarded_request(world).endswith(b"\r\n\r\nabc")
    peer.send(b"def" + get("/next"))
    assert forwarded_request(world) == b"def"
    assert answered(world, peer) == FINE
    assert forwarded_request(world).startswith(b"GET /next ")


def test_chunks_stream_both_ways(world):
    peer = world.web().send(
        get("/", "Transfer-Encoding: chunked", method="POST", body=b"3\r\nabc\r\n")
    )
    assert forwarded_request(world).endswith(b"Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
    peer.send(b"0\r\n\r\n")
    assert forwarded_request(world) == b"0\r\n\r\n"
    answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    assert answered(world, peer, answer) == answer
    assert answered(world, peer, b"2\r\nok\r\n0\r\n\r\n") == b"2\r\nok\r\n0\r\n\r\n"


def test_a_close_delimited_response_is_chunked(world):
    peer = world.web().send(get())
    answered(world, peer, b"HTTP/1.1 200 OK\r\n\r\nab")
    world.applications[0].close()
    assert received_by(peer) == b"0\r\n\r\n"
    peer.send(get())
    assert len(world.applications) == 2


@pytest.mark.parametrize(
    ("method", "answer"),
    [
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n"),
        ("GET", b"HTTP/1.1 204 No Content\r\n\r\n"),
        ("GET", b"HTTP/1.1 304 Not Modified\r\nContent-Length: 99\r\n\r\n"),
    ],
)
def test_an_answer_without_a_body_is_not_waited_for(world, method, answer):
    peer = world.web()
    for _ in range(2):
        peer.send(get(method=method))
        assert answered(world, peer, answer) == answer
    assert len(world.applications) == 1


def test_100_continue_comes_from_the_application(world):
    peer = world.web()
    peer.send(get("/", "Expect: 100-continue", "Content-Length: 3", method="PUT"))
    assert b"Expect: 100-continue\r\n" in forwarded_request(world)
    interim = b"HTTP/1.1 100 Continue\r\n\r\n"
    assert answered(world, peer, interim) == interim
    peer.send(b"abc")
    assert forwarded_request(world) == b"abc"
    assert answered(world, peer) == FINE


def test_a_denied_client_need_not_send_its_body():
    world = serving(WEB)
    peer = world.web()
    peer.send(get("/", "Expect: 100-continue", "Content-Length: 3", method="PUT"))
    assert received_by(peer).startswith(b"HTTP/1.1 403 ")
    assert peer.closed


def test_a_client_denied_mid_upload_gets_its_response():
    world = serving(WEB, capacity=1 << 20)
    peer = world.web()
    peer.tls.write(get("/", "Content-Length: 900000", method="PUT"))
    for _ in range(800):
        peer.tls.write(bytes(1000))  # small records, as Go begins
    peer.end.send(peer.outgoing.read())
    assert received_by(peer).startswith(b"HTTP/1.1 403 ")
    assert peer.closed


def test_a_websocket_is_a_tunnel_after_the_verdict():
    world = serving(WEB)
    peer = world.web().send(get("/chat", "Connection: Upgrade", "Upgrade: websocket"))
    assert b"Connection: upgrade\r\nUpgrade: websocket\r\n" in forwarded_request(world)
    head = (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\nhi"
    )
    assert answered(world, peer, head).endswith(b"\r\n\r\nhi")
    peer.send(b"\x81\x00GET /admin HTTP/1.1\r\n\r\n")
    assert forwarded_request(world) == b"\x81\x00GET /admin HTTP/1.1\r\n\r\n"
    assert answered(world, peer, b"\x00\xff") == b"\x00\xff"
    world.change(policy=Policy(rules=(WEB,), index=9))
    assert answered(world, peer, b"still") == b"still"
    world.change(policy=Policy(rules=(NONE,)))
    peer.pump()
    assert peer.cut_off
    assert world.applications[0].was_reset


def test_an_endless_response_is_closed_when_its_intention_is_revoked():
    world = serving(ALL)
    stream, short = world.web().send(get("/events")), world.web().send(get("/"))
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    event = b"3\r\none\r\n"
    assert answered(world, stream, head + event, 0) == head + event
    world.change(policy=Policy(rules=(ALL,), index=9))
    world.pass_time(1.1)
    assert answered(world, stream, event, 0) == event
    world.change(policy=Policy(rules=(NONE,)))
    assert answered(world, short, number=1) == FINE
    assert answered(world, stream, event, 0) == event
    world.pass_time(1.1)
    assert stream.pump().cut_off
    assert world.applications[0].was_reset
    assert outcomes(world)[-1] == (200, "denied", "/events")


def test_a_tunnel_ends_when_the_application_does(world):
    peer = world.web().send(get("/", "Connection: Upgrade", "Upgrade: x"))
    answered(world, peer, b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
    world.applications[0].close()
    peer.pump()
    assert peer.closed


def test_a_tunnel_ends_when_the_caller_does(world):
    peer = world.web().send(get("/", "Connection: Upgrade", "Upgrade: x"))
    head = b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
    answered(world, peer, head)
    peer.send(b"last")
    peer.goodbye()
    assert forwarded_request(world).endswith(b"last")
    (app,) = world.applications
    assert (app.other_ended, app.was_reset) == (True, False)
    app.close()
    assert peer.pump().closed


def test_an_http2_upgrade_cannot_bypass_rbac(world):
    peer = world.web()
    peer.send(
        get("/", "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAA")
    )
    head = forwarded_request(world).lower()
    assert b"upgrade" not in head
    assert b"http2-settings" not in head
    answered(world, peer, b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
    assert outcomes(world) == [(502, "malformed", "/")]


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (get("/", "Content-Length: 3", "Transfer-Encoding: chunked", method="POST"), 400),
        (get("/", "Content-Length: 3", "Content-Length: 3", method="POST", body=b"abc"), 400),
        (get("/", "X: a\r\n folded"), 400),
        (b"GET / HTTP/1.1\nHost: db\n\nGET / HTTP/1.1\r\n\r\n", 400),
        (get("/a#b"), 400),
        (get("/", "X: " + "a" * MAX_HEAD), 431),
        (get("/", "Transfer-Encoding: chunked", method="POST", body=b"3\nabc"), 400),
        (get("db:80", method="CONNECT"), 501),
        (b"\x16\x03\x01\r\n\r\n", 400),
    ],
)
def test_a_malformed_request_is_answered_and_ends_reading(world, raw, status):
    peer = world.web()
    for chunk in cut(raw + get("/smuggled"), range(0, len(raw), 30_000)):
        peer.send(chunk)
    assert received_by(peer).startswith(b"HTTP/1.1 %d " % status)
    assert peer.closed
    assert all(b"smuggled" not in app.read() for app in world.applications)
    assert outcomes(world)[-1][:2] == (status, "malformed")


def test_a_head_that_takes_too_long_is_answered_408(world):
    peer = world.web().send(b"GET / HTTP/1.1\r\nHos")
    for _ in range(int(HEAD_TIMEOUT) - 1):
        world.pass_time(1)
        peer.send(b"t")
    assert received_by(peer) == b""
    world.pass_time(1.1)
    assert received_by(peer).startswith(b"HTTP/1.1 408 ")
    assert peer.closed


def test_an_idle_connection_is_closed_without_a_response(world):
    peer = world.web()
    world.pass_time(IDLE_TIMEOUT + 1)
    assert received_by(peer) == b""
    assert peer.closed


@pytest.mark.parametrize(("more", "outcome"), [(b"", "ok"), (b"GET /", "reset"), (get(), "reset")])
def test_a_close_without_close_notify_is_a_reset_only_during_a_request(world, more, outcome):
    peer = world.web().send(get())
    assert answered(world, peer) == FINE
    peer.send(more).end.close()
    world.settle()
    (labels,) = world.counts("lictor_proxy_connections_total")
    assert outcome in labels


def test_a_stalled_downstream_times_out(world):
    half = world.web().send(get("/", "Content-Length: 9", method="PUT", body=b"abc"))
    stalled, stream = world.web().send(get("/much")), world.web().send(get("/events"))
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n"
    assert answered(world, stream, answer, 2) == answer
    world.applications[1].send(answer)
    for _ in range(4):
        world.applications[1].send(bytes(50_000))
        world.settle()  # and its caller reads nothing
    world.pass_time(2 * IDLE_TIMEOUT)
    assert half.pump().cut_off
    assert [app.was_reset for app in world.applications] == [True, True, False]
    assert stalled.pump().cut_off
    assert answered(world, stream, b"still", 2) == b"still"


def test_a_silent_stream_ends_some_time_after_its_caller(world):
    peer = world.web().send(get("/events"))
    answered(world, peer, b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
    peer.goodbye()
    world.pass_time(2 * IDLE_TIMEOUT)
    assert world.applications[0].was_reset
    assert world.worker.state.connection_count == 0


def test_a_silent_application_times_out(world):
    peer = world.web().send(get())
    world.pass_time(REQUEST_TIMEOUT + 0.1)
    assert received_by(peer).startswith(b"HTTP/1.1 504 ")
    assert world.applications[0].was_reset
    assert outcomes(world) == [(504, "timeout", "/")]


def test_an_unreachable_application_gives_503(world):
    del world.io.outside[APP]
    peer = world.web().send(get())
    assert received_by(peer).startswith(b"HTTP/1.1 503 ")
    assert outcomes(world) == [(503, "unreachable", "/")]
    assert world.counts("lictor_proxy_retries_total") == {("db", "again"): 2, ("db", "given up"): 1}


def test_an_application_that_does_not_accept_is_504(world):
    world.io.silent.add(APP)
    peer = world.web().send(get())
    world.pass_time(5.1)
    assert received_by(peer).startswith(b"HTTP/1.1 504 ")


def test_only_idempotent_requests_are_retried(world):
    peer = world.web().send(get())
    world.applications[0].close()
    peer.pump()
    assert forwarded_request(world, 1).startswith(b"GET / ")
    assert answered(world, peer, number=1) == FINE
    peer.send(get(method="POST"))
    assert forwarded_request(world, 1).startswith(b"POST / ")
    world.applications[1].close()
    assert received_by(peer).startswith(b"HTTP/1.1 503 ")
    assert len(world.applications) == 2


def test_a_retried_empty_chunked_body_is_terminated(world):
    raw = get("/", "Transfer-Encoding: chunked", method="DELETE", body=b"0\r\n\r\n")
    peer = world.web().send(raw)
    first = forwarded_request(world)
    assert first.endswith(b"\r\n\r\n0\r\n\r\n")
    world.applications[0].close()
    peer.pump()
    assert forwarded_request(world, 1) == first


def test_a_truncated_response_closes_the_connection(world):
    peer = world.web().send(get())
    answered(world, peer, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab")
    world.applications[0].close()
    peer.pump()
    assert peer.cut_off
    assert outcomes(world) == [(200, "reset", "/")]


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"a" * MAX_HEAD + b"\r\n\r\n",
        b"SSH-2.0-OpenSSH\r\n\r\n",
    ],
)
def test_a_malformed_response_is_502(world, answer):
    peer = world.web().send(get())
    received = b""
    for at in range(0, len(answer), 30_000):
        received += answered(world, peer, answer[at : at + 30_000])
    assert received.startswith(b"HTTP/1.1 502 ")


def test_unsolicited_upstream_data_reaches_no_request(world):
    peer = world.web().send(get("/1"))
    assert answered(world, peer, FINE + FINE) == FINE
    peer.send(get("/2"))
    assert len(world.applications) == 2
    world.applications[1].send(FINE)
    assert received_by(peer) == FINE
    world.applications[1].send(FINE)  # while it idles
    world.settle()
    peer.send(get("/3"))
    assert len(world.applications) == 3


def test_a_response_that_precedes_a_reset_reaches_the_caller(world):
    peer = world.web().send(get("/", "Content-Length: 9", method="PUT", body=b"abc"))
    world.applications[0].send(b"HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
    world.applications[0].reset()
    response = received_by(peer)
    assert (response[:12], response[-2:]) == (b"HTTP/1.1 413", b"no")


def test_a_downstream_disconnect_cancels_its_request(world):
    peer = world.web().send(get("/", "Content-Length: 9", method="PUT", body=b"abc"))
    peer.end.reset()
    world.settle()
    assert world.applications[0].was_reset
    assert outcomes(world)[-1][1] == "reset"


def test_http_1_0_clients_get_a_close_delimited_response(world):
    peer = world.web().send(b"GET / HTTP/1.0\r\n\r\n")
    assert forwarded_request(world).startswith(b"GET / HTTP/1.1\r\nHost: localhost\r\n")
    answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
    assert answered(world, peer, answer) == b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok"
    assert peer.closed


def test_a_slow_caller_holds_up_the_application(world):
    peer = world.web().send(get())
    size = 3 << 20
    app = world.applications[0]
    app.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
    sent, held = 0, 0
    while held < 20:  # the caller reads nothing meanwhile
        try:
            sent += app.send(bytes(64 * 1024))
            held = 0
        except BlockingIOError:
            held += 1
        world.settle()
    assert sent < 1 << 20
    while sent < size:
        try:
            sent += app.send(bytes(min(64 * 1024, size - sent)))
        except BlockingIOError:
            peer.pump(2)
    for _ in range(20):
        peer.pump()
    assert len(peer.received.partition(b"\r\n\r\n")[2]) == size


def test_pipelining_pauses_while_the_client_does_not_read(world):
    """Each is written whole, so they would pile up here."""
    peer = world.web().send(get())
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + bytes(50_000)
    peer.tls.write(get() * 19)
    peer.end.send(peer.outgoing.read())
    world.settle()
    (app,), made = world.applications, 0
    while forwarded_request(world):
        app.send(answer)
        world.settle()  # and the caller reads nothing
        made += 1
    assert made <= 3
    peer.pump()
    while forwarded_request(world):
        app.send(answer)
        peer.pump()
    assert peer.received == answer * 20


def test_a_slow_caller_gets_its_last_answer_whole(world):
    peer = world.web().send(get("/", "Connection: close"))
    (app,), (connection,) = world.applications, world.worker.state.inbound
    app.send(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n" + bytes(50_000))
    world.settle()
    app.send(bytes(50_000))
    world.settle()
    world.pass_time(60)  # and the caller reads nothing
    assert connection in world.worker.state.inbound
    peer.pump(30)
    assert len(peer.received.partition(b"\r\n\r\n")[2]) == 100_000
    assert peer.closed
    peer.end.close()
    world.settle()
    assert connection not in world.worker.state.inbound


def test_a_slow_application_holds_up_the_caller(world):
    peer = world.web().send(get("/", f"Content-Length: {8 << 20}", method="PUT"))
    peer.tls.write(bytes(1 << 20))
    peer.tls.write(bytes(1 << 20))
    left = peer.outgoing.read()
    stuck = 0
    while left and stuck < 20:
        try:
            left = left[peer.end.send(left) :]
            stuck = 0
        except BlockingIOError:
            stuck += 1
        world.settle()
    assert left, "all of it was taken, though the application read nothing"


def test_draining_finishes_the_request_in_flight(world):
    idle, busy = world.web(), world.web().send(get())
    world.send(Drain())
    world.pass_time(1.1)
    idle.pump()
    assert idle.closed
    got = answered(world, busy)
    assert b"Connection: close" in got
    assert got.endswith(b"ok")
    assert busy.closed


def test_a_keep_alive_connection_survives_a_new_root_but_not_a_retired_one(world):
    peer, new = world.web(), another_root()
    world.change(leaf=new.leaf(uri("db")), roots_pem=(authority().pem, new.pem))
    assert b"Connection: close" not in answered(world, peer.send(get()))
    world.change(roots_pem=(new.pem,))
    assert answered(world, peer.send(get())).endswith(b"ok")
    assert peer.closed


def test_draining_answers_a_request_that_was_on_its_way(world):
    peer = world.web()
    world.send(Drain())
    got = answered(world, peer.send(get()))
    assert b"Connection: close" in got
    assert got.endswith(b"ok")
    assert peer.closed


@pytest.mark.parametrize("asks_again", [True, False])
def test_draining_allows_one_more_request_after_a_response_without_notice(world, asks_again):
    peer = world.web().send(get())
    (app,) = world.applications
    app.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no")
    world.settle()
    world.send(Drain())
    app.send(b"k")
    peer.pump()
    assert not peer.closed
    if asks_again:
        assert b"Connection: close" in answered(world, peer.send(get()))
    else:
        world.pass_time(1.1)
        peer.pump()
    assert peer.closed


def test_draining_includes_a_connection_that_was_in_its_handshake(world):
    end = world.io.call(PUBLIC)
    world.settle()
    world.send(Drain())
    peer = Peer(world, end, client_context(authority().leaf(uri("web"))))
    peer.pump()
    assert b"Connection: close" in answered(world, peer.send(get()))


def test_a_client_that_does_not_read_cannot_block_draining(world):
    world.web().send(get("/", "Connection: close"))
    (app,) = world.applications
    app.send(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n" + bytes(50_000))
    world.settle()
    app.send(bytes(50_000))
    world.settle()  # and the caller reads nothing
    world.send(Drain())
    world.pass_time(10.1)
    assert world.worker.done


def test_requests_are_counted_and_logged():
    world = serving(access_log=True)
    peer = world.web().send(get("/a?secret=1"))
    answered(world, peer)
    access = world.access_entries[-1].access
    assert (access.method, access.path, access.status) == ("GET", "/a", 200)
    assert (access.source, access.destination, access.sent_bytes) == ("web", "db", 2)
    assert access.reason == "web => db (allow, precedence 9)"
    assert world.counts("lictor_proxy_requests_total") == {("inbound", "web", "2xx"): 1}


TALK = (
    get("/1")
    + get("/2", "Content-Length: 5", method="POST", body=b"hello")
    + get("/admin")
    + get("/4", "Transfer-Encoding: chunked", method="POST", body=b"2\r\nhi\r\n1\r\n!\r\n0\r\n\r\n")
    + b"\r\n"
    + get("/5", "Connection: close")
)
BOTH = Rule(
    source="web",
    destination="db",
    permissions=(ADMIN, Permission(action="allow", http=HTTPPermission(path_prefix="/"))),
)


def talk(talk_cuts, answer_cuts):
    """The whole conversation, both directions cut at will: what each side has seen."""
    world = serving(BOTH)
    peer = world.web()
    answers = [
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1",
        b"HTTP/1.1 100 Continue\r\n\r\n"
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n2\r\n0\r\n\r\n",
        b"HTTP/1.1 204 No Content\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n5",
    ]
    seen = b""
    for chunk in cut(TALK, talk_cuts):
        peer.tls.write(chunk)
        peer.pump(1)
    for answer in answers:
        peer.pump(2)
        seen += b"".join(app.read() for app in world.applications)
        for chunk in cut(answer, answer_cuts):
            world.applications[-1].send(chunk)
            world.settle()
    peer.pump()
    return unchunked(seen), unchunked(peer.received), peer.closed


def unchunked(seen):
    """Chunks may be cut otherwise than they came: what they say is the same."""
    seen = re.sub(rb"Hash=\w+", b"", seen)  # of a leaf made for this once
    return re.sub(rb"[1-9]\r\n(.{1,3}?)\r\n", rb"\1", seen)


cuts = st.lists(st.integers(0, 2000), max_size=8)


@pytest.mark.slow
@settings(max_examples=20)
@given(cuts, cuts)
@example(list(range(len(TALK))), list(range(200)))
def test_forwarding_is_independent_of_read_boundaries(talk_cuts, answer_cuts):
    assert talk(talk_cuts, answer_cuts) == talk([], [])

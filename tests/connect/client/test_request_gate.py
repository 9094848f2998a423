"""What an application reads, and what its caller gets, through the request gate."""

from random import Random
from types import SimpleNamespace

import h2.config
import h2.connection
import h2.events
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lictor.connect.client.http1_gate import MAX_PIPELINED, MAX_REFUSALS, Admitted, HTTP1Gate
from lictor.connect.client.http2_frames import GOAWAY, HEADERS, SETTINGS, Frame, take_frames
from lictor.connect.client.http2_gate import PREFACE, HTTP2Gate
from lictor.connect.client.http_requests import Received, Refusal
from lictor.connect.client.request_gate import RequestGate
from lictor.connect.proxy.http.parser import MAX_HEAD, Malformed

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\nHTTP/1.1 200 OK"
UPGRADE = ("Connection: upgrade", "Upgrade: websocket")


def request(path, *fields, body=b""):
    return "\r\n".join([f"POST {path} HTTP/1.1", "Host: a", *fields, "", ""]).encode() + body


DENIED = request("/admin")


def authorize(head):
    if head.target == "/admin":
        return Refusal(403, {}, "denied")
    return Admitted(Received("web", head.method, head.target, (), 0), head.headers, {"x-role"})


def connection(size=MAX_HEAD, *, may_send_anything=False):
    """``read`` and ``write`` pass their bytes through one gate, ``size`` at a time."""
    sent, checked = bytearray(), []
    http1 = HTTP1Gate(authorize, sent.extend, MAX_HEAD)
    gate = RequestGate(
        http1, lambda: HTTP2Gate(check, sent.extend, MAX_HEAD, lambda: may_send_anything, Random(0))
    )

    def check(method, target, headers):
        checked.append((method, target, headers))
        kept = tuple(each for each in headers if each[0] != "forged")
        return authorize(SimpleNamespace(method=method, target=target, headers=kept))

    def pieces(content):
        return (content[at : at + size] for at in range(0, len(content), size))

    def read(content):
        rest = pieces(content)
        return b"".join(iter(lambda: gate.read(size, lambda _: next(rest, b"")), b""))

    def write(content):
        for each in pieces(content):
            gate.write(each)

    return SimpleNamespace(
        read=read, write=write, sent=sent, checked=checked, http1=http1, drain=gate.drain
    )


@given(st.lists(st.booleans(), max_size=5), st.integers(1, 300))
def test_pipelined_requests_are_answered_in_order_however_the_bytes_are_split(allowed, size):
    alone, own = connection(), connection(size)
    alone.read(DENIED)
    good, bad = (request(p, f"Content-Length: {len(DENIED)}", body=DENIED) for p in ("/", "/admin"))
    assert own.read(b"".join(good if each else bad for each in allowed)) == good * sum(allowed)
    response = b"HTTP/1.1 100 Continue\r\n\r\n" + OK
    own.write(response * sum(allowed))
    assert own.sent == b"".join(response if each else alone.sent for each in allowed)
    assert own.http1.open_requests == []


def test_only_an_accepted_upgrade_ends_the_checks():
    for response, readable in (
        (OK, b""),
        (b"HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", DENIED),
    ):
        own = connection()
        own.read(request("/", *UPGRADE))
        own.write(response)
        assert own.read(DENIED) == readable
    assert connection().read(request("/", *UPGRADE) + DENIED) == request("/", *UPGRADE)
    assert connection().read(request("/", UPGRADE[0], "Upgrade: h2c")) == request("/", UPGRADE[0])


def test_an_authorized_header_does_not_come_again_as_a_trailer():
    head = request("/", "Transfer-Encoding: chunked", body=b"1\r\na\r\n0\r\n")
    assert connection().read(head + b"X_Role: b\r\nSum: c\r\n\r\n") == head + b"Sum: c\r\n\r\n"


@pytest.mark.parametrize(
    ("content", "status"),
    [
        (request("/", "Content-Length: 5", "Transfer-Encoding: chunked"), 400),
        (DENIED.replace(b"\r", b""), 400),
        (request("/", "A: " + "a" * MAX_HEAD), 431),
        (request("/admin", "Expect: 100-continue", "Content-Length: 5"), 403),
    ],
    ids=range(4),
)
def test_nothing_is_read_after_a_request_whose_end_is_unclear(content, status):
    own = connection()
    assert own.read(content + request("/")) == b""
    assert (int(own.sent.split()[1]), own.http1.has_ended) == (status, True)


def test_refusals_do_not_pile_up_behind_a_slow_response():
    with pytest.raises(Malformed):
        connection().read(request("/") + DENIED * MAX_PIPELINED)


def test_refusals_do_not_pile_up_for_a_caller_that_never_reads():
    own = connection()
    own.read(DENIED * 2000)
    assert own.http1.has_ended
    assert own.sent.endswith(b"Connection: close\r\n\r\ndenied")


class HTTP2Pair:
    """A real client and a real server with the gate between them."""

    def __init__(self, size=MAX_HEAD):
        self.own, self.requests, self.trailers, self.statuses = connection(size), {}, [], {}
        self.client = h2.connection.H2Connection()
        self.server = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        self.client.initiate_connection()
        self.server.initiate_connection()

    def post(self, path, *headers, body=b"", trailers=(("sum", "1"),), **options):
        stream = self.client.get_next_available_stream_id()
        pseudo = {":method": "POST", ":scheme": "https", ":authority": "a", ":path": path}
        self.client.send_headers(stream, [*pseudo.items(), *headers], **options)
        self.client.send_data(stream, body)
        self.client.send_headers(stream, trailers, end_stream=True)
        return stream

    def exchange(self):
        for _ in range(3):
            for event in self.server.receive_data(self.own.read(self.client.data_to_send())):
                self._serve(event)
            self.own.write(self.server.data_to_send())
            for event in self.client.receive_data(bytes(self.own.sent)):
                if isinstance(event, h2.events.ResponseReceived):
                    self.statuses[event.stream_id] = int(dict(event.headers)[b":status"])
            self.own.sent.clear()

    def _serve(self, event):
        if isinstance(event, h2.events.RequestReceived):
            self.requests[event.stream_id] = event.headers[3:]
        elif isinstance(event, h2.events.DataReceived):
            self.server.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, h2.events.TrailersReceived):
            self.trailers += event.headers
            self.server.send_headers(event.stream_id, [(":status", "201")], end_stream=True)


@pytest.mark.parametrize("size", [7, MAX_HEAD])
def test_each_http2_request_is_checked(size):
    pair, long, host = HTTP2Pair(size), ("x", "~" * 20_000), ("host", "a")
    pair.post("/1", body=DENIED, priority_weight=9)
    pair.post("/3", long, body=DENIED)
    pair.exchange()
    assert pair.own.checked == [("POST", "/1", (host,)), ("POST", "/3", (long, host))]
    assert pair.requests == {1: [(b":path", b"/1")], 3: [(b":path", b"/3"), (b"x", b"~" * 20_000)]}


@given(st.lists(st.booleans(), max_size=6), st.integers(1, 300))
def test_a_refused_stream_does_not_disturb_the_others(allowed, size):
    pair = HTTP2Pair(size)
    streams = {pair.post("/" if each else "/admin", ("a", b"\xff")): each for each in allowed}
    pair.exchange()
    assert pair.statuses == {at: 201 if each else 403 for at, each in streams.items()}
    headers = [(b":path", b"/"), (b"a", b"\xff")]
    assert pair.requests == {at: headers for at, each in streams.items() if each}


def test_refused_bodies_do_not_use_up_the_window():
    pair = HTTP2Pair()
    for path in ["/admin"] * 50 + ["/"]:
        stream = pair.post(path, body=bytes(3000))
        pair.exchange()
    assert pair.statuses[stream] == 201


def test_an_http2_server_reads_only_the_admitted_headers_and_trailers():
    pair = HTTP2Pair()
    pair.post("/", ("forged", "1"), trailers=[("x_role", "b"), ("sum", "c")])
    pair.exchange()
    assert (pair.requests, pair.trailers) == ({1: [(b":path", b"/")]}, [(b"sum", b"c")])


def test_a_refusal_waits_for_the_end_of_a_header_block():
    pair, first, last = HTTP2Pair(), bytes(Frame(1, 0, 1, b"a")), bytes(Frame(9, 4, 1, b"b"))
    pair.exchange()
    pair.own.write(first)
    pair.post("/admin")
    pair.own.read(pair.client.data_to_send())
    pair.own.write(last)
    assert pair.own.sent.startswith(first + last)
    assert len(pair.own.sent) > len(first + last)


GET_ROOT, GET_ADMIN = b"\x82\x84", b"\x82\x04\x06/admin"


@pytest.mark.parametrize(
    "frames",
    [
        [Frame(1, 5, 3, GET_ADMIN), Frame(1, 5, 1, GET_ADMIN)],
        [Frame(1, 4, 1, GET_ROOT), Frame(1, 5, 1, GET_ADMIN)],
        [Frame(1, 5, 1, GET_ROOT + b"\x00\x05:PATH\x06/admin")],
        [Frame(1, 1, 1, GET_ROOT), Frame(9, 4, 3, b"")],
        [Frame(9, 4, 1, GET_ADMIN)],
        [Frame(5, 4, 1, bytes(4) + GET_ADMIN)],
        [Frame(1, 13, 1, b"\x09" + GET_ROOT)],
        [Frame(1, 5, 2 * at + 1, GET_ADMIN) for at in range(2 * MAX_REFUSALS + 1)],
    ],
)
def test_invalid_frames_and_endless_refusals_end_the_connection(frames):
    with pytest.raises(Malformed):
        connection(may_send_anything=True).read(PREFACE + b"".join(map(bytes, frames)))


def test_a_silent_server_reads_the_preface_only_from_a_caller_without_restrictions():
    assert connection(may_send_anything=True).read(PREFACE) == PREFACE
    assert b"\r\n\r\n" not in connection(5).read(PREFACE + DENIED)


def test_a_caller_that_reads_its_refusals_keeps_its_connection():
    pair = HTTP2Pair()
    for _ in range(2 * MAX_REFUSALS // 50 + 2):
        for _ in range(50):
            pair.post("/admin")
        pair.exchange()
    stream = pair.post("/")
    pair.exchange()
    assert pair.statuses.pop(stream) == 201
    assert set(pair.statuses.values()) == {403}


def test_a_guessed_ping_answer_confirms_no_refusals():
    guess = bytes(Frame(6, 1, 0, bytes(8)))
    denied = (bytes(Frame(1, 5, 2 * at + 1, GET_ADMIN)) for at in range(2 * MAX_REFUSALS + 1))
    with pytest.raises(Malformed):
        connection(may_send_anything=True).read(PREFACE + guess.join(denied))


def test_an_http2_header_is_checked_without_the_whitespace_around_it():
    own = connection(may_send_anything=True)
    readable = own.read(PREFACE + bytes(Frame(1, 5, 1, GET_ROOT + b"\x00\x01a\x05\tb c ")))
    assert own.checked == [("GET", "/", (("a", "b c"),))]
    assert readable.endswith(b"\x03b c")


def test_a_draining_http1_connection_carries_one_more_request():
    own = connection()
    own.drain()
    last = request("/", "Content-Length: 1", "Connection: close", body=b"a")
    assert own.read(request("/", "Content-Length: 1", body=b"a") + request("/")) == last
    own.write(OK)
    assert (own.sent, own.http1.has_ended) == (OK, True)


def test_a_draining_http2_connection_admits_requests_only_shortly_after_its_goaway():
    def admit(method, target, headers):
        return Admitted(Received("web", method, target, (), int(target[1:])), headers, ())

    caller, sent = HTTP2Pair(), bytearray()
    gate = HTTP2Gate(admit, sent.extend, MAX_HEAD, lambda: True, Random(0))
    gate.write(bytes(Frame(SETTINGS, 0, 0, b"")))
    gate.is_draining = True
    for second in (100, 104, 106):
        caller.post(f"/{second}")
    gate.receive(caller.client.data_to_send())
    assert [each.time for each in gate.open_requests] == [100, 104]
    assert [each.kind for each in take_frames(sent)][:3] == [SETTINGS, GOAWAY, HEADERS]

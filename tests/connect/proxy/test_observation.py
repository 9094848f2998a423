"""What a worker reports about the first bytes and the size of its connections."""

import pytest
from support.mesh.http_caller import ONE, Calling, get
from support.mesh.worker import upstream

from lictor.connect.proxy.ipc import StatsRequest
from lictor.connect.proxy.parent.status_reporter import edges_between
from lictor.connect.proxy.stats import Report

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS = b"\0\0\0\4\0\0\0\0\0"
REDIS = b"*1\r\n$4\r\nPING\r\n"
TLS = b"\x16\x03\x01\x02\0\1"


class Caller(Calling):
    def __init__(self, protocol):
        super().__init__(ONE)
        self._reported = Report()
        self.declare(protocol)

    def declare(self, protocol):
        self._http = ["cache"] if protocol == "http" else []
        self.world.change(upstreams=(upstream(ONE, protocol=protocol),))

    def connect(self, *parts, banner=b""):
        app = self.open()
        self.settle()
        if banner:
            self.callers[ONE][-1].send(banner)
            assert app.read() == banner
        for part in parts:
            app.send(part)
            self.settle()
        return app

    def report(self):
        self.world.send(StatsRequest())
        before, self._reported = self._reported, self.world.counted[-1].report
        options = {"serves_http": False, "http_upstreams": self._http}
        return {it.protocol: it for it in edges_between(before, self._reported, "web", **options)}

    def give_up(self, *parts, after):
        app = self.connect(*parts)
        self.world.pass_time(after)
        app.close()
        self.settle()


@pytest.mark.parametrize(
    ("banner", "parts", "observed"),
    [
        (b"", [get()], "http"),
        (b"", [b"G", b"ET /a HT", b"TP/1.0\r\n"], "http"),
        (b"", [get("/" + "a" * 3000)], "http"),
        (b"", [PREFACE], "http2"),
        (SETTINGS, [PREFACE, bytes.fromhex("5f8b1d75d0620d263d4c4d6564")], "grpc"),
        (SETTINGS, [], None),
        (b"", [], None),
        (b"", [REDIS, get()], "other"),
        (b"", [b"GET /key\r\n"], "other"),
        (b"", [b"OPTIONS * RTSP/1.0\r\n"], "other"),
        (b"", [TLS], "tls"),
        (b"220 ready\r\n", [b"EHLO a\r\n"], "server-first"),
    ],
)
def test_an_open_relay_reports_its_protocol_always_and_its_bytes_once(banner, parts, observed):
    caller = Caller("tcp")
    app, expected = caller.connect(*parts, banner=banner), observed and {observed: 1}
    assert caller.callers[ONE][0].received == b"".join(parts)
    for sizes in ((sum(map(len, parts)), len(banner)), (0, 0)):
        caller.world.pass_time(70)
        edge = caller.report()["tcp"]
        assert (edge.open, edge.observed_open, edge.observed) == (1, expected, None)
        assert (edge.sent_bytes, edge.received_bytes) == sizes
    app.close()
    caller.callers[ONE][0].goodbye()
    closed = [(it.observed, it.sent_bytes) for it in caller.report().values()]
    assert closed == [(expected, 0)] * bool(observed)


@pytest.mark.parametrize("after", [0.1, 15])
@pytest.mark.parametrize(("sent", "observed"), [(REDIS, "other"), (TLS, "tls"), (PREFACE, "http2")])
def test_a_connection_without_a_valid_request_is_one_failure(sent, observed, after):
    caller = Caller("http")
    caller.give_up(sent, after=after)
    edge = caller.report()["http"]
    assert (edge.requests, edge.failures, edge.observed) == (1, 1, {observed: 1})


def test_probes_and_idle_pools_are_not_reported():
    caller = Caller("http")
    caller.give_up(after=0.1)
    caller.connect()
    for seconds in (60, 300):
        caller.world.pass_time(seconds)
        assert caller.report() == {}
    caller.ask(caller.open())
    caller.give_up(after=5)
    edge = caller.report()["http"]
    assert (edge.requests, edge.failures, edge.observed) == (1, 0, None)


def test_a_silent_caller_has_failed_only_if_the_server_is_known_to_speak_first():
    caller = Caller("http")
    caller.give_up(after=2)
    edge = caller.report()["http"]
    assert (edge.requests, edge.observed) == (0, {"silent": 1})
    caller.declare("tcp")
    caller.connect(banner=b"220 ready\r\n")
    caller.declare("http")
    caller.give_up(after=2)
    found = caller.report()
    assert (found["http"].failures, found["http"].observed) == (1, {"server-first": 1})
    assert found["tcp"].open == 1


def test_connections_count_again_after_a_return_to_tcp():
    caller = Caller("http")
    caller.give_up(REDIS, after=15)
    caller.report()
    caller.declare("tcp")
    caller.connect(REDIS)
    assert caller.report()["tcp"].requests == 1


def test_a_request_that_reaches_no_instance_has_no_latency():
    calling = Calling(ONE, present=[])
    calling.ask(calling.open())
    calling.world.pass_time(10)
    calling.world.send(StatsRequest())
    last = calling.world.counted[-1]
    (edge,) = edges_between(Report(), last.report, "web", serves_http=False)
    assert (edge.failures, sum(edge.latencies), edge.fine_latencies) == (1, 0, None)

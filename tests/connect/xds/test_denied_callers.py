"""A deny drains its service, unless the access log shows that no denied caller is left."""

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage

from lictor.connect.xds.resource import LISTENER, Definition, Part
from lictor.connect.xds.resources import revocation
from lictor.connect.xds.resources.access_logs import BUFFER_BYTES
from lictor.connect.xds.runtime_keys import DENIED_PEERS
from lictor.connect.xds.traffic import denied_callers
from lictor.connect.xds.traffic.backlog import MAX_UNREAD, Backlog
from lictor.connect.xds.traffic.denied_callers import GRACE, MARKED, PROBE_TIME, DeniedCallers
from lictor.connect.xds.traffic.entries import Traffic

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"
PEER = "127.0.0.1:5000>21000"


def address(host, port):
    return {"socket_address": {"address": host, "port_value": port}}


class Sidecar:
    """That of ``api``, which denies the caller ``denied`` at time 0."""

    def __init__(self, protocol="http", denied="web"):
        self.callers, self.protocol = DeniedCallers(), protocol
        self.deny(0)
        self.deny(0, denied)

    def deny(self, now, *names):
        is_http = self.protocol != "tcp"
        table = revocation.Table(
            "api", others_stay=True, exceptions=frozenset(names), is_http=is_http
        )
        chains = [{"filters": revocation.network_filters(table)}]
        self.listener = Definition(LISTENER, {"name": "public", "filter_chains": chains})
        self.parts = [
            Part("table", revocation.runtime, ((table,),)),
            Part("public", list, ([self.listener],)),
        ]
        self.callers.follow(self.parts, now=now)

    def log(self, at, caller="web", *, is_open=True, status=200, delay=0, stream=0):
        names = [{"uri": f"spiffe://{DOMAIN}/ns/default/dc/dc1/svc/{caller}"}]
        common = {
            "start_time": {"nanos": stream},
            "duration": None if is_open else {"seconds": at + 60},
            "stream_id": "chosen by the caller",
            "downstream_remote_address": address("192.0.2.1", 0),
            "downstream_direct_remote_address": address("127.0.0.1", 5000),
            "downstream_local_address": address("127.0.0.1", 21000),
            "tls_properties": {"peer_certificate_properties": {"subject_alt_name": names}},
        }
        message = StreamAccessLogsMessage()
        if self.protocol == "tcp":
            common["access_log_type"] = "TcpPeriodic" if is_open else "TcpConnectionEnd"
            message.tcp_logs.log_entry.add(common_properties=common)
        else:
            common["access_log_type"] = "DownstreamPeriodic" if is_open else "DownstreamEnd"
            response = {"response_code": {"value": status}}
            message.http_logs.log_entry.add(common_properties=common, response=response)
        now = at + delay
        Traffic(f"inbound:{self.protocol}:api").track(message, self.callers, now=now, wall=now + 60)
        self.callers.check(now=now)

    def runtime(self):
        part, _ = self.callers.applied(self.parts)
        return next(part.build(*part.arguments)).config["layer"]

    def drains(self, now, waiting_since=None):
        self.callers.check(now=now, waiting_since=waiting_since)
        _, public = self.callers.applied(self.parts)
        return list(public.build(*public.arguments)) != [self.listener]


@pytest.fixture(params=["tcp", "http", "grpc"])
def sidecar(request):
    return Sidecar(request.param)


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_listed_connection_causes_a_drain_only_if_it_stays_open(sidecar, is_closed):
    sidecar.log(1)
    assert sidecar.runtime()[DENIED_PEERS] == PEER
    sidecar.log(2, is_open=not is_closed)
    assert sidecar.drains(1 + GRACE) != is_closed


@pytest.mark.parametrize("is_listed", [True, False])
def test_a_drain_begins_within_five_seconds_of_the_deny(sidecar, is_listed):
    if is_listed:
        sidecar.log(1)
    assert sidecar.drains(5)


def test_an_absent_log_causes_one_drain(sidecar):
    times = (PROBE_TIME - 1, PROBE_TIME, PROBE_TIME + MARKED, 100)
    assert [sidecar.drains(each) for each in times] == [False, True, False, False]
    assert revocation.PROBE not in sidecar.runtime()


@pytest.mark.parametrize(("delay", "drains"), [(1, False), (4.5, True)])
def test_a_late_log_causes_a_drain(sidecar, delay, drains):
    sidecar.log(0, "allowed", is_open=False, delay=delay)
    assert sidecar.drains(PROBE_TIME) == drains


@pytest.mark.parametrize(("service", "drains"), [("api", True), ("*", True), ("other", False)])
def test_a_loss_causes_a_drain_of_its_service(sidecar, service, drains):
    sidecar.callers.note_loss(service, "lost")
    sidecar.log(2, "allowed")
    assert sidecar.drains(PROBE_TIME) == drains


@pytest.mark.parametrize(
    ("read_at", "ends_at", "drains"), [(-1, 50, True), (20, 50, False), (-1, 1000, False)]
)
def test_a_silent_log_that_turns_out_to_be_dead_causes_a_drain(sidecar, read_at, ends_at, drains):
    sidecar.callers.note_entries("api", delay=0)
    assert not sidecar.drains(PROBE_TIME)
    sidecar.callers.note_end("api", read_at=read_at, now=ends_at)
    assert sidecar.drains(ends_at + PROBE_TIME) == drains


def test_an_old_stream_is_not_a_late_entry(sidecar):
    sidecar.log(1, "allowed")
    assert not sidecar.drains(PROBE_TIME)


@pytest.mark.parametrize(("buffers", "is_suspect"), [(2, False), (MAX_UNREAD + 1, True)])
def test_only_a_very_long_list_of_open_streams_may_have_lost_entries(buffers, is_suspect):
    backlog, message = Backlog(), StreamAccessLogsMessage(http_logs={"log_entry": [{}]})
    sizes = [*[BUFFER_BYTES] * buffers, 100] * 5
    assert any(backlog.may_have_dropped(message, each, wall=60) for each in sizes) == is_suspect


def test_a_further_deny_does_not_postpone_the_drain(sidecar):
    sidecar.deny(4, "web", "other")
    assert sidecar.drains(PROBE_TIME)


def test_a_deny_that_is_taken_back_drains_nothing(sidecar):
    sidecar.deny(1)
    assert not sidecar.drains(PROBE_TIME)


def test_an_entry_that_arrives_after_the_probe_still_counts(sidecar):
    sidecar.log(1, "allowed")
    assert not sidecar.drains(PROBE_TIME)
    sidecar.log(1, delay=20)
    assert sidecar.drains(21 + GRACE)


def test_the_probe_and_the_drain_wait_for_a_slow_envoy(sidecar):
    assert not sidecar.drains(10, waiting_since=0)
    assert revocation.PROBE in sidecar.runtime()
    assert sidecar.drains(10 + PROBE_TIME)
    assert sidecar.drains(30, waiting_since=14)
    assert not sidecar.drains(31)


def test_a_request_with_the_same_id_does_not_hide_a_stream():
    sidecar = Sidecar("grpc")
    sidecar.log(1)
    sidecar.log(1, is_open=False, stream=1)
    assert sidecar.drains(1 + GRACE)


def test_a_long_name_does_not_hide_a_stream():
    sidecar = Sidecar(denied="a" * 300)
    sidecar.log(1, "a" * 300)
    assert sidecar.drains(1 + GRACE)


def test_a_full_table_does_not_hide_a_connection(monkeypatch):
    monkeypatch.setattr(denied_callers, "MAX_CONNECTIONS", 1)
    sidecar = Sidecar("tcp")
    sidecar.log(1)
    sidecar.callers.opened("api", "127.0.0.1:5001>21000", "allowed")
    assert sidecar.drains(2)


@pytest.mark.parametrize("outcome", ["ends", "becomes a stream", "is no longer logged"])
def test_a_request_is_followed_until_its_response(outcome):
    sidecar = Sidecar()
    for at in range(1, 20):
        sidecar.log(at, status=0)
        assert sidecar.runtime() == {revocation.PROBE: 100}
    if outcome != "is no longer logged":
        sidecar.log(20, is_open=outcome != "ends")
    assert sidecar.drains(20 + GRACE) == (outcome != "ends")

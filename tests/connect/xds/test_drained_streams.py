"""Which upstream sockets Envoy's parent is to close when a target has lost its traffic."""

import pytest
from envoy.service.accesslog.v3.als_pb2 import StreamAccessLogsMessage
from msgspec.structs import replace
from support.mesh.http_caller import CLUSTERS, ONE, TWO, chain
from support.mesh.worker import upstream

from lictor.connect.discovery.routed_targets import DRAIN_GRACE
from lictor.connect.xds.client import Client
from lictor.connect.xds.resource import Part
from lictor.connect.xds.resources import access_logs, clusters
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.runtime_keys import DRAINED_PEERS
from lictor.connect.xds.traffic.entries import Traffic
from lictor.connect.xds.traffic.observer import Observer

CONTEXT = Context(client=Client(node_id="web", reports_traffic=True), trust_domains=("a.consul",))
SOCKET = f"{ONE.host}:{ONE.port}>40000"


def route(observer, subset, *endpoints, now=0):
    named = {name: replace(each, sni=name) for name, each in CLUSTERS.items()}
    named[subset] = replace(named[subset], endpoints=endpoints)
    changed = upstream(protocol="http", chain=chain(subset), clusters=named, order=(subset,))
    parts = list(clusters.upstream_parts(CONTEXT, changed))
    observer.follow("connect-proxy", "web", parts)
    observer.drainer.follow(parts, now=now)
    observer.drainer.check(now=now)


def log(observer, protocol="http", status=200, now=0, **common):
    usual = {
        "access_log_type": "DownstreamPeriodic",
        "upstream_cluster": "one",
        "upstream_remote_address": {
            "socket_address": {"address": ONE.host, "port_value": ONE.port}
        },
        "upstream_local_address": {"socket_address": {"port_value": 40000}},
    }
    entry = {"common_properties": usual | common, "response": {"response_code": {"value": status}}}
    message = StreamAccessLogsMessage(http_logs={"log_entry": [entry]})
    Traffic(f"outbound:{protocol}:cache").add(message, observer, now=now, wall=0)


def closing(observer, now):
    observer.drainer.check(now=now)
    (part,) = observer.drainer.applied([Part("log switch", access_logs.switch, (False, {}))])
    return next(iter(part.build(*part.arguments))).config["layer"].get(DRAINED_PEERS)


@pytest.fixture
def observer():
    route(found := Observer(), "one", ONE)
    return found


@pytest.mark.parametrize(
    ("entry", "closed"),
    [
        ({"status": 101}, SOCKET),
        ({"status": 0}, None),
        ({"status": 0, "protocol": "grpc"}, SOCKET),
        ({"status": 0, "protocol": "grpc", "time_to_last_rx_byte": {"nanos": 1}}, None),
    ],
    ids=["websocket", "unanswered", "client stream", "unary call"],
)
def test_only_a_stream_is_closed_after_the_grace(observer, entry, closed):
    route(observer, "two", TWO)
    log(observer, **entry)
    assert closing(observer, DRAIN_GRACE - 1) is None
    assert closing(observer, DRAIN_GRACE) == closed
    log(observer, access_log_type="DownstreamEnd", duration={"seconds": 9})
    assert closing(observer, DRAIN_GRACE) is None


def test_a_stream_follows_its_instance_into_another_subset_whatever_its_health(observer):
    log(observer)
    route(observer, "two", ONE)
    route(observer, "two")
    log(observer, now=10)
    assert closing(observer, 10) is None
    assert [(it.subset, it.open) for it in observer.counters.drain(now=10).routes] == [("two", 1)]
    route(observer, "one", TWO, now=10)
    assert closing(observer, 10 + DRAIN_GRACE) == SOCKET

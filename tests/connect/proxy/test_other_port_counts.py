"""What a container's sidecar reports of the calls to its ports other than the declared one."""

import pytest
from msgspec.structs import replace
from support.mesh.authority import authority, uri
from support.mesh.worker import APP, PUBLIC, Peer, WorkerHarness, client_context, endpoint, upstream

from lictor.connect.proxy.ipc import StatsRequest
from lictor.connect.proxy.parent.status_reporter import edges_between
from lictor.connect.proxy.stats import Report
from lictor.connect.proxy.worker.main import OUTBOUND_PORT
from lictor.connect.proxycfg.snapshot import Address, Neighbor, OwnContainer, Public

INBOUND, OTHER = Address(host="10.0.0.1", port=15006), Address(host="10.0.0.1", port=9090)
CACHE = endpoint(9090)


@pytest.fixture(params=["http", "tcp"])
def world(request):
    world = WorkerHarness()
    world.io.ipv6 = False
    neighbor = Neighbor(proxy_id="cache-proxy", hosts=(CACHE.host,))
    cache = upstream(protocol=request.param, containers=(neighbor,), identity=CACHE.identity)
    world.change(
        mode="transparent",
        public=Public(bind=PUBLIC, app=APP, protocol=request.param),
        container=OwnContainer(inbound=INBOUND, addresses=(OTHER.host,)),
        upstreams=(cache,),
    )
    return world


def call(world, source="web"):
    world.io.original_destination = lambda _: OTHER
    return Peer(world, world.io.call(INBOUND), client_context(authority().leaf(uri(source)))).pump()


def call_cache(world):
    world.io.original_destination = lambda _: replace(OTHER, host=CACHE.host)
    world.io.call(Address(host="127.0.0.1", port=OUTBOUND_PORT))
    world.settle()


def edges(world):
    world.send(StatsRequest())
    is_http = world.snapshot.public.protocol == "http"
    options = {"serves_http": is_http, "http_upstreams": ["cache"] * is_http}
    found = edges_between(Report(), world.counted[-1].report, "db", **options)
    assert not any(it.observed or it.observed_open for it in found)
    return {
        (it.source, it.protocol): (it.requests, it.failures, it.denied, it.open, it.sent_bytes)
        for it in found
    }


def failing(world):
    world.send(StatsRequest())
    return [each[:2] for each in world.counted[-1].unreached]


def test_other_ports_count_as_tcp_whatever_the_declared_protocol(world):
    call(world)
    world.io.outside[OTHER] = world.applications.append
    call(world).send(b"PING\r\n")
    call(world, "billing")
    call_cache(world)
    assert edges(world) == {
        ("web", "tcp"): (2, 1, 0, 1, 6),
        ("billing", "tcp"): (1, 0, 1, 0, 0),
        ("db", "tcp"): (1, 1, 0, 0, 0),
    }


def test_a_port_is_reported_while_calls_to_it_keep_failing(world):
    for expected in ([], [(OTHER.host, 9090), (CACHE.host, 9090)]):
        call(world)
        call_cache(world)
        assert failing(world) == expected
        world.pass_time(60)
    world.io.outside[OTHER] = world.applications.append
    call(world)
    assert failing(world) == [(CACHE.host, 9090)]
    world.pass_time(60)
    assert failing(world) == []


def test_an_open_connection_to_another_port_belongs_to_no_route(world):
    callers = world.sidecar(CACHE, authority().leaf(uri("cache")))
    call_cache(world)
    callers[0].pump()
    assert edges(world) == {("db", "tcp"): (1, 0, 0, 1, 0)}
    assert not any(each.open for each in world.counted[-1].routes.rows)

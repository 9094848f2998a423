"""Which open connections and streams a change of the discovery chain ends."""

import pytest
from msgspec.structs import replace
from support.mesh.http_caller import CLUSTERS, FINE, ONE, TWO, Calling, chain, get
from support.mesh.worker import upstream

from lictor.connect.discovery.chain import ChainFailover, ChainRoute, ChainSplit, Node
from lictor.connect.discovery.routed_targets import DRAIN_GRACE
from lictor.connect.discovery.traffic_entries import Route
from lictor.connect.proxy.ipc import StatsRequest

UPGRADE = ("Connection: upgrade", "Upgrade: websocket")
OPENINGS = {
    "tcp": ("tcp", b"hello", b"hello"),
    "grpc": ("grpc", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0"),
    "websocket": (
        "http",
        get("/", *UPGRADE),
        "\r\n".join(["HTTP/1.1 101 X", *UPGRADE, "", ""]).encode(),
    ),
    "events": ("http", get(), b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"),
}


def split(one):
    legs = (ChainSplit(weight=one, next_node="one"), ChainSplit(weight=100 - one, next_node="two"))
    return chain("split", split=Node(type="splitter", name="cache", splits=legs))


def failover(first, second):
    node = chain(first).nodes[first]
    resolver = replace(node.resolver, failover=ChainFailover(targets=(second,)))
    return chain(first, **{first: replace(node, resolver=resolver)})


class Caller(Calling):
    """Has one connection open to the instance of the subset ``one``."""

    def __init__(self, protocol, request, response):
        super().__init__(ONE, TWO)
        self.protocol = protocol
        self.route(chain("one"))
        self.app = self.open()
        assert [at for at, _ in self.ask(self.app, request, response)[1]] == [ONE]

    def route(self, routes, **endpoints):
        clusters = CLUSTERS | {k: replace(CLUSTERS[k], endpoints=v) for k, v in endpoints.items()}
        changed = upstream(protocol=self.protocol, chain=routes, clusters=clusters, order=("one",))
        self.world.change(upstreams=(changed,))

    def is_open_after(self, seconds):
        for _ in range(round(seconds)):
            self.world.pass_time(1)
        return not self.app.was_reset

    def open_by_subset(self):
        self.world.send(StatsRequest())
        return {it.subset: it.open for it in self.world.counted[-1].routes.rows if it.open}


@pytest.fixture(params=OPENINGS)
def caller(request):
    return Caller(*OPENINGS[request.param])


@pytest.mark.parametrize("routes", [chain("two"), split(0), failover("two", "one")])
def test_a_connection_ends_after_the_grace_once_its_target_has_no_traffic(caller, routes):
    caller.route(routes)
    assert caller.is_open_after(DRAIN_GRACE - 1)
    assert caller.open_by_subset() == {"one": 1}
    assert not caller.is_open_after(2)
    assert caller.open_by_subset() == {}


def test_health_weights_above_zero_and_failover_end_nothing(caller):
    for routes in (chain("one"), split(1), failover("one", "two"), None, chain("one")):
        caller.route(routes, one=())
        assert caller.is_open_after(DRAIN_GRACE + 1)


def test_traffic_that_returns_within_the_grace_ends_nothing(caller):
    caller.route(chain("two"))
    caller.world.pass_time(DRAIN_GRACE - 1)
    caller.route(chain("one"), one=())
    assert caller.is_open_after(3 * DRAIN_GRACE)


def test_a_connection_follows_its_instance_into_another_subset(caller):
    caller.route(chain("two"), two=(ONE, TWO))
    caller.route(chain("two"), two=(TWO,))  # its check fails
    assert caller.is_open_after(3 * DRAIN_GRACE)
    assert caller.open_by_subset() == {"two": 1}
    caller.route(chain("one"), one=(TWO,))
    assert not caller.is_open_after(DRAIN_GRACE + 1)


def test_traffic_to_all_instances_ends_nothing_although_the_instance_is_not_listed(caller):
    routes = chain("two")
    whole = {"two": replace(routes.targets["two"], service_subset="")}
    caller.route(replace(routes, targets=routes.targets | whole))
    assert caller.is_open_after(3 * DRAIN_GRACE)


def test_a_route_to_the_subset_keeps_only_requests(caller):
    routes = tuple(ChainRoute(definition=Route(), next_node=name) for name in CLUSTERS)
    caller.route(chain("router", router=Node(type="router", name="cache", routes=routes)))
    assert caller.is_open_after(DRAIN_GRACE + 1) == (caller.protocol == "http")


def test_a_connection_from_before_a_change_of_the_protocol_ends_too(caller):
    caller.protocol = "tcp" if caller.protocol == "http" else "http"
    caller.route(chain("one"))
    assert caller.is_open_after(DRAIN_GRACE + 1)
    caller.route(chain("two"))
    assert not caller.is_open_after(DRAIN_GRACE + 1)


@pytest.mark.parametrize("sent", [1, len(FINE) - 1], ids=["unanswered", "download"])
def test_a_slow_request_finishes(sent):
    caller = Caller("http", get(), FINE[:sent])
    caller.route(chain("two"))
    assert caller.is_open_after(2 * DRAIN_GRACE + 1)
    caller.callers[ONE][0].send(FINE[sent:])
    caller.settle()
    assert caller.app.read().endswith(b"k")

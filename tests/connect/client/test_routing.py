"""Where one connection goes along a chain."""

from collections import Counter
from random import Random

import msgspec
from support.mesh.agent import chain

from lictor.connect.client.routing import order_for, orders
from lictor.connect.proxycfg.agent_responses import ChainResponse
from lictor.connect.proxycfg.snapshot import Address, Upstream


def upstream(fields):
    found = msgspec.convert(fields, ChainResponse).chain
    return Upstream(name="db", bind=Address(host="", port=0), chain=found)


def test_a_plain_service_has_one_end():
    plain = upstream(chain("db"))
    assert order_for(plain, Random(1)) == ("db.default.dc1",)
    assert list(orders(plain)) == [("db.default.dc1",)]


def test_splits_are_drawn_by_their_weight():
    split = upstream(chain("db", splits=[("a", 90), ("b", 10), ("c", 0)]))
    rng = Random(1)
    drawn = Counter(order_for(split, rng)[0] for _ in range(1000))
    assert set(drawn) == {"a.default.dc1", "b.default.dc1"}
    assert 850 < drawn["a.default.dc1"] < 950
    assert len(list(orders(split))) == 3


def test_a_connection_takes_a_routers_last_route():
    document = chain("db", splits=[("a", 50), ("b", 50)])
    nodes = document["Chain"]["Nodes"]
    routes = [
        {
            "Definition": {"Match": {"HTTP": {"PathPrefix": path}}},
            "NextNode": f"resolver:{name}.default.dc1",
        }
        for path, name in (("/x", "a"), ("/", "b"))
    ]
    nodes["router:db"] = {"Type": "router", "Name": "db", "Routes": routes}
    document["Chain"]["StartNode"] = "router:db"
    assert order_for(upstream(document), Random(1)) == ("b.default.dc1",)


def test_failover_targets_come_behind():
    document = chain("db")
    resolver = document["Chain"]["Nodes"]["resolver:db.default.dc1"]["Resolver"]
    resolver["Failover"] = {"Targets": ["far.default.dc2"]}
    assert order_for(upstream(document), Random(1)) == ("db.default.dc1", "far.default.dc2")


def test_without_a_chain_the_upstreams_own_order_counts():
    bare = Upstream(name="q", bind=Address(host="", port=0), order=("q",))
    assert order_for(bare, Random(1)) == ("q",)
    assert list(orders(bare)) == [("q",)]

"""Where one connection goes along a chain."""

from collections import Counter
from random import Random

import msgspec
from support.mesh.agent import chain

from lictor.connect.client.routing import failover_order, failover_orders
from lictor.connect.proxycfg.agent_responses import ChainResponse
from lictor.connect.proxycfg.snapshot import Address, Upstream


def upstream(fields):
    found = msgspec.convert(fields, ChainResponse).chain
    return Upstream(name="db", bind=Address(host="", port=0), chain=found)


def test_a_plain_service_has_one_target():
    plain = upstream(chain("db"))
    assert failover_order(plain, Random(1)) == ("db.default.dc1",)
    assert list(failover_orders(plain)) == [("db.default.dc1",)]


def test_splits_are_drawn_by_their_weight():
    split = upstream(chain("db", splits=[("a", 90), ("b", 10), ("c", 0)]))
    rng = Random(1)
    drawn = Counter(failover_order(split, rng)[0] for _ in range(1000))
    assert set(drawn) == {"a.default.dc1", "b.default.dc1"}
    assert 850 < drawn["a.default.dc1"] < 950
    assert {order[0] for order in failover_orders(split)} == set(drawn)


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
    assert failover_order(upstream(document), Random(1)) == ("b.default.dc1",)


def test_failover_targets_follow_the_primary():
    document = chain("db")
    resolver = document["Chain"]["Nodes"]["resolver:db.default.dc1"]["Resolver"]
    resolver["Failover"] = {"Targets": ["far.default.dc2"]}
    assert failover_order(upstream(document), Random(1)) == ("db.default.dc1", "far.default.dc2")


def test_without_a_chain_the_upstreams_own_order_counts():
    bare = Upstream(name="q", bind=Address(host="", port=0), order=("q",))
    assert failover_order(bare, Random(1)) == ("q",)
    assert list(failover_orders(bare)) == [("q",)]

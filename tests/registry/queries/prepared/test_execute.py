"""Prepared query execution: the order of lookups and failover."""

from __future__ import annotations

import pytest
from support.catalog import Log, check, coordinate, node, service
from support.prepared_queries import query

from lictor.registry.model.commands.catalog import RegisterEntity, UpdateCoordinates
from lictor.registry.model.commands.prepared_queries import SetQuery
from lictor.registry.model.prepared_query import QueryFailover
from lictor.registry.model.questions.catalog import FindAddress
from lictor.registry.model.questions.prepared_queries import ExecuteQuery, FindInstances
from lictor.registry.queries.prepared.execute import (
    Caller,
    NameDatacenters,
    QueryDatacenter,
    execute,
    failover_datacenters,
)

HERE = Caller(datacenter="dc1", node="n2", address="10.0.0.3")


class Datacenter(Log):
    """A datacenter, with canned answers from the others."""

    def __init__(self, *queries):
        super().__init__()
        self.datacenters = ["dc1", "dc3", "dc2"]
        self.elsewhere = {}
        self.questions = []
        for one in queries:
            self.do(SetQuery(one))

    def run(self, name="q", caller=HERE, **options):
        steps = execute(name, caller, **options)
        value = None
        while True:
            try:
                step = steps.send(value)
            except StopIteration as end:
                return end.value
            self.questions.append(step)
            if isinstance(step, NameDatacenters):
                value = self.datacenters
            elif isinstance(step, QueryDatacenter):
                value = self.elsewhere.get(step.datacenter, ())
            else:
                value = self.answers.get(step).value


def names(found):
    return [instance.node.name for instance in found]


@pytest.fixture
def four():
    """Instances on n1 to n4; n4 has no coordinate, and the others lie on a line."""

    def made(**criteria):
        cluster = Datacenter(query(1, "q", **criteria))
        for number in (1, 2, 3, 4):
            cluster.do(
                RegisterEntity(
                    node(f"n{number}", address=f"10.0.0.{number}"),
                    service=service("web"),
                    checks=(check(f"n{number}", "c", service_id="web"),),
                )
            )
        coordinates = tuple(coordinate(f"n{number}", number / 10) for number in (1, 2, 3))
        cluster.do(UpdateCoordinates(coordinates))
        return cluster

    return made


def test_an_unknown_query_returns_none():
    assert Datacenter().run() is None


def test_execution_without_near_takes_one_read(four):
    cluster = four()
    found = cluster.run()
    assert cluster.questions == [ExecuteQuery("q")]
    assert (found.distances, found.datacenter, found.failovers) == ((), "dc1", 0)
    backwards = found.arranged(lambda nodes: nodes[::-1])
    assert names(backwards) == ["n4", "n3", "n2", "n1"]


@pytest.mark.parametrize(
    ("near", "order"),
    [
        ("n1", ["n1", "n2", "n3", "n4"]),
        ("N3", ["n3", "n2", "n1", "n4"]),
        ("_agent", ["n2", "n3", "n1", "n4"]),
        ("_ip", ["n3", "n2", "n1", "n4"]),
        ("nobody", ["n4", "n3", "n2", "n1"]),
        ("n4", ["n4", "n3", "n2", "n1"]),
    ],
)
def test_near_sorts_instances_by_distance(four, near, order):
    for found in (four(near=near).run(), four().run(near=near), four(near="n9").run(near=near)):
        assert names(found.arranged(lambda nodes: nodes[::-1])) == order


@pytest.mark.parametrize("address", ["10.9.9.9", ""])
def test_near_ip_is_ignored_for_an_unknown_client(four, address):
    caller = Caller(datacenter="dc1", node="n2", address=address)
    cluster = four(near="_ip")
    assert cluster.run(caller=caller).distances == ()
    assert ExecuteQuery("q") in cluster.questions
    assert (FindAddress(address) in cluster.questions) == bool(address)


def test_a_client_at_a_services_own_address_is_on_no_node(four):
    cluster = four(near="_ip")
    cluster.do(RegisterEntity(node("n1"), service=service("db", address="10.5.5.5")))
    caller = Caller(datacenter="dc1", node="n2", address="10.5.5.5")
    assert cluster.run(caller=caller).distances == ()


def far(nearest=0, *datacenters):
    return QueryFailover(nearest_n=nearest, datacenters=datacenters or None)


@pytest.mark.parametrize(
    ("failover", "order"),
    [
        (far(), []),
        (far(1), ["dc3"]),
        (far(9), ["dc3", "dc2"]),
        (far(0, "dc2", "dc9", "dc1"), ["dc2"]),
        (far(1, "dc2", "dc3"), ["dc3", "dc2"]),
        (far(0, "dc2", "dc3", "dc2"), ["dc2", "dc3"]),
    ],
)
def test_failover_tries_nearest_then_named_datacenters_once_each(failover, order):
    assert failover_datacenters(failover, ["dc1", "dc3", "dc2"], "dc1") == order


def test_failover_stops_at_the_first_result():
    cluster = Datacenter(query(1, "q", "db", failover=far(2), tags=("a",), node_meta={"b": "c"}))
    cluster.elsewhere = {"dc3": (), "dc2": ("there",)}
    found = cluster.run(connect=True)
    sought = FindInstances(service="db", connect=True, tags=("a",), node_meta=(("b", "c"),))
    assert cluster.questions[1:] == [
        NameDatacenters(),
        QueryDatacenter("dc3", sought),
        QueryDatacenter("dc2", sought),
    ]
    assert (found.nodes, found.datacenter, found.failovers) == (("there",), "dc2", 2)


def test_exhausted_failover_reports_the_last_datacenter():
    cluster = Datacenter(query(1, "q", "db", failover=far(2)))
    found = cluster.run()
    assert (found.nodes, found.datacenter, found.failovers) == ((), "dc2", 2)


def test_local_results_prevent_failover(four):
    cluster = four(failover=far(2))
    assert cluster.run().failovers == 0
    assert NameDatacenters() not in cluster.questions


def test_no_targets_means_no_failover():
    cluster = Datacenter(query(1, "q", "db", failover=far(0, "dc9")))
    found = cluster.run()
    assert (found.datacenter, found.failovers) == ("dc1", 0)


def test_a_remote_datacenter_applies_the_same_selection(four):
    cluster = four()
    cluster.do(RegisterEntity(node("n1"), checks=(check("n1", "d", status="critical"),)))
    cluster.do(RegisterEntity(node("n2", meta={"b": "c"})))

    def found(**criteria):
        question = FindInstances(service="WEB", **criteria)
        return names(cluster.answers.get(question).value)

    assert found() == ["n2", "n3", "n4"]
    assert found(ignore_check_ids=("d",)) == ["n1", "n2", "n3", "n4"]
    assert found(node_meta=(("b", "c"),)) == ["n2"]
    assert found(tags=("x",)) == found(connect=True) == []


def test_distances_follow_the_nodes(four):
    cluster = four()
    answer = cluster.answers.get(ExecuteQuery("q", near="n1"))
    assert answer.value.distances == (-1.0, pytest.approx(0.1), pytest.approx(0.2), float("inf"))
    cluster.do(UpdateCoordinates((coordinate("n2", 0.9),)))
    assert not answer.live
